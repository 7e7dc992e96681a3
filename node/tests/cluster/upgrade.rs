//! Nodes of a release and of this binary in one cluster, under load.
//!
//! `CAPSTAN_OLD_PROGRAM` names the binary of the first release, and `CAPSTAN_PREVIOUS_PROGRAM` that of the
//! previous one. `script/old-program` builds them.

use std::{
    path::{Path, PathBuf},
    process::ExitStatus,
};

use capstan_model::machine::versions;

use crate::{
    cluster::snapshot::{ENTRIES_KEPT, snapshot_past},
    harness::{
        Cluster, Plan,
        beats::Beats,
        cli::User,
        lrps::{desire, pids, running, serving},
        program,
        writers::Writers,
    },
};

/// Large values make the leader take a snapshot every few hundred writes.
const VALUE_BYTES: usize = 2_000;
const WRITERS: usize = 8;
const JOBS: usize = 6;
/// The first release needs these periods of its nodes, and later ones have longer defaults.
const TIMING: &str = "snapshot_bytes = \"256KiB\"\nlease = \"5s\"\nowner_lost_after = \"8s\"";

/// The binary that this variable names, if it is set.
fn old_program(variable: &str) -> Option<PathBuf> {
    let program = PathBuf::from(std::env::var_os(variable).filter(|given| !given.is_empty())?);
    assert!(
        program.is_file(),
        "{variable} = {}: no such file; script/old-program builds it",
        program.display()
    );
    Some(program)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_nodes_of_the_first_release_are_upgraded_and_can_go_back_until_the_version_is_final() {
    let Some(old) = old_program("CAPSTAN_OLD_PROGRAM") else {
        return capstan_testing::skip("CAPSTAN_OLD_PROGRAM does not name the binary of the first release");
    };
    let plan = Plan { timing: TIMING, program: Some(old.clone()), ..Plan::default() };
    let mut cluster = Cluster::start_as(plan).await;
    // That release did not isolate work, and an upgrade does not change this.
    for node in &mut cluster.nodes {
        node.is_isolated = false;
    }
    let new = program();
    let writers = Writers::start(&cluster, WRITERS);
    writers.enlarge_values(VALUE_BYTES);
    let beats = Beats::start(&mut cluster, "1", JOBS).await;
    let leader = cluster.leader().await;
    let [first, second] = cluster.others(leader)[..] else { panic!("a cluster has three nodes") };

    // The first new node installs a snapshot of an old one. The leader is the last to change.
    replace_by_snapshot(&mut cluster, first, &new).await;
    for node in [second, leader] {
        replace(&mut cluster, node, &new).await;
    }
    // One node goes back, and installs a snapshot of a new one.
    replace_by_snapshot(&mut cluster, first, &old).await;
    let beside = cluster.node(first).status().await.unwrap().applied;
    let agreed_at = cluster.states_agree(beside, async || writers.progress(50).await).await;
    println!("nodes of both programs have equal states at index {agreed_at}");
    replace(&mut cluster, first, &new).await;
    beats.finish();
    assert_eq!(beats.complete(&mut cluster).await, 0, "a stopping node hands over its jobs");

    finalize(&mut cluster, versions::FIRST).await;
    is_refused(&mut cluster, first, &old, &writers).await;
    println!("upgraded, back, and upgraded for good: {}", writers.stop_and_verify().await);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_nodes_are_upgraded_one_by_one_from_the_previous_release_and_back_while_instances_run() {
    let Some(old) = old_program("CAPSTAN_PREVIOUS_PROGRAM") else {
        return capstan_testing::skip(
            "CAPSTAN_PREVIOUS_PROGRAM does not name the binary of the previous release",
        );
    };
    let plan = Plan { guardians: true, program: Some(old.clone()), ..Plan::default() };
    let mut cluster = Cluster::start_as(plan).await;
    cluster.every_status("its version", |status| status.version == Some(versions::RELEASED)).await;
    let writers = Writers::start(&cluster, WRITERS);
    let beats = Beats::start(&mut cluster, "1", JOBS).await;
    desire(&mut cluster, &serving(3)).await;
    let processes = pids(&running(&mut cluster, 3, |_| true).await).await;

    let new = program();
    for binary in [&new, &old, &new] {
        for id in [1, 2, 3] {
            beats.all_running(&cluster).await;
            let node = cluster.node(id);
            node.install(binary);
            node.restart().await;
            let restarted = node.status().await.unwrap().applied;
            writers.progress(50).await;
            assert_eq!(pids(&running(&mut cluster, 3, |_| true).await).await, processes, "node {id}");
            if id == 1 {
                cluster.states_agree(restarted, async || writers.progress(50).await).await;
            }
        }
    }
    // Until a change stores something new, there is nothing to finalize, and a rollback stays possible.
    let has_new_version = versions::NEWEST > versions::RELEASED;
    if has_new_version {
        finalize(&mut cluster, versions::RELEASED).await;
    }
    beats.finish();
    assert_eq!(beats.complete(&mut cluster).await, 0, "a restarting node hands over its jobs");
    assert_eq!(pids(&running(&mut cluster, 3, |_| true).await).await, processes);
    let user = User::of(&cluster.addresses(&[1]));
    user.done(&["run", "--everywhere", "kind=server", "--", "true"]).await;

    if has_new_version {
        assert_eq!(is_refused(&mut cluster, 1, &old, &writers).await.code(), Some(78));
    }
    println!("upgraded, back, and upgraded for good: {}", writers.stop_and_verify().await);
    cluster.end().await;
}

/// Raises the cluster from the version that it must still have to the newest one.
async fn finalize(cluster: &mut Cluster, from: u32) {
    cluster
        .every_status("the offer of the newest version on every node", |status| {
            let next = status.next_version.as_ref();
            status.version == Some(from)
                && next.is_some_and(|next| next.to == versions::NEWEST && next.missing.is_empty())
        })
        .await;
    let addresses = cluster.addresses(&[1, 2, 3]);
    User::of(&addresses).done(&["cluster", "finalize"]).await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
}

/// Checks that an old binary exits on the data of a final upgrade, and starts the new one again.
async fn is_refused(cluster: &mut Cluster, id: u64, old: &Path, writers: &Writers) -> ExitStatus {
    let node = cluster.node(id);
    node.stop().await;
    node.install(old);
    node.start();
    let status = node.exit().await;
    assert!(!status.success(), "the old binary opened data of a newer version");
    writers.progress(200).await;
    cluster.node(id).install(&program());
    cluster.node(id).start();
    cluster.all_ready().await;
    status
}

/// Stops a node in order, and starts it with this binary.
async fn replace(cluster: &mut Cluster, id: u64, program: &Path) {
    let node = cluster.node(id);
    node.stop().await;
    node.install(program);
    node.start();
    cluster.all_ready().await;
}

/// As [`replace`]. Meanwhile the leader purges the entries that the node needs, so that it has to install a
/// snapshot.
async fn replace_by_snapshot(cluster: &mut Cluster, id: u64, program: &Path) {
    let node = cluster.node(id);
    let left_at = node.status().await.unwrap().last_log;
    let installed = node.logged("installing a snapshot");
    node.stop().await;
    // The leader keeps entries that it is trying to send. That attempt has failed by the next snapshot.
    let newest = snapshot_past(left_at + 2 * ENTRIES_KEPT, cluster).await;
    snapshot_past(newest, cluster).await;
    let node = cluster.node(id);
    node.install(program);
    node.start();
    cluster.all_ready().await;
    let current = cluster.node(id).logged("installing a snapshot");
    assert!(current > installed, "node {id} returned by the log alone");
}
