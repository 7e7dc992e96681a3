//! Nodes of the first release and of this program in one cluster, under load.
//!
//! `CAPSTAN_OLD_PROGRAM` names the program of the first release. `script/old-program` builds it.

use std::path::{Path, PathBuf};

use capstan_model::versions;

use crate::{
    cluster::{
        snapshot::{ENTRIES_KEPT, snapshot_past},
        writers::Writers,
    },
    harness::{Cluster, Plan, beats::Beats, cli::User, program},
};

/// Large values make the leader take a snapshot every few hundred writes.
const VALUE_BYTES: usize = 2_000;
const WRITERS: usize = 8;
const JOBS: usize = 6;
/// The first release needs these periods of its nodes, and later ones have longer defaults.
const TIMING: &str = "snapshot_bytes = \"256KiB\"\nlease = \"5s\"\nowner_lost_after = \"8s\"";

/// The program of the first release, if there is one.
fn old_program() -> Option<PathBuf> {
    let given = std::env::var_os("CAPSTAN_OLD_PROGRAM").filter(|given| !given.is_empty())?;
    let program = PathBuf::from(given);
    assert!(
        program.is_file(),
        "CAPSTAN_OLD_PROGRAM = {}: there is no such program; script/old-program builds it",
        program.display()
    );
    Some(program)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_upgraded_one_by_one_and_can_go_back_until_the_version_is_final() {
    let Some(old) = old_program() else {
        return capstan_testing::skip("CAPSTAN_OLD_PROGRAM does not name the program of the first release");
    };
    let plan = Plan { timing: TIMING, program: Some(old.clone()), ..Plan::default() };
    let mut cluster = Cluster::start_as(plan).await;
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

    cluster
        .every_status("the offer of the newest version on every node", |status| {
            let next = status.next_version.as_ref();
            status.version == Some(1)
                && next.is_some_and(|next| next.to == versions::NEWEST && next.missing.is_empty())
        })
        .await;
    let addresses = cluster.addresses(&[1, 2, 3]);
    User::of(&addresses).done(&["cluster", "finalize"]).await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;

    // From now on the old program cannot read the data.
    let node = cluster.node(first);
    node.stop().await;
    node.program.clone_from(&old);
    node.start();
    let status = node.exit().await;
    assert!(!status.success(), "the old program opened data of a newer version");
    writers.progress(200).await;
    cluster.node(first).program = new;
    cluster.node(first).start();
    cluster.all_ready().await;
    println!("upgraded, back, and upgraded for good: {}", writers.stop_and_verify().await);
    cluster.end().await;
}

/// Stops a node in order, and starts it with this program.
async fn replace(cluster: &mut Cluster, id: u64, program: &Path) {
    let node = cluster.node(id);
    node.stop().await;
    node.program = program.to_owned();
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
    node.program = program.to_owned();
    node.start();
    cluster.all_ready().await;
    let now = cluster.node(id).logged("installing a snapshot");
    assert!(now > installed, "node {id} returned by the log alone");
}
