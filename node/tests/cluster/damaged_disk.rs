//! A disk damages the state of a node, and all of its copies on that disk.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
};

use crate::{
    cluster::snapshot::ENTRIES_KEPT,
    harness::{Cluster, Plan, until, writers::Writers},
};

/// The distance between two damaged bytes. Every block of a table has some.
const DAMAGED_EVERY: usize = 1024;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_node_with_a_damaged_state_continues_with_that_of_another() {
    let plan = Plan { timing: "snapshot_bytes = \"256KiB\"", ..Plan::default() };
    let mut cluster = Cluster::start_as(plan).await;
    let writers = Writers::start(&cluster, 64);
    let leader = cluster.leader().await;
    let damaged = cluster.others(leader)[0];
    let node = cluster.node(damaged);
    let status = until("a purged log", async || {
        node.status().await.filter(|status| status.snapshot > 4 * ENTRIES_KEPT)
    })
    .await;
    node.kill();
    let tables = damage_tables(&node.data.join("state")) + damage_tables(&node.data.join("snapshots"));
    assert!(tables > 0, "the state is in tables");

    node.start();
    node.ready().await;
    assert!(node.logged("the state is damaged") > 0 && node.logged("fetching a snapshot") > 0);
    let agreed_at = cluster.states_agree(status.applied, async || writers.progress(50).await).await;
    let summary = writers.stop_and_verify().await;
    println!("{tables} tables of node {damaged} damaged; states equal at {agreed_at}; {summary}");
    cluster.end().await;
}

/// Damages all tables in a directory and those below it, and returns their number. Snapshots share tables with
/// the state, so this may damage one twice.
fn damage_tables(directory: &Path) -> usize {
    let mut damaged = 0;
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            damaged += damage_tables(&path);
        } else if path.extension().is_some_and(|end| end == "sst") {
            let file = File::options().write(true).open(&path).unwrap();
            let len = file.metadata().unwrap().len();
            for at in (0..len).step_by(DAMAGED_EVERY) {
                file.write_all_at(&[0xa5], at).unwrap();
            }
            damaged += 1;
        }
    }
    damaged
}
