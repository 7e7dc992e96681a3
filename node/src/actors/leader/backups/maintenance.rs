//! The jobs that check a backup, read the list of backups, and delete the expired ones.

use std::collections::BTreeSet;

use capstan_backup::index::{Listing, TAG};
use capstan_model::{
    backups::{
        catalog::{BackupRecord, SnapshotId},
        command::AttemptReport,
    },
    machine::state::State,
};
use capstan_types::{cluster::BackupJobKind, words};

use super::{
    attempt::Attempt,
    failure::JobError,
    parts::{self, PartReader},
};

/// So many changes of the catalog fit into one command.
const CHANGES_PER_COMMAND: usize = 500;

/// Runs a maintenance job: checks the backup that the job names, or else prunes or scans the repository.
pub(super) async fn run(attempt: &Attempt) -> Result<(), JobError> {
    match attempt.job.backup {
        Some(backup) => check(attempt, backup).await,
        None if attempt.job.kind == BackupJobKind::Prune => prune(attempt).await,
        None => scan(attempt, &attempt.confirmed_state().await?).await.map(drop),
    }
}

async fn check(attempt: &Attempt, backup: SnapshotId) -> Result<(), JobError> {
    for part in &parts::read_index(attempt, backup).await?.parts {
        let mut reader = PartReader::new(attempt, part);
        let work = format!("read {} of backup {}", part.kind.described(&part.name), backup.short());
        reader.drain().await.map_err(|error| error.during(&work))?;
        reader.log("checked");
    }
    Ok(())
}

/// Makes the catalog list what the repository has. `before` is from before the listing, so no new backup seems missing.
async fn scan(attempt: &Attempt, before: &State) -> Result<Listing, JobError> {
    let id = attempt.repository.id().await?;
    if before.backups.repository().is_some_and(|known| *known.id != *id) {
        return Err(JobError::failed(
            "there is another repository at its address",
            "capstan backup enable REPOSITORY",
        ));
    }
    let snapshots = attempt.repository.list(TAG).await?;
    let listing = Listing::new(snapshots.into_iter().map(|snapshot| (snapshot.id, snapshot.tags)));
    let mut new_records = listing.backups();
    let listed = BTreeSet::from_iter(new_records.iter().map(|record| record.id));
    new_records.retain(|record| before.backups.record(record.id).is_none());
    let is_missing = |record: &&BackupRecord| !record.is_expired && !listed.contains(&record.id);
    let missing = Vec::from_iter(before.backups.records().filter(is_missing).map(|record| record.id));

    for chunk in new_records.chunks(CHANGES_PER_COMMAND) {
        attempt.report(AttemptReport::Scanned { found: chunk.to_vec(), missing: Vec::new() }).await?;
    }
    drop_records(attempt, &missing).await?;
    attempt.journal.status(format!("the repository has {}", words::count(listed.len() as u64, "backup")));
    if !missing.is_empty() {
        attempt
            .journal
            .warn(format!("it no longer has {}", words::count(missing.len() as u64, "other backup")));
    }
    Ok(listing)
}

async fn drop_records(attempt: &Attempt, ids: &[SnapshotId]) -> Result<(), JobError> {
    for missing in ids.chunks(CHANGES_PER_COMMAND) {
        attempt.report(AttemptReport::Scanned { found: Vec::new(), missing: missing.to_vec() }).await?;
    }
    Ok(())
}

/// Deletes the expired backups and the unused parts from the repository, and their records from the catalog.
async fn prune(attempt: &Attempt) -> Result<(), JobError> {
    attempt.report(AttemptReport::Tidy).await?;
    let state = attempt.confirmed_state().await?;
    // Parts of this job and later ones are not garbage: a new leader may be saving them during the prune.
    let first_open_job = state.backups.open_jobs().next().map_or(0, |job| job.number);
    let expired = BTreeSet::from_iter(
        state.backups.records().filter(|record| record.is_expired).map(|record| record.id),
    );
    let garbage = scan(attempt, &state).await?.garbage(&expired, attempt.cluster, first_open_job);
    attempt.repository.unlock().await?;
    attempt.repository.forget(garbage).await?;
    drop_records(attempt, &Vec::from_iter(expired.iter().copied())).await?;
    // This fails if the attempt has lost its claim.
    attempt.confirmed_state().await?;
    attempt.repository.prune().await?;
    attempt.journal.status(format!("deleted {}", words::count(expired.len() as u64, "backup")));
    Ok(())
}
