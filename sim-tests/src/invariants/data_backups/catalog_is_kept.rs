//! The repository has all parts of each listed backup. A backup expires by itself only if this cluster has made it, and
//! a later one with the same data stays. For two days, each hour keeps a backup.

use std::time::Duration;

use capstan_invariants::{Committed, verdicts::judged};
use capstan_model::{
    backups::{HOURS_KEPT, catalog::BackupRecord, command::BackupsCommand},
    machine::{command::Command, state::State},
    sometimes,
};
use capstan_testing::backups::MemoryRepositories;

use super::index_of;
use crate::{invariants::Invariant, oracle::Observation};

const HOUR: Duration = Duration::from_secs(3_600);

pub(super) struct CatalogIsKept(pub(super) MemoryRepositories);

impl Invariant for CatalogIsKept {
    fn name(&self) -> &'static str {
        "a listed backup is complete, and expires only by the rules"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let Committed { before, after, .. } = committed;
        if after.backups.is_unchanged(&before.backups) || before.backups.records().eq(after.backups.records())
        {
            return Ok(());
        }
        judged();
        let is_listed =
            |record: &BackupRecord| after.backups.record(record.id).is_some_and(|listed| !listed.is_expired);
        for record in before.backups.records().filter(|record| !record.is_expired && !is_listed(record)) {
            if !is_deleted(committed, record) {
                sometimes!("a backup expires");
                check_expiry(after, record)
                    .map_err(|fault| format!("backup {} expires, but {fault}", record.id.short()))?;
            }
        }
        self.check_parts(after)
    }
}

impl CatalogIsKept {
    /// Fails unless the repository has the index and all parts of each backup that has not expired.
    fn check_parts(&self, state: &State) -> Result<(), String> {
        let snapshots = self.0.snapshots();
        for record in state.backups.records().filter(|record| !record.is_expired) {
            let index = index_of(record.id, snapshots.get(&record.id).map(|snapshot| &snapshot.content[..]))?;
            if let Some(part) = index.parts.iter().find(|part| !snapshots.contains_key(&part.snapshot_id())) {
                return Err(format!("the repository lacks {} of backup {}", part.name, record.id.short()));
            }
        }
        Ok(())
    }
}

fn is_deleted(committed: &Committed, record: &BackupRecord) -> bool {
    let deletion = Command::Backups(Box::new(BackupsCommand::Delete { backup: record.id }));
    committed.commands.iter().any(|(command, _)| *command == deletion)
}

/// Returns the reason why a backup must not expire, if there is one. `state` is the state after the expiry.
fn check_expiry(state: &State, record: &BackupRecord) -> Result<(), &'static str> {
    let kept =
        Vec::from_iter(state.backups.catalog_of(&record.subject).filter(|it| it.cluster == record.cluster));
    let hour_of = |backup: &BackupRecord| backup.at.as_secs() / HOUR.as_secs();
    let has_successor =
        kept.iter().any(|it| it.lineage == record.lineage && it.at >= record.at && it.damage().is_none());
    let is_young = state.log_time().since(record.at) < HOUR * HOURS_KEPT;
    if state.cluster.is_none_or(|cluster| cluster.id != record.cluster) {
        Err("another cluster has made it")
    } else if !has_successor {
        Err("it is the last one with its data")
    } else if is_young && kept.iter().all(|it| hour_of(it) != hour_of(record)) {
        Err("its hour has no other one")
    } else {
        Ok(())
    }
}
