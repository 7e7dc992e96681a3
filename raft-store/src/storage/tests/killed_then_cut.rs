//! Kills a process before its writes are durable, starts the next one on them, and then cuts the power.

use std::{collections::BTreeSet, sync::Arc};

use openraft::storage::{RaftLogStorage, RaftStateMachine};
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    found::{Found, found},
    harness::{entry, history, log_id, open_on},
};
use crate::{
    runtime,
    storage::{
        OpenStorage,
        engine::{testing::TestDisk, volatile::VolatileDisk},
    },
};

/// Power cuts in each case. Each undoes different steps of the last process.
const CUTS: u64 = 20;

/// Opens the directory after a kill, and then cuts the power. The next start must find the same content.
async fn assert_found_again(disk: &VolatileDisk) -> Found {
    let mut next = open_on(Arc::new(disk.clone())).await.unwrap();
    let first = found(&mut next).await;
    // A purged log relies on the snapshot.
    if let Some(snapshot) = first.snapshot {
        next.log.purge(snapshot).await.unwrap();
    }
    for seed in 0..CUTS {
        let mut random = SmallRng::seed_from_u64(seed);
        let left = disk.after_power_cut(&mut |steps| random.random_range(0..=steps));
        let mut opened =
            open_on(Arc::new(left)).await.unwrap_or_else(|error| panic!("cut {seed}: {error:?}"));
        assert!(!opened.was_damaged, "cut {seed}");
        let after = found(&mut opened).await;
        assert_eq!(after.snapshot, first.snapshot, "cut {seed}");
        // Entries after the snapshot are applied again.
        assert!(after.applied >= after.snapshot, "cut {seed}: {after:?}");
    }
    first
}

/// Kills a process at each change of its disk during `work`, and checks the content that the next ones find.
async fn assert_found_again_after_each(work: impl AsyncFn(&mut OpenStorage)) -> Vec<Found> {
    let mut all = Vec::new();
    loop {
        let disk = VolatileDisk::default();
        let (watched, controls) = TestDisk::new(Arc::new(disk.clone()));
        let mut opened = open_on(watched).await.unwrap();
        opened.commit(history(3)).await;
        controls.stop_after(all.len());
        work(&mut opened).await;
        drop(opened);
        all.push(assert_found_again(&disk).await);
        if !controls.has_stopped() {
            return all;
        }
    }
}

#[tokio::test]
async fn a_snapshot_that_was_found_is_found_again() {
    let _inline = runtime::enter(1);
    let all = assert_found_again_after_each(async |opened| {
        let mut builder = opened.machine.try_create_snapshot_builder(true).await.unwrap();
        // The process ends with the failure.
        let _ = builder.build().await;
    });
    let snapshots: BTreeSet<_> = all.await.into_iter().map(|found| found.snapshot).collect();
    assert_eq!(snapshots, BTreeSet::from([None, Some(log_id(1, 3))]));
}

#[tokio::test]
async fn a_database_that_was_found_is_found_again() {
    let _inline = runtime::enter(1);
    let mut other = open_on(Arc::new(VolatileDisk::default())).await.unwrap();
    other.commit(history(4)).await;
    other.commit(vec![entry(log_id(2, 5))]).await;
    let sent = other.snapshot().await;
    let all = assert_found_again_after_each(async |opened| {
        if let Ok(received) = opened.receive(&sent).await {
            // The process ends with the failure.
            let _ = opened.machine.install_snapshot(&sent.manifest().meta(), received).await;
        }
    });
    let applied: BTreeSet<_> = all.await.into_iter().map(|found| found.applied).collect();
    assert_eq!(applied, BTreeSet::from([Some(log_id(1, 3)), Some(log_id(2, 5))]));
}
