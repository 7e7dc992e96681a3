//! Restores backups, and stops the disk at every single change.

use std::{
    io::{self, Cursor},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use capstan_backup::{Header, Writer};
use capstan_model::{
    cluster::{members::KeyHash, new_cluster::RAISED_BY},
    ids::{DiskId, NodeId},
    machine::{rows::Table, versions::NEWEST},
    time::Timestamp,
};
use openraft::storage::RaftStateMachine;

use super::{
    found::found,
    harness::{NODE, Reasons, founding, open_on, put, raise},
};
use crate::{
    ports::Entropy,
    recovery::{
        entry_log::LoggedEntry,
        offline_state::to_logged_entry,
        restore::{LaterEntries, Restore, RestoreError, RestoredCluster, restore},
    },
    storage::{
        OpenError, OpenParameters, OpenStorage,
        engine::{Direction, Disk, testing::TestDisk, volatile::VolatileDisk},
        open,
    },
};

/// More changes than a restore makes.
const CHANGES_MAX: usize = 400;
/// The last entry in the backup.
const LAST: u64 = 5;
/// The node of the restored cluster: the backup is that of node 1.
const NEXT: NodeId = NodeId(2);

/// Numbers that never repeat.
#[derive(Default)]
pub(super) struct Drawn(AtomicU64);

impl Entropy for Drawn {
    fn u64(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

fn secs(secs: u64) -> Timestamp {
    Timestamp(secs * 1_000_000_000)
}

/// A backup of a cluster with the variables `v3` to `v5`.
async fn backup() -> Vec<u8> {
    let mut opened = open_on(Arc::new(VolatileDisk::default())).await.unwrap();
    opened.commit(vec![founding(1, 1), raise(1, 2, NEWEST), put(1, 3), put(1, 4), put(1, LAST)]).await;
    let view = opened.machine.view();
    let state = view.state();
    let header = Header {
        cluster: state.cluster.unwrap().id.to_string(),
        index: LAST,
        term: 1,
        time: "1970-01-01T00:00:05Z".to_owned(),
        version: NEWEST,
        program: "0.2.0".to_owned(),
        node: NODE.0,
        checksum: format!("{:032x}", state.checksum()),
    };
    let mut writer = Writer::new(Vec::new(), &header).unwrap();
    let from = [Table::Store as u8 + 1];
    let to = [0xff];
    let live = opened.machine.parts().live.get();
    for (key, value) in live.engine().scan(&from, &to, usize::MAX, Direction::Forward).unwrap() {
        if Table::of(&key) != Some(Table::Event) {
            writer.row(&key, &value).unwrap();
        }
    }
    writer.finish().unwrap()
}

fn restore_to(
    disk: &Arc<dyn Disk>,
    backup: &[u8],
    later: Option<LaterEntries<'_>>,
) -> Result<RestoredCluster, RestoreError> {
    let wanted = Restore {
        key: KeyHash([9; 32]),
        address: "10.0.0.9:1".into(),
        is_held: true,
        now: secs(1_000),
        repository: None,
    };
    restore(disk, Cursor::new(backup), wanted, later, &Drawn::default())
}

/// Opens a directory as the first node of the restored cluster.
async fn start(disk: Arc<dyn Disk>) -> Result<OpenStorage, OpenError> {
    let fatal = Arc::<Reasons>::default();
    open(disk, OpenParameters { node: NEXT, new_disk: DiskId(1), newest: NEWEST, fatal }).await
}

#[tokio::test]
async fn a_backup_becomes_a_held_cluster_with_one_node() {
    let disk: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
    let backup = backup().await;
    let restored = restore_to(&disk, &backup, None).unwrap();
    assert_eq!((restored.node, restored.time), (NEXT, secs(LAST)));
    assert!(matches!(restore_to(&disk, &backup, None), Err(RestoreError::NotEmpty)));

    for _ in 0..2 {
        let mut opened = start(Arc::clone(&disk)).await.unwrap();
        assert!(matches!(restore_to(&disk, &backup, None), Err(RestoreError::NotEmpty)));
        let view = opened.machine.view();
        let state = view.state();
        assert_eq!(opened.variables(), ["v3", "v4", "v5"]);
        assert_eq!(state.cluster.map(|cluster| cluster.id), Some(restored.cluster));
        assert_eq!(opened.store.identity().get().cluster, Some(restored.cluster));
        assert_ne!(restored.cluster.0, 0xc1, "the id of the old cluster");
        assert!(state.is_held() && state.is_gone(NODE) && !state.is_gone(NEXT));
        let (applied, membership) = opened.machine.applied_state().await.unwrap();
        assert_eq!(applied.map(|id| id.index()), Some(LAST + RAISED_BY));
        assert!(membership.voter_ids().eq([NEXT.0]));
        let found = found(&mut opened).await;
        assert_eq!((found.log.last(), found.log.term), (applied, 1), "a new log follows the state");
        assert_eq!(found.snapshot, applied, "for nodes that join");
    }
}

#[tokio::test]
async fn a_restore_that_was_cut_short_can_only_be_repeated() {
    let backup = backup().await;
    let survivors: [fn(usize) -> usize; 2] = [|steps| steps, |_| 0];
    for stop in 0..CHANGES_MAX {
        let disk = VolatileDisk::default();
        let (test_disk, controls) = TestDisk::new(Arc::new(disk.clone()));
        controls.stop_after(stop);
        let test_disk: Arc<dyn Disk> = test_disk;
        let result = restore_to(&test_disk, &backup, None);
        for mut survivors in survivors {
            let crashed = disk.after_power_cut(&mut survivors);
            let started = start(Arc::new(crashed.after_power_cut(&mut |steps| steps))).await;
            let is_complete = match started {
                Ok(opened) if opened.log.is_untouched() => false,
                Ok(opened) => {
                    assert_eq!(opened.variables(), ["v3", "v4", "v5"], "stopped after {stop} changes");
                    true
                }
                Err(OpenError::Incomplete { .. }) => false,
                Err(error) => panic!("stopped after {stop} changes: {error}"),
            };
            assert!(is_complete || result.is_err(), "stopped after {stop} changes: it is lost");
            let crashed: Arc<dyn Disk> = Arc::new(crashed);
            if !is_complete {
                restore_to(&crashed, &backup, None).unwrap();
            }
            let opened = start(crashed).await.unwrap();
            assert_eq!(opened.variables(), ["v3", "v4", "v5"], "stopped after {stop} changes");
        }
        if !controls.has_stopped() {
            return assert!(result.is_ok() && stop > 8, "the changes were counted");
        }
    }
    panic!("more changes than expected");
}

#[tokio::test]
async fn a_damaged_backup_changes_nothing() {
    let backup = backup().await;
    let disk = VolatileDisk::default();
    let target: Arc<dyn Disk> = Arc::new(disk.clone());
    for len in [0, 10, backup.len() / 2, backup.len() - 1] {
        let refused = restore_to(&target, &backup[..len], None);
        assert!(matches!(refused, Err(RestoreError::Backup(_))), "cut to {len}: {refused:?}");
    }
    let mut flipped = backup.clone();
    let middle = flipped.len() / 2;
    flipped[middle] ^= 1;
    let refused = restore_to(&target, &flipped, None);
    assert!(matches!(refused, Err(RestoreError::Backup(_))), "{refused:?}");
    assert_eq!(disk.list("").unwrap(), [""; 0]);
}

#[tokio::test]
async fn the_data_of_a_node_is_never_replaced() {
    let backup = backup().await;
    let disk: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
    let mut opened = open_on(Arc::clone(&disk)).await.unwrap();
    opened.commit(vec![founding(1, 1), put(1, 2)]).await;
    drop(opened);
    // As if the disk had lost the state, and kept the log.
    disk.remove_dir_all("state").unwrap();
    assert!(matches!(restore_to(&disk, &backup, None), Err(RestoreError::NotEmpty)));
}

#[tokio::test]
async fn entries_after_the_backup_reach_a_later_moment() {
    let backup = backup().await;
    let entries: Vec<LoggedEntry> =
        (4..=9).map(|index| to_logged_entry(&put(if index > 5 { 3 } else { 1 }, index)).unwrap()).collect();
    let try_until = |until: u64, left_out: u64| {
        let disk: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
        let kept = entries.iter().filter(|entry| entry.index != left_out).cloned();
        let mut entries = kept.map(io::Result::Ok);
        let restored =
            restore_to(&disk, &backup, Some(LaterEntries { until: secs(until), entries: &mut entries }));
        (disk, restored)
    };
    let (disk, restored) = try_until(7, 0);
    assert_eq!(restored.unwrap().time, secs(7));
    let mut opened = start(disk).await.unwrap();
    assert_eq!(opened.variables(), ["v3", "v4", "v5", "v6", "v7"]);
    assert_eq!(found(&mut opened).await.log.term, 3, "the first leader needs a higher term");

    let (_, refused) = try_until(7, 6);
    assert!(matches!(refused, Err(RestoreError::Gap { after: 5, next: 7, .. })), "{refused:?}");
    let expected =
        "the entries from 6 to 6 are missing: restore the moment 1970-01-01T00:00:05Z, or a later backup";
    assert_eq!(refused.unwrap_err().to_string(), expected);
    let (_, restored) = try_until(5, 6);
    assert_eq!(restored.unwrap().time, secs(5), "nothing is missing before the gap");
    let (_, refused) = try_until(4, 0);
    assert!(matches!(refused, Err(RestoreError::TooNew { time }) if time == secs(5)), "{refused:?}");
}
