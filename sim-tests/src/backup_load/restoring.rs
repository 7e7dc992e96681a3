//! Restores a backup on a new machine, which may fail several times meanwhile.

use std::{
    io::{self, Cursor},
    rc::Rc,
    sync::Arc,
};

use capstan_model::{
    ids::{ClusterId, NodeId},
    machine::command::NewCluster,
    sometimes,
    time::Timestamp,
};
use capstan_raft_store::{
    entry_log::{EntryReader, LoggedEntry},
    identity::identity_of,
    ports::Clock,
    restore::{LaterEntries, Restore, RestoreError, RestoredCluster, restore},
    witness::{Ballot, StorageChange},
};
use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};

use super::{
    OldCluster,
    damage::damaged,
    new_life::{Bootstrap, run_new_cluster},
    saving::Backup,
};
use crate::{
    disk::{Loss, SimDisk},
    oracle::{Disks, Observation},
    world::SimEntropy,
};

/// A restore changes its disk about this often.
const CHANGES: u64 = 40;
const FAILURES_MAX: u32 = 3;

/// Restores one of the backups, sometimes with the entries after it, and runs the new cluster.
pub(super) async fn restore_one(old: &OldCluster<'_>, backups: &[Rc<Backup>], rng: &mut SmallRng) {
    let oracle = &old.world.machines.oracle;
    let Some(backup) = backups.choose(rng) else { return };
    let machine = old.world.new_machine();
    let endpoint = machine.setup().endpoint;
    let wanted = Restore {
        key: endpoint.key,
        address: Arc::clone(&endpoint.address),
        is_held: true,
        now: machine.clock.wall(),
        repository: None,
    };
    let entropy = SimEntropy::new(rng.random());
    let job = RestoreJob { disk: Arc::clone(&machine.disk), wanted, entropy };

    if let Err(found) = job.check_refuses_damaged_copy(backup, rng) {
        return oracle.violated("a damaged backup changes nothing on the disk", found);
    }
    let later = if rng.random_bool(0.5) { PointInTime::choose(old, backup, rng) } else { None };
    let restored = match job.retry_until_done(backup, later.as_ref(), rng) {
        Ok(restored) => restored,
        Err(error) => {
            let found = format!("the backup of index {}: {error:?}", backup.index);
            return oracle.violated("an intact backup can be restored", found);
        }
    };

    let last = later.as_ref().map_or(backup.index, |later| later.last);
    let last_state = oracle.state_at(last).expect("a backup has only committed entries");
    if restored.time.is_some_and(|time| time != last_state.log_time()) {
        let found = format!("{:?}, and not that of index {last}, {:?}", restored.time, last_state.log_time());
        return oracle.violated("a restore ends at the wanted time", found);
    }
    sometimes!("a backup is restored with the entries after it", last > backup.index);

    let Restore { key, address, is_held, now, .. } = job.wanted;
    let new = NewCluster {
        cluster: restored.cluster,
        node: restored.node,
        key,
        address,
        is_held,
        repository: None,
    };
    let bootstrap = Bootstrap { new, now, last };
    let term = bootstrap.term(old);
    let node = restored.node.0;
    run_new_cluster(old, bootstrap, machine, rng, |oracle| {
        // No node has reported this vote, because a restore writes it.
        let vote = StorageChange::VoteWritten(Ballot { term, candidate: node, committed: false });
        oracle.observe(&Observation::Stepped { node, step: &vote, disks: &Disks::new() });
    })
    .await;
}

/// A moment after a backup.
struct PointInTime {
    until: Timestamp,
    /// The saved entries after the backup.
    entries: Vec<LoggedEntry>,
    /// The last one of them before that moment.
    last: u64,
}

impl PointInTime {
    /// Chooses the log time of a random entry that was saved after the backup. In half of the cases it first cuts off
    /// the end of their file, as a crash may. Returns `None` if no entry is left.
    fn choose(old: &OldCluster<'_>, backup: &Backup, rng: &mut SmallRng) -> Option<Self> {
        let oracle = &old.world.machines.oracle;
        let log = backup.log();
        let kept_bytes = if rng.random_bool(0.5) { log.len() } else { rng.random_range(0..=log.len()) };
        let read = EntryReader::open(&log[..kept_bytes]).and_then(|reader| match reader {
            Some(reader) => reader.collect(),
            None => Ok(Vec::new()),
        });
        let entries: Vec<LoggedEntry> = match read {
            Ok(entries) => entries,
            Err(error) => {
                oracle.violated(
                    "saved entries can be read",
                    format!("{kept_bytes} of {} bytes: {error}", log.len()),
                );
                return None;
            }
        };

        let time_of = |entry: &LoggedEntry| oracle.state_at(entry.index).map(|state| state.log_time());
        let until = time_of(entries.choose(rng)?)?;
        let last = entries.iter().take_while(|entry| time_of(entry) <= Some(until)).last()?.index;
        Some(Self { until, entries, last })
    }
}

/// The new cluster on the disk.
struct RestoreOutcome {
    cluster: ClusterId,
    node: NodeId,
    /// `None` if the disk failed at the end, so that the restore did not return it.
    time: Option<Timestamp>,
}

/// The restore of a backup on one disk.
struct RestoreJob {
    disk: Arc<SimDisk>,
    wanted: Restore,
    entropy: SimEntropy,
}

impl RestoreJob {
    fn attempt(&self, file: &[u8], later: Option<&PointInTime>) -> Result<RestoredCluster, RestoreError> {
        let disk = self.disk.handle();
        let file = Cursor::new(file);
        let wanted = self.wanted.clone();
        let Some(PointInTime { until, entries, .. }) = later else {
            return restore(&disk, file, wanted, None, &self.entropy);
        };
        let mut entries = entries.iter().cloned().map(io::Result::Ok);
        let later = LaterEntries { until: *until, entries: &mut entries };
        restore(&disk, file, wanted, Some(later), &self.entropy)
    }

    /// Checks that a restore refuses a damaged copy, and changes nothing. The error describes the result.
    fn check_refuses_damaged_copy(&self, backup: &Backup, rng: &mut SmallRng) -> Result<(), String> {
        let before = self.disk.usage();
        let (damage, copy) = damaged(&backup.file, rng);
        let result = self.attempt(&copy, None);
        let after = self.disk.usage();
        match result {
            Err(RestoreError::Backup(_)) if after == before => Ok(()),
            _ => Err(format!("{damage}: {result:?}, and the disk went from {before:?} to {after:?}")),
        }
    }

    /// Restores until it is done. The disk fails now and then, and the machine loses its power each time.
    fn retry_until_done(
        &self,
        backup: &Backup,
        later: Option<&PointInTime>,
        rng: &mut SmallRng,
    ) -> Result<RestoreOutcome, RestoreError> {
        let mut failures_left = rng.random_range(0..=FAILURES_MAX);
        let mut has_failed = false;
        loop {
            let fails_after = if failures_left > 0 { Some(rng.random_range(0..CHANGES)) } else { None };
            self.disk.fail_after(fails_after);
            let result = self.attempt(&backup.file, later);
            self.disk.heal();
            self.disk.crash(Loss::Power);
            match result {
                Ok(RestoredCluster { cluster, node, time, .. }) => {
                    return Ok(RestoreOutcome { cluster, node, time: Some(time) });
                }
                Err(RestoreError::Disk { .. }) if failures_left > 0 => {
                    sometimes!("a restore is cut short, and begins anew");
                    failures_left -= 1;
                    has_failed = true;
                }
                Err(RestoreError::NotEmpty) if has_failed => {
                    sometimes!("a new cluster was complete when its disk failed");
                    // The failed attempt had completed the cluster, so its ids are read from the disk.
                    let identity = identity_of(&*self.disk.handle());
                    let identity = identity.ok().flatten().ok_or(RestoreError::NotEmpty)?;
                    let cluster = identity.cluster.ok_or(RestoreError::NotEmpty)?;
                    return Ok(RestoreOutcome { cluster, node: identity.node, time: None });
                }
                Err(error) => return Err(error),
            }
        }
    }
}
