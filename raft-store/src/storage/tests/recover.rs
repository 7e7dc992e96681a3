//! Makes new clusters of nodes that have lost their majority, and stops the disk at every single change.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_model::{
    cluster::{members::KeyHash, new_cluster::RAISED_BY},
    ids::{ClusterId, NodeId},
    machine::versions::NEWEST,
    time::Timestamp,
};
use openraft::storage::{RaftLogStorage, RaftStateMachine};

use super::{
    found::found,
    from_backup::Drawn,
    harness::{Directory, NODE, blank, founding, log_id, membership, open_on, put, raise, rocks},
    heal::{damage_state, purged},
    restart::{applied_ahead_of_the_log, behind_its_snapshot, rewrite_log},
};
use crate::{
    recovery::recover::{LastEntry, RecoverError, RecoveredCluster, RecoveryPlan, plan, recover},
    storage::{
        OpenError, closed,
        engine::{Disk, testing::TestDisk, volatile::VolatileDisk},
        last_leader::{self, LastLeader},
    },
    type_config::RaftEntry,
};

/// More changes than a recovery makes.
const CHANGES_MAX: usize = 600;
/// The key of the node, as in [`raise`].
const KEY: KeyHash = KeyHash([7; 32]);
const NOW: Timestamp = Timestamp(1_000_000_000_000);

/// A directory whose log ends at 7, is known to be committed up to 5, and was applied up to 4.
async fn left_alone(disk: Arc<dyn Disk>, voters: &[u64]) {
    let mut opened = open_on(disk).await.unwrap();
    let entries: Vec<RaftEntry> = [founding(1, 1), membership(1, 2, voters), raise(1, 3, NEWEST)]
        .into_iter()
        .chain((4..=7).map(|index| put(1, index)))
        .collect();
    opened.append(entries[..6].to_vec()).await;
    opened.apply(entries[..4].to_vec()).await;
    opened.log.save_committed(Some(log_id(1, 5))).await.unwrap();
    opened.append(entries[6..].to_vec()).await;
}

fn secs(secs: u64) -> Timestamp {
    Timestamp(secs * 1_000_000_000)
}

async fn recovered(disk: &Arc<dyn Disk>) -> Result<RecoveredCluster, RecoverError> {
    let plan = plan(disk).await?;
    recover(disk, &plan, KEY, NOW, &Drawn::default()).await
}

#[tokio::test]
async fn the_plan_names_what_is_lost() {
    let disk: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
    left_alone(Arc::clone(&disk), &[1, 2, 3]).await;
    let expected = RecoveryPlan {
        cluster: ClusterId(0xc1),
        node: NODE,
        voters: [1, 2, 3].map(NodeId).to_vec(),
        others: [2, 3].map(NodeId).to_vec(),
        last: LastEntry { index: 7, term: 1, time: secs(7) },
        committed: 5,
        uncommitted: 2,
        uncommitted_commands: 2,
        last_leader: None,
        complete_until: secs(5),
        requests: 0,
        requests_elsewhere: 0,
        instances: 0,
        tasks: 0,
    };
    assert_eq!(plan(&disk).await.unwrap(), expected);
    // A leader that had committed more than this node knows shows nothing about its log.
    for (committed, complete_until) in [(5, secs(60)), (6, secs(5))] {
        let leader = LastLeader { node: NodeId(2), at: secs(60), committed: Some(committed) };
        last_leader::write(&*disk, leader).unwrap();
        let expected = RecoveryPlan { last_leader: Some(leader), complete_until, ..expected.clone() };
        assert_eq!(plan(&disk).await.unwrap(), expected);
    }
}

/// The contents of all files.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(contents(&path));
        } else {
            files.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    files
}

#[tokio::test]
async fn a_plan_changes_nothing() {
    let directory = Directory::new();
    left_alone(directory.disk(), &[1, 2, 3]).await;
    let before = contents(directory.path());
    let (disk, controls) = directory.controlled();
    plan(&disk).await.unwrap();
    assert_eq!(controls.changes(), [""; 0]);
    assert!(contents(directory.path()) == before, "a file has changed");
}

#[tokio::test]
async fn a_stopped_node_is_read_as_its_next_start_finds_it() {
    let mut directories = vec![behind_its_snapshot().await.0, purged().await, purged().await];
    damage_state(&directories[1]);
    fs::write(directories[2].path().join("state/00000001/DAMAGED"), "a block").unwrap();
    for (last, instead) in [(7, vec![]), (4, vec![blank(2, 5), blank(2, 6)])] {
        let directory = applied_ahead_of_the_log().await;
        rewrite_log(&directory, last, &instead);
        directories.push(directory);
    }
    for (case, directory) in directories.iter().enumerate() {
        let closed = closed::read(&directory.disk(), None, NEWEST).unwrap().unwrap();
        let read = (closed.last(), closed.applied(), closed.loaded.state.checksum());
        drop(closed);
        let opened = directory.open().await;
        let state = opened.machine.view().state().clone();
        let found = (opened.log.last(), opened.machine.applied(), state.checksum());
        assert_eq!(read, found, "directory {case}");
    }
}

#[tokio::test]
async fn a_node_that_is_left_alone_becomes_a_cluster_with_its_whole_log() {
    let directory = Directory::new();
    left_alone(directory.disk(), &[1, 2, 3]).await;
    let before = found(&mut directory.copy().open().await).await;
    let RecoveredCluster { cluster, kept } = recovered(&directory.disk()).await.unwrap();
    assert_ne!(cluster, ClusterId(0xc1));

    let mut opened = directory.open().await;
    let view = opened.machine.view();
    let state = view.state();
    assert_eq!(opened.variables(), ["v4", "v5", "v6", "v7"], "uncommitted entries take effect");
    assert_eq!(state.cluster.map(|cluster| cluster.id), Some(cluster));
    assert!(!state.is_held() && !state.is_gone(NODE));
    assert_eq!(opened.store.identity().get().cluster, None, "the node takes the one in State");
    let (applied, membership) = opened.machine.applied_state().await.unwrap();
    assert_eq!(applied, Some(log_id(1, 7 + RAISED_BY)));
    assert!(membership.voter_ids().eq([NODE.0]));
    assert_eq!(found(&mut opened).await.log.last(), applied);
    drop((view, opened));
    let again = recovered(&directory.disk()).await;
    assert!(matches!(again, Err(RecoverError::NotNeeded { node: NODE })), "{again:?}");

    let mut old = open_on(rocks(&directory.path().join(kept))).await.unwrap();
    assert_eq!(found(&mut old).await, before, "an operator can return to the old state");
    assert_eq!(old.variables(), ["v4"]);
}

#[tokio::test]
async fn a_node_with_unreadable_rows_in_its_archive_can_be_recovered() {
    let directory = Directory::new();
    left_alone(directory.disk(), &[1, 2, 3]).await;
    let mut opened = directory.open().await;
    opened.snapshot().await;
    opened.log.purge(log_id(1, 4)).await.unwrap();
    drop(opened);
    for snapshot in fs::read_dir(directory.path().join("snapshots")).unwrap() {
        fs::write(snapshot.unwrap().path().join("manifest"), "damaged").unwrap();
    }
    fs::write(directory.path().join("state/00000001/DAMAGED"), "a block").unwrap();
    assert!(matches!(directory.try_open().await, Err(OpenError::StateDamaged { is_usable: true, .. })));
    recovered(&directory.disk()).await.unwrap();
    assert_eq!(directory.open().await.variables(), ["v4", "v5", "v6", "v7"]);
}

#[tokio::test]
async fn a_recovery_that_is_cut_short_leaves_the_old_cluster_or_the_new_one() {
    let template = VolatileDisk::default();
    left_alone(Arc::new(template.clone()), &[1, 2, 3]).await;
    let whole =
        plan(&(Arc::new(template.after_power_cut(&mut |steps| steps)) as Arc<dyn Disk>)).await.unwrap();
    let survivors: [fn(usize) -> usize; 2] = [|steps| steps, |_| 0];
    let mut old = 0;
    let mut new = 0;
    for stop in 0..CHANGES_MAX {
        let disk = template.after_power_cut(&mut |steps| steps);
        let (test_disk, controls) = TestDisk::new(Arc::new(disk.clone()));
        controls.stop_after(stop);
        let test_disk: Arc<dyn Disk> = test_disk;
        let result = recover(&test_disk, &whole, KEY, NOW, &Drawn::default()).await;
        for mut survivors in survivors {
            let crashed: Arc<dyn Disk> = Arc::new(disk.after_power_cut(&mut survivors));
            let opened = open_on(Arc::clone(&crashed)).await.unwrap();
            let id = opened.machine.view().state().cluster.unwrap().id;
            let variables = opened.variables();
            drop(opened);
            if id == whole.cluster {
                assert!(result.is_err(), "stopped after {stop} changes: it is lost");
                assert_eq!(
                    variables,
                    ["v4"],
                    "stopped after {stop} changes: nothing uncommitted took effect"
                );
                recovered(&crashed).await.unwrap();
                old += 1;
            } else {
                assert_eq!(variables, ["v4", "v5", "v6", "v7"], "stopped after {stop} changes");
                new += 1;
            }
        }
        if !controls.has_stopped() {
            return assert!(result.is_ok() && old > 10 && new > 1, "the changes were counted: {old}, {new}");
        }
    }
    panic!("more changes than expected");
}

#[tokio::test]
async fn nodes_that_need_no_recovery_or_have_changed_are_refused() {
    let empty: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
    assert!(matches!(recovered(&empty).await, Err(RecoverError::NoCluster)));
    let alone: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
    left_alone(Arc::clone(&alone), &[1]).await;
    assert!(matches!(recovered(&alone).await, Err(RecoverError::NotNeeded { node: NODE })));

    let disk: Arc<dyn Disk> = Arc::new(VolatileDisk::default());
    left_alone(Arc::clone(&disk), &[1, 2, 3]).await;
    let running = open_on(Arc::clone(&disk)).await.unwrap();
    let refused = plan(&disk).await;
    assert!(matches!(refused, Err(RecoverError::Open(OpenError::InUse(_)))), "{refused:?}");
    drop(running);
    let plan = plan(&disk).await.unwrap();
    let other_key = recover(&disk, &plan, KeyHash([8; 32]), NOW, &Drawn::default()).await;
    assert!(matches!(other_key, Err(RecoverError::OtherKey { node: NODE })), "{other_key:?}");
    open_on(Arc::clone(&disk)).await.unwrap().append(vec![put(1, 8)]).await;
    let changed = recover(&disk, &plan, KEY, NOW, &Drawn::default()).await;
    assert!(matches!(changed, Err(RecoverError::Changed)), "{changed:?}");
}
