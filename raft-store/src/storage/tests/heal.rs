//! Opens directories whose state or snapshots are damaged.

use std::{fs, path::PathBuf, sync::Arc};

use capstan_model::{
    ids::DiskId,
    machine::{rows::RowReader, versions},
};
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use super::harness::{Directory, NODE, Reasons, history, log_id, open_on, open_with, put};
use crate::storage::{OpenError, OpenParameters, OpenStorage, RepairSnapshot, open_damaged};

/// More changes than any of these tests makes.
const CHANGES_MAX: usize = 400;
const STATE: &str = "state/00000001";

/// A directory whose newest snapshot ends at 5, and its log begins after that. State and log end at 6.
pub(super) async fn purged() -> Directory {
    let directory = Directory::new();
    let mut opened = directory.open().await;
    opened.commit(history(5)).await;
    opened.snapshot().await;
    opened.log.purge(log_id(1, 5)).await.unwrap();
    opened.commit(vec![put(1, 6)]).await;
    drop(opened);
    directory
}

fn names(directory: &Directory, dir: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory.path().join(dir)).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Makes the database of the state unreadable.
pub(super) fn damage_state(directory: &Directory) {
    let is_manifest = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with("MANIFEST");
    let manifest = names(directory, STATE).into_iter().find(is_manifest).expect("it is a database");
    fs::write(manifest, "damaged").unwrap();
}

fn damage_snapshots(directory: &Directory) {
    for snapshot in names(directory, "snapshots") {
        fs::write(snapshot.join("manifest"), "damaged").unwrap();
    }
}

/// Checks that the state is that of the snapshot, that the log is whole, and that nothing damaged is left.
async fn assert_replaced(directory: &Directory, opened: &mut OpenStorage) {
    assert_eq!(opened.machine.applied(), Some(log_id(1, 5)));
    assert_eq!(opened.variables(), ["v2", "v3", "v4", "v5"]);
    assert_eq!(opened.log_ids().await, [log_id(1, 6)]);
    let databases = names(directory, "state").into_iter().filter(|path| path.is_dir()).count();
    assert_eq!((databases, directory.path().join(STATE).exists()), (1, false));
}

#[tokio::test]
async fn a_damaged_state_is_replaced_by_the_newest_snapshot() {
    let ways: [fn(&Directory); 3] = [
        damage_state,
        |directory| fs::remove_dir_all(directory.path().join(STATE)).unwrap(),
        |directory| fs::write(directory.path().join("state/CURRENT"), "damaged").unwrap(),
    ];
    for (way, damage) in ways.into_iter().enumerate() {
        let directory = purged().await;
        damage(&directory);
        let mut opened = directory.open().await;
        assert_eq!(opened.machine.applied(), Some(log_id(1, 5)), "way {way}");
        assert_eq!(opened.log_ids().await, [log_id(1, 6)], "way {way}");
        opened.apply(vec![put(1, 6)]).await;
        drop(opened);
        assert_eq!(directory.open().await.variables(), ["v2", "v3", "v4", "v5", "v6"], "way {way}");
    }
}

#[tokio::test]
async fn a_replacement_that_was_cut_short_can_be_repeated() {
    let template = purged().await;
    damage_state(&template);
    for stop in 0..CHANGES_MAX {
        let directory = template.copy();
        let (disk, controls) = directory.controlled();
        controls.stop_after(stop);
        let result = open_on(disk).await.map(drop);
        let stopped = controls.has_stopped();
        assert_replaced(&directory, &mut directory.open().await).await;
        if !stopped {
            assert!(result.is_ok() && stop > 10, "the changes were counted");
            return;
        }
    }
    panic!("more changes than expected");
}

#[tokio::test]
async fn damage_that_a_read_finds_stops_the_node_and_is_repaired_by_the_next_start() {
    let directory = purged().await;
    let (disk, controls) = directory.controlled();
    let reasons = Arc::new(Reasons::default());
    let opened = open_with(disk, Arc::clone(&reasons)).await.unwrap();
    controls.damage("get state");
    assert_eq!(opened.machine.view().get(&[0x90]), None);
    assert_eq!(reasons.all(), ["read a row: block checksum mismatch"]);
    drop(opened);
    let note = fs::read_to_string(directory.path().join(STATE).join("DAMAGED"));
    assert_eq!(note.unwrap(), "block checksum mismatch");
    assert_replaced(&directory, &mut directory.open().await).await;
}

#[tokio::test]
async fn damage_that_a_backup_finds_stops_the_node_once() {
    let directory = purged().await;
    let (disk, controls) = directory.controlled();
    let reasons = Arc::new(Reasons::default());
    let opened = open_with(disk, Arc::clone(&reasons)).await.unwrap();
    let read_again = || opened.store.read_again(&[1], &[0xff], 9);
    read_again();
    assert!(reasons.all().is_empty(), "only the snapshot is damaged");
    controls.damage("scan state");
    read_again();
    assert_eq!(reasons.all(), ["read rows for a backup: block checksum mismatch"]);
    assert!(directory.path().join(STATE).join("DAMAGED").exists());
    drop(opened);

    // Nothing can replace the state, so the node continues.
    damage_snapshots(&directory);
    let (disk, controls) = directory.controlled();
    let reasons = Arc::new(Reasons::default());
    let opening = OpenParameters {
        node: NODE,
        new_disk: DiskId(0xd15c),
        newest: versions::NEWEST,
        fatal: reasons.clone(),
    };
    let opened = open_damaged(disk, opening).await.unwrap();
    controls.damage("scan state");
    opened.store.read_again(&[1], &[0xff], 9);
    assert!(reasons.all().is_empty());
}

#[tokio::test]
async fn a_state_that_was_never_purged_is_made_from_the_log() {
    let directory = Directory::new();
    directory.open().await.commit(history(3)).await;
    damage_state(&directory);
    for _ in 0..2 {
        let mut opened = directory.open().await;
        assert_eq!(opened.machine.applied(), None);
        assert_eq!(opened.log_ids().await, [1, 2, 3].map(|index| log_id(1, index)));
    }
    let mut opened = directory.open().await;
    opened.apply(history(3)).await;
    assert_eq!(opened.variables(), ["v2", "v3"]);
}

#[tokio::test]
async fn without_an_intact_snapshot_the_damaged_files_stay() {
    let directory = purged().await;
    damage_snapshots(&directory);
    damage_state(&directory);
    for _ in 0..2 {
        let refused = directory.try_open().await.err().unwrap();
        assert!(matches!(refused, OpenError::StateDamaged { .. }), "{refused:?}");
        assert_eq!(refused.repair_snapshot(), Some(RepairSnapshot { index: 5, is_optional: false }));
        assert_eq!((names(&directory, "snapshots").len(), directory.path().join(STATE).exists()), (1, true));
    }
}

#[tokio::test]
async fn a_state_with_unreadable_rows_can_be_used_if_nothing_replaces_it() {
    let directory = purged().await;
    damage_snapshots(&directory);
    fs::write(directory.path().join(STATE).join("DAMAGED"), "a block").unwrap();
    let refused = directory.try_open().await.err().unwrap();
    assert_eq!(refused.to_string(), "the state is damaged: a block");
    assert_eq!(refused.repair_snapshot(), Some(RepairSnapshot { index: 5, is_optional: true }));
    let opening = OpenParameters {
        node: NODE,
        new_disk: DiskId(0xd15c),
        newest: versions::NEWEST,
        fatal: Arc::new(Reasons::default()),
    };
    let opened = open_damaged(directory.disk(), opening).await.unwrap();
    assert_eq!(opened.machine.applied(), Some(log_id(1, 6)));
}

#[tokio::test]
async fn a_damaged_snapshot_is_replaced_by_a_new_one() {
    let ways: [fn(&Directory); 2] = [damage_snapshots, |directory| {
        let files = names(directory, "snapshots").into_iter().map(|snapshot| snapshot.join("db/CURRENT"));
        for file in files {
            fs::remove_file(file).unwrap();
        }
    }];
    for damage in ways {
        let directory = purged().await;
        damage(&directory);
        let mut opened = directory.open().await;
        assert!(opened.was_damaged);
        assert_eq!(opened.machine.applied(), Some(log_id(1, 6)));
        let current = opened.machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(current.meta.last_log_id, Some(log_id(1, 6)), "the log was purged up to 5");
        current.snapshot.check_all().unwrap();
        assert_eq!(names(&directory, "snapshots").len(), 1);
    }
}

#[tokio::test]
async fn a_snapshot_that_is_newer_than_the_state_is_passed_over_if_it_is_damaged() {
    let directory = Directory::new();
    directory.open().await.commit(history(3)).await;
    let old = directory.copy();
    let mut opened = directory.open().await;
    opened.commit(vec![put(1, 4)]).await;
    let snapshot = opened.snapshot().await;
    let options = snapshot.manifest().files.iter().find(|file| file.name.starts_with("OPTIONS")).unwrap();
    let options = directory.path().join(snapshot.db()).join(&options.name);
    drop((opened, snapshot));
    // RocksDB would open this file unchecked.
    let len = fs::read(&options).unwrap().len();
    fs::write(options, vec![b'#'; len]).unwrap();
    fs::remove_dir_all(directory.path().join("state")).unwrap();
    fs::rename(old.path().join("state"), directory.path().join("state")).unwrap();
    let opened = directory.open().await;
    assert_eq!((opened.machine.applied(), opened.log.last()), (Some(log_id(1, 3)), Some(log_id(1, 4))));
    assert!(names(&directory, "snapshots").is_empty());
}
