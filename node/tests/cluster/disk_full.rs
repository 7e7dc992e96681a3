//! Nodes with full disks. Each node has its own small file system, so these tests need the right to mount.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::statvfs::statvfs,
};

use crate::harness::{Cluster, Plan, cli::User, until, wire::Wire, writers::Writers};

/// The size of the file system of a node. The data of a new node take a quarter of it.
pub(crate) const DISK_MIB: u64 = 192;
/// The space that a node keeps free: a twentieth of the file system.
pub(crate) const RESERVE_BYTES: u64 = DISK_MIB * 1024 * 1024 / 20;
/// The exit code of a node whose storage failed.
const EXIT_STORAGE: i32 = 74;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_full_disk_loses_the_lead_and_returns_once_it_has_space() {
    if !may_mount() {
        return capstan_testing::skip("filling a disk takes the right to mount a file system");
    }
    // With frequent snapshots the other nodes need little space, however much is written.
    let plan = Plan { disk_mib: Some(DISK_MIB), timing: "snapshot_bytes = \"4MiB\"", ..Plan::default() };
    let mut cluster = Cluster::start_as(plan).await;
    // These values are small, so that they do not fill the rest of the reserve.
    let writers = Writers::start(&cluster, 8);
    writers.progress(50).await;

    let leader = cluster.leader().await;
    let ballast = Ballast::leaving(&cluster.node(leader).data, RESERVE_BYTES / 2);
    let successor = cluster.leader_other_than(Some(leader)).await;
    let status = cluster.node(leader).status().await.unwrap();
    println!(
        "node {leader} led with less than its reserve free: node {successor} leads, {:?}",
        status.not_ready
    );
    assert!(status.not_ready.iter().any(|reason| reason.contains("disk")), "{status:?}");
    writers.progress(100).await;

    drop(ballast);
    cluster.all_ready().await;
    writers.enlarge_values(16 * 1024);
    let ballast = Ballast::leaving(&cluster.node(leader).data, 0);
    let status = cluster.node(leader).exit().await;
    let log = cluster.node(leader).log();
    let said = log.lines().rfind(|line| line.contains("stopping at once"));
    println!("nothing free: node {leader} ended with {status}, {said:?}");
    assert_eq!(status.code(), Some(EXIT_STORAGE));
    writers.progress(200).await;

    cluster.node(leader).start();
    writers.progress(50).await;
    drop(ballast);
    cluster.all_ready().await;
    let summary = writers.stop_and_verify().await;
    println!("freed: node {leader} is back; {summary}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_deletions_are_accepted_while_every_disk_is_nearly_full() {
    if !may_mount() {
        return capstan_testing::skip("filling a disk takes the right to mount a file system");
    }
    let mut cluster = Cluster::start_as(Plan { disk_mib: Some(DISK_MIB), ..Plan::default() }).await;
    let mut wire = Wire::to(cluster.node(1).http);
    for path in ["/cluster/v1/variables/a", "/cluster/v1/variables/b"] {
        assert_eq!(wire.call("PUT", path, &[], b"before").await.unwrap().status, 201);
    }
    let ballasts: Vec<_> =
        cluster.nodes.iter().map(|node| Ballast::leaving(&node.data, RESERVE_BYTES / 2)).collect();
    let refused = until("a write to be refused", async || {
        let answer = wire.call("PUT", "/cluster/v1/variables/a", &[], b"during").await.ok()?;
        (answer.status == 507).then_some(answer)
    })
    .await;
    assert!(refused.header("retry-after").is_some(), "{refused:?}");
    println!("every disk nearly full: 507 {}", refused.text().trim_end());
    until("a read", async || {
        wire.call("GET", "/cluster/v1/variables/a", &[], b"").await.ok().filter(|answer| answer.status == 200)
    })
    .await;

    let deleted = until("a leader to decide on a deletion", async || {
        let response = wire.call("DELETE", "/cluster/v1/variables/b", &[], b"").await.ok()?;
        (response.status != 503).then_some(response)
    })
    .await;
    assert_eq!(deleted.status, 204, "{deleted:?}");

    drop(ballasts);
    cluster.all_ready().await;
    until("a write to succeed", async || {
        let answer = wire.call("PUT", "/cluster/v1/variables/a", &[], b"after").await.ok()?;
        (answer.status == 200).then_some(())
    })
    .await;
    println!("freed: writes succeed again");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_a_full_disk_gets_only_the_steps_that_name_it() {
    if !may_mount() {
        return capstan_testing::skip("filling a disk takes the right to mount a file system");
    }
    let mut cluster = Cluster::start_newest(Plan { disk_mib: Some(DISK_MIB), ..Plan::default() }).await;
    let user = User::of(&cluster.addresses(&[2, 3]));
    let name = cluster.node(2).client().machine("1").await.unwrap().name;
    let file = cluster.directory.path().join("list.yaml");
    fs::write(&file, "steps: {a: {each: [1, 2, 3, 4, 5, 6], run: 'echo on $CAPSTAN_MACHINE_NAME.'}}")
        .unwrap();
    let is_used = async || {
        let ran = user.run(&["run", file.to_str().unwrap()]).await;
        (ran.code == 0).then(|| ran.out.contains(&format!("on {name}.")))
    };
    let ballast = Ballast::leaving(&cluster.node(1).data, RESERVE_BYTES / 2);
    until("steps to avoid the server", async || is_used().await.filter(|is_used| !is_used)).await;
    user.done(&["run", "--where", &format!("name={name}"), "--", "true"]).await;
    drop(ballast);
    until("steps to use it again", async || is_used().await.filter(|is_used| *is_used)).await;
    cluster.end().await;
}

/// A file that takes space. It is deleted when this value is dropped.
pub(crate) struct Ballast(PathBuf);

impl Ballast {
    /// Leaves at most `bytes` of the file system free.
    pub(crate) fn leaving(directory: &Path, bytes: u64) -> Self {
        let ballast = Self(directory.join("ballast"));
        fill(&ballast.0, bytes);
        ballast
    }
}

impl Drop for Ballast {
    fn drop(&mut self) {
        fs::remove_file(&self.0).unwrap();
    }
}

/// Writes a file that leaves at most `bytes` of its file system free.
pub(crate) fn fill(path: &Path, bytes: u64) {
    let mut file = File::create(path).unwrap();
    let page = [1; 4096];
    loop {
        let space = statvfs(path).unwrap();
        let free = space.blocks_available() * space.fragment_size();
        if free <= bytes || file.write_all(&page).is_err() {
            return;
        }
    }
}

pub(crate) fn may_mount() -> bool {
    let directory = tempfile::tempdir().unwrap();
    let mounted =
        mount(Some("capstan-test"), directory.path(), Some("tmpfs"), MsFlags::empty(), None::<&str>);
    mounted.is_ok() && umount2(directory.path(), MntFlags::empty()).is_ok()
}
