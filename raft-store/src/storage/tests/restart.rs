//! Restarts after a crash that has left log and state at different entries.
//!
//! The tests make such a crash by hand: they open the log engine alone, and remove or replace its tail.

use openraft::{
    storage::{IOFlushed, RaftLogStorage, RaftStateMachine},
    type_config::TypeConfigExt,
};

use super::harness::{Directory, blank, history, log_id, open_on, put, vote};
use crate::{
    storage::{
        OpenError,
        engine::{Batch, EngineKind},
        rows,
    },
    type_config::{RaftEntry, TypeConfig},
};

/// Makes the log end at `last`, followed by `instead`.
pub(super) fn rewrite_log(directory: &Directory, last: u64, instead: &[RaftEntry]) {
    let engine = directory.disk().open_engine("log", EngineKind::Log).unwrap();
    let mut batch = Batch::default();
    batch.delete_range(rows::entry_key(last + 1), rows::entries_end());
    for entry in instead {
        batch.put(rows::entry_key(entry.log_id.index()), rows::encode_entry(entry));
    }
    engine.write(batch).unwrap();
}

/// A directory whose state is at 10, though only the first 4 entries were durable by then.
pub(super) async fn applied_ahead_of_the_log() -> Directory {
    let directory = Directory::new();
    let (disk, controls) = directory.controlled();
    let mut opened = open_on(disk).await.unwrap();
    opened.append(history(4)).await;
    controls.hold_syncs();
    let rest = history(10).split_off(4);
    let (reported, _report) = TypeConfig::oneshot();
    opened.log.append(rest, IOFlushed::signal(reported)).await.unwrap();
    opened.apply(history(10)).await;
    drop(opened);
    directory
}

#[tokio::test]
async fn a_log_that_lost_acknowledged_entries_is_refused() {
    let directory = applied_ahead_of_the_log().await;
    rewrite_log(&directory, 3, &[]);
    let refused = directory.try_open().await;
    assert!(matches!(refused.err(), Some(OpenError::LogLost { last: Some(3), flushed: 4 })));
}

#[tokio::test]
async fn a_log_that_ends_below_the_state_starts_anew_after_a_snapshot() {
    for last in 4..10 {
        let directory = applied_ahead_of_the_log().await;
        rewrite_log(&directory, last, &[]);
        for _ in 0..2 {
            let mut opened = directory.open().await;
            assert_eq!(opened.machine.applied(), Some(log_id(1, 10)));
            assert_eq!(opened.log_ids().await, []);
            let state = opened.log.get_log_state().await.unwrap();
            assert_eq!(state.last_log_id, Some(log_id(1, 10)), "cut at {last}");
            let snapshot = opened.machine.get_current_snapshot().await.unwrap().unwrap();
            assert_eq!(
                snapshot.meta.last_log_id,
                Some(log_id(1, 10)),
                "a snapshot holds what the log does not"
            );
        }
        let mut opened = directory.open().await;
        opened.commit(vec![put(1, 11)]).await;
        assert_eq!(opened.log_ids().await, [log_id(1, 11)]);
    }
}

#[tokio::test]
async fn a_tail_that_was_replaced_before_the_crash_is_removed() {
    // The log has lost the truncation of an old tail, of any term, in favour of the entries that the state
    // has applied.
    for (term, last) in [(0, 7), (0, 20), (2, 7), (2, 20)] {
        let directory = applied_ahead_of_the_log().await;
        let stale: Vec<_> = (5..=last).map(|index| blank(term, index)).collect();
        rewrite_log(&directory, 4, &stale);
        let mut opened = directory.open().await;
        assert_eq!(opened.machine.applied(), Some(log_id(1, 10)));
        assert_eq!(opened.log_ids().await, [], "term {term} up to {last}");
        assert!(
            opened.log.flushed().index() <= Some(10),
            "the entries after it were flushed, their replacements were not"
        );
        assert_eq!(opened.log.get_log_state().await.unwrap().last_log_id, Some(log_id(1, 10)));
    }
}

#[tokio::test]
async fn truncation_lowers_the_flushed_index() {
    // A power cut keeps the truncation without the entries after it, or neither: they were never reported as
    // durable.
    let stale: Vec<_> = (5..=10).map(|index| blank(1, index)).collect();
    for survivors in [&[][..], &stale] {
        let directory = Directory::new();
        let (disk, controls) = directory.controlled();
        let mut opened = open_on(disk).await.unwrap();
        opened.append(history(4)).await;
        opened.append(stale.clone()).await;
        opened.log.truncate_after(Some(log_id(1, 4))).await.unwrap();
        controls.hold_syncs();
        let (reported, _report) = TypeConfig::oneshot();
        let newer: Vec<_> = (5..=10).map(|index| put(2, index)).collect();
        opened.log.append(newer.clone(), IOFlushed::signal(reported)).await.unwrap();
        opened.apply([history(4), newer].concat()).await;
        drop((opened, controls));
        rewrite_log(&directory, 4, survivors);
        let opened = directory.open().await;
        assert_eq!(opened.machine.applied(), Some(log_id(2, 10)));
        assert_eq!(opened.log.last(), Some(log_id(2, 10)));
    }
}

#[tokio::test]
async fn a_log_purged_past_the_state_is_refused() {
    let directory = Directory::new();
    let mut opened = directory.open().await;
    opened.commit(history(10)).await;
    opened.log.allow_any_purge();
    opened.log.purge(log_id(1, 10)).await.unwrap();
    drop(opened);
    std::fs::remove_dir_all(directory.path().join("state")).unwrap();
    let refused = directory.try_open().await.err();
    assert!(matches!(refused, Some(OpenError::Incomplete { .. })), "{refused:?}");

    // Above, the directory of the state is missing. Here it is an old copy, which ends too early.
    let directory = Directory::new();
    directory.open().await.commit(history(5)).await;
    let old = directory.copy();
    let mut opened = directory.open().await;
    opened.commit((6..=10).map(|index| put(1, index)).collect()).await;
    opened.log.allow_any_purge();
    opened.log.purge(log_id(1, 8)).await.unwrap();
    drop(opened);
    std::fs::remove_dir_all(directory.path().join("state")).unwrap();
    std::fs::rename(old.path().join("state"), directory.path().join("state")).unwrap();
    let refused = directory.try_open().await.err();
    assert!(matches!(refused, Some(OpenError::StateLost { purged: 8, applied: Some(5) })), "{refused:?}");
}

/// A directory whose state ends at entry 5 and whose newest snapshot ends at entry 10, with the checksum of
/// the snapshot.
pub(super) async fn behind_its_snapshot() -> (Directory, u128) {
    let directory = Directory::new();
    directory.open().await.commit(history(5)).await;
    let old = directory.copy();
    let mut opened = directory.open().await;
    opened.commit((6..=10).map(|index| put(1, index)).collect()).await;
    let checksum = opened.machine.view().state().checksum();
    opened.snapshot().await;
    opened.log.purge(log_id(1, 10)).await.unwrap();
    drop(opened);
    std::fs::remove_dir_all(directory.path().join("state")).unwrap();
    std::fs::rename(old.path().join("state"), directory.path().join("state")).unwrap();
    (directory, checksum)
}

#[tokio::test]
async fn a_state_behind_the_newest_snapshot_is_replaced_by_it() {
    let (directory, checksum) = behind_its_snapshot().await;
    let opened = directory.open().await;
    assert_eq!(opened.machine.applied(), Some(log_id(1, 10)));
    assert_eq!(opened.machine.view().state().checksum(), checksum);
}

#[tokio::test]
async fn a_directory_without_its_identity_or_pointer_is_refused() {
    for missing in ["identity", "state/CURRENT"] {
        let directory = Directory::new();
        let mut opened = directory.open().await;
        opened.log.save_vote(&vote(1)).await.unwrap();
        opened.commit(history(3)).await;
        drop(opened);
        let copy = directory.copy();
        std::fs::remove_file(directory.path().join(missing)).unwrap();
        let refused = directory.try_open().await.err();
        assert!(matches!(refused, Some(OpenError::Incomplete { .. })), "{missing}: {refused:?}");
        let left = |directory: &Directory| std::fs::read_dir(directory.path().join("state/00000001")).is_ok();
        assert!(left(&directory) && left(&copy), "{missing}: a refusal removes nothing");
    }
}

#[tokio::test]
async fn each_opening_is_an_incarnation_and_the_disk_keeps_its_id() {
    let directory = Directory::new();
    for boot in 1..=3 {
        let opened = directory.open().await;
        let identity = opened.store.identity().get();
        assert_eq!((identity.boot, identity.disk.0), (boot, 0xd15c));
    }
    let mut opened = directory.open().await;
    // A node that meets a cluster has voted in it before.
    opened.log.save_vote(&vote(1)).await.unwrap();
    let cluster = capstan_model::ids::ClusterId(7);
    opened.store.identity().set_cluster(cluster).unwrap();
    opened.store.identity().set_cluster(cluster).unwrap();
    assert!(opened.store.identity().set_cluster(capstan_model::ids::ClusterId(8)).is_err());
    drop(opened);
    assert_eq!(directory.open().await.store.identity().get().cluster, Some(cluster));
}

#[tokio::test]
async fn a_directory_that_met_a_cluster_is_refused_without_its_log() {
    let directory = Directory::new();
    let mut opened = directory.open().await;
    opened.log.save_vote(&vote(1)).await.unwrap();
    opened.store.identity().set_cluster(capstan_model::ids::ClusterId(7)).unwrap();
    drop(opened);
    std::fs::remove_dir_all(directory.path().join("log")).unwrap();
    let refused = directory.try_open().await.err();
    assert!(matches!(refused, Some(OpenError::Incomplete { missing: "the log" })), "{refused:?}");
}
