//! Nodes with damaged data directories start again.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_raft_store::{cluster::Options, handle::ClusterHandle};
use capstan_testing::three_nodes::{Cluster, put, revision, until};

/// Takes snapshots often, and keeps no log before them.
fn purge_often(options: &mut Options) {
    options.timing.snapshot_every = Duration::from_millis(100);
    options.timing.log_kept = 0;
}

/// Writes until the log of a node has lost its beginning. From then on the node cannot make its state from
/// the log alone.
async fn purge(node: &ClusterHandle) {
    // openraft purges 64 entries at a time.
    for index in 0..100 {
        put(node, &format!("v{index}"), 10).await.unwrap();
    }
    until("the log is purged", || node.status().purged > 0).await;
}

/// Makes the database of the state unreadable.
fn damage_state(data: &Path) {
    for generation in directories(&data.join("state")) {
        for entry in fs::read_dir(generation).unwrap() {
            let file = entry.unwrap().path();
            if file.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST") {
                fs::write(file, "damaged").unwrap();
            }
        }
    }
}

fn damage_snapshots(data: &Path) {
    for snapshot in directories(&data.join("snapshots")) {
        fs::write(snapshot.join("manifest"), "damaged").unwrap();
    }
}

fn directories(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    entries.filter(|path| path.is_dir()).collect()
}

#[tokio::test]
async fn a_node_replaces_its_damaged_state_by_the_snapshot_of_another() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let damaged = if leader == 3 { 2 } else { 3 };
    cluster.stop(damaged).await;
    cluster.up_with(damaged, purge_often).await;
    let node = cluster.node(damaged).clone();
    until("it is ready", || node.readiness().is_ready()).await;
    purge(&node).await;
    let written = put(&node, "a", 10).await.unwrap();
    let before = node.incarnation();
    drop(node);
    cluster.stop(damaged).await;
    damage_state(cluster.directory(damaged));
    damage_snapshots(cluster.directory(damaged));

    cluster.up(damaged).await;
    let node = cluster.node(damaged).clone();
    until("it is ready", || node.readiness().is_ready()).await;
    assert_eq!(revision(&node, "a").await, Some(written));
    assert_eq!((node.incarnation().node, node.incarnation().boot), (before.node, before.boot + 1));
    put(&node, "b", 10).await.unwrap();
    assert_eq!(directories(&cluster.directory(damaged).join("state")).len(), 1, "the damaged files are gone");
}
