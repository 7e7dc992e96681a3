//! Backups of running clusters.

use std::{io, sync::Arc, time::Duration};

use capstan_backup::{BackupReader, verify};
use capstan_model::{machine::state::State, time::Timestamp};
use capstan_raft_store::{
    backup::{Backup, BackupFailure},
    handle::{Consistency, ReadError},
    ports::Clock,
};
use capstan_testing::{
    VolatileDisk, alone,
    three_nodes::{Cluster, put},
};
use tokio::time::Instant;

async fn received(mut backup: Backup) -> io::Result<Vec<u8>> {
    let mut file = Vec::new();
    while let Some(piece) = backup.pieces.recv().await {
        file.extend_from_slice(&piece?);
    }
    Ok(file)
}

/// The revision of a variable in a backup.
fn revision(file: &[u8], name: &str) -> Option<u64> {
    let rows = BackupReader::new(file).expect("an intact file").map(|row| row.expect("an intact file"));
    let state = State::load(rows).expect("the rows of a state");
    state.variables.get(&name.parse().expect("a valid name")).map(|variable| variable.revision)
}

#[tokio::test]
async fn every_node_makes_valid_backups_while_writes_continue() {
    let cluster = Cluster::start().await;
    let writer = cluster.node(1).clone();
    let writing = tokio::spawn(async move {
        for number in 0.. {
            // The machine may be too slow for some of them.
            drop(put(&writer, &format!("later{}", number % 500), 1_000).await);
        }
    });
    let mut indexes = Vec::new();
    for node in [1, 2, 3] {
        let written = put(cluster.node(node), "a", 10).await.unwrap();
        let backup = cluster.node(node).backup(Consistency::Linearizable).await.unwrap();
        let header = backup.header.clone();
        let file = received(backup).await.unwrap();
        assert_eq!(verify(&file[..]).unwrap().header, header);
        assert_eq!(header.node, node);
        indexes.push(header.index);
        assert_eq!(revision(&file, "a"), Some(written), "the backup of node {node} has the newest write");
    }
    writing.abort();
    assert!(indexes[2] > indexes[0] + 2, "only this test has written during the backups: {indexes:?}");
}

#[tokio::test]
async fn a_node_without_a_majority_makes_a_backup_of_what_it_knows() {
    let cluster = Cluster::start().await;
    let written = put(cluster.node(2), "a", 10).await.unwrap();
    cluster.net.isolate(2);
    let refused = cluster.node(2).backup(Consistency::Linearizable).await.unwrap_err();
    assert!(matches!(refused, BackupFailure::Read(ReadError::NoLeader { .. })), "{refused:?}");
    let backup = cluster.node(2).backup(Consistency::Stale).await.unwrap();
    let file = received(backup).await.unwrap();
    verify(&file[..]).unwrap();
    assert_eq!(revision(&file, "a"), Some(written));
}

struct TestClock(Instant);

impl Clock for TestClock {
    fn wall(&self) -> Timestamp {
        Timestamp(1_700_000_000_000_000_000).after(self.monotonic())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

#[tokio::test]
async fn a_second_backup_without_writes_takes_no_second_snapshot() {
    let disk = VolatileDisk::default();
    let snapshots = || {
        let files = disk.files().into_iter().filter(|file| file.starts_with("snapshots/"));
        files.collect::<Vec<_>>()
    };
    let cluster = alone::start(Arc::new(disk.clone()), Arc::new(TestClock(Instant::now())), &[]).await;
    put(&cluster, "a", 10).await.unwrap();
    let first = received(cluster.backup(Consistency::Linearizable).await.unwrap()).await.unwrap();
    let kept = snapshots();
    assert!(!kept.is_empty());
    let second = received(cluster.backup(Consistency::Linearizable).await.unwrap()).await.unwrap();
    assert_eq!(snapshots(), kept);
    assert!(first == second, "the same snapshot gives the same file");

    put(&cluster, "a", 10).await.unwrap();
    let third = received(cluster.backup(Consistency::Stale).await.unwrap()).await.unwrap();
    assert_ne!(snapshots(), kept, "a write needs a new snapshot");
    assert!(revision(&third, "a") > revision(&first, "a"));
}
