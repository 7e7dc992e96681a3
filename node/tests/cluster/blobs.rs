//! The blob store under artifacts, with lost servers, damaged files and full disks.

use std::{fs, os::unix::fs::FileExt, path::PathBuf};

use crate::{
    cluster::disk_full::{Ballast, DISK_MIB, RESERVE_BYTES, may_mount},
    harness::{Cluster, Node, Plan, cli::User, until},
};

const STEPS: &str = "
steps:
  make:
    where: {name: w4}
    run: head -c 5000000 /dev/urandom >big && sha256sum big >sum
    artifacts: [big, sum]
  wait: {where: {name: w5}, run: 'echo stored; sh STAY GATE'}
  check: {where: {name: w5}, inputs: [make], run: sha256sum -c sum}
";

/// The file of the only blob, once it is complete.
fn copy_of(node: &Node) -> Option<PathBuf> {
    let blob = fs::read_dir(node.data.join("blobs")).ok()?.next()?.ok()?.path();
    blob.extension().is_none().then(|| blob.join("data"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_an_artifact_survives_a_lost_server_and_a_damaged_copy_within_its_quota() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let token = cluster.invite_workers(2).await;
    for _ in 0..2 {
        let worker = cluster.place_worker("");
        cluster.join_worker(worker, &token).await;
    }
    let [file, gate] = ["steps.yaml", "gate"].map(|name| cluster.directory.path().join(name));
    let steps = STEPS.replace("STAY", cluster.script("stay.sh").to_str().unwrap());
    fs::write(&file, steps.replace("GATE", gate.to_str().unwrap())).unwrap();
    let user = User::of(&cluster.addresses(&[2, 3]));
    let run = ["run", file.to_str().unwrap()];
    user.done(&["settings", "set", "blob_quota_mb", "5"]).await;

    let mut output = user.follow(&run);
    while !output.line().await.ends_with("| stored") {}
    assert!(cluster.nodes.iter().filter_map(copy_of).count() >= 2, "a majority has it before the next step");
    cluster.node(1).destroy().await;
    let (damaged, sound) = until("a copy on each other server", async || {
        copy_of(&cluster.nodes[1]).zip(copy_of(&cluster.nodes[2]))
    })
    .await;
    fs::OpenOptions::new().write(true).open(damaged).unwrap().write_all_at(&[0; 64], 3_000_000).unwrap();
    fs::write(gate, "").unwrap();
    while !output.line().await.ends_with("big: OK") {}

    let ran = user.run(&run).await;
    assert!(ran.code == 1 && ran.out.contains("its quota is 5 MiB"), "{ran:?}");
    let status = cluster.node(2).status().await.unwrap();
    assert_eq!(status.diagnosis.unwrap().blobs.unwrap().count, 1);
    user.done(&["settings", "set", "artifact_days", "0"]).await;
    until("the deletion", async || (!sound.exists()).then_some(())).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_needs_room_only_on_a_majority() {
    if !may_mount() {
        return capstan_testing::skip("filling a disk takes the right to mount a file system");
    }
    let mut cluster = Cluster::start_newest(Plan { disk_mib: Some(DISK_MIB), ..Plan::default() }).await;
    let file = cluster.directory.path().join("steps.yaml");
    let steps = "steps: {a: {run: head -c 1M /dev/urandom >x, artifacts: x}}";
    fs::write(&file, format!("where: {{name: {}}}\n{steps}", cluster.node(1).name)).unwrap();
    let user = User::of(&cluster.addresses(&[3]));
    let run = ["run", file.to_str().unwrap()];

    let first = Ballast::leaving(&cluster.node(1).data, 2 * RESERVE_BYTES);
    user.done(&run).await;
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(|node| copy_of(node).is_some())), [false, true, true]);

    let second = Ballast::leaving(&cluster.node(2).data, 2 * RESERVE_BYTES);
    let ran = user.run(&run).await;
    assert!(ran.code == 1 && ran.out.contains("is too full"), "{ran:?}");
    drop((first, second));
    cluster.end().await;
}
