//! The ends of jobs, and what they change in the catalog.

use std::sync::Arc;

use capstan_types::cluster::{BackupFailure, BackupJobKind, BackupSubject};

use super::JobOutcome;
use crate::{
    backups::{
        BackupRefusal, BackupsEvent, Repository, RepositoryAccess, SubjectStatus,
        catalog::{BACKUPS_MAX, BackupRecord, CheckResult, Part, SnapshotId},
        job::{RepositoryJob, RestoreStage},
        restore, retention, subjects,
    },
    machine::{command::NewCluster, event::Event, rejection::Rejection, state::State},
    processes::compose::of_caller,
    secrets::SecretsEvent,
    time::Timestamp,
};

/// Ends a job: drops its staged data, and records the outcome in the status of its subject, in the catalog or in the
/// repository. A restore that fails while it stops services stays open until they run again.
pub(super) fn end(state: &State, job: &RepositoryJob, outcome: &JobOutcome) -> Vec<Event> {
    let now = state.log_time();
    let mut job = job.clone();
    let failure = match outcome {
        JobOutcome::Failed(failure) | JobOutcome::Damaged(failure) => Some(failure.clone()),
        JobOutcome::Succeeded | JobOutcome::Saved { .. } => None,
    };
    let is_first_failure = failure.is_some() && job.failure.is_none();
    if is_first_failure && job.stage() == Some(RestoreStage::Stopping) {
        return undo_stop(state, job, failure);
    }

    let mut events = restore::discard(state, job.number);
    let mut status = state.backups.status(&job.subject).cloned();
    let dated_failure = failure.clone().map(|failure| (now, failure));
    let is_committed = job.stage() == Some(RestoreStage::Committed);
    match (job.kind, outcome, &mut status) {
        (_, JobOutcome::Saved { record, parts }, status) => {
            job.backup = Some(record.id);
            events.extend(save(state, record, parts, status.get_or_insert_default()));
        }
        (BackupJobKind::Backup, JobOutcome::Failed(_) | JobOutcome::Damaged(_), Some(status)) => {
            status.failure = dated_failure;
            status.failures += 1;
        }
        (BackupJobKind::Check, _, Some(status)) => {
            if dated_failure.is_none() {
                status.checked_at = Some(now);
            }
            status.check_failure = dated_failure;
        }
        // The data was replaced, and may not fit the current release. That blocks backups while this release runs.
        (BackupJobKind::Restore, _, status) if failure.is_some() && is_committed => {
            let status =
                status.get_or_insert_with(|| SubjectStatus { since: now, ..SubjectStatus::default() });
            status.unfit_release = subjects::release_of(state, &job.subject);
        }
        (BackupJobKind::Scan | BackupJobKind::Prune, ..) => {
            events.extend(maintenance_event(state, job.kind, dated_failure));
        }
        _ => {}
    }
    if status.as_ref() != state.backups.status(&job.subject) {
        events.push(Event::Backups(BackupsEvent::Status {
            subject: job.subject.clone(),
            new_value: status.map(Arc::new),
        }));
    }

    events.extend(check_result_event(state, &job, outcome));
    job.failure = job.failure.or(failure);
    events.push(end_event(job));
    events
}

/// Handles a restore that has failed after it began to stop services. It discards the staged data and records the
/// failure, but leaves the job open, so that its next attempt starts the services again.
fn undo_stop(state: &State, mut job: RepositoryJob, failure: Option<BackupFailure>) -> Vec<Event> {
    sometimes!("a restore fails after it has stopped services");
    mutant!(
        "failed-restore-leaves-services-stopped",
        return vec![end_event(RepositoryJob { failure, ..job })]
    );
    let mut events = restore::discard(state, job.number);
    job.failure = failure;
    job.attempt = None;
    events.push(job.into_event());
    events
}

fn end_event(job: RepositoryJob) -> Event {
    RepositoryJob { attempt: None, progress: None, has_ended: true, ..job }.into_event()
}

/// Adds a new backup to the catalog, makes it the last one in `status`, and applies the retention rules to its subject.
fn save(state: &State, record: &BackupRecord, parts: &[Part], status: &mut SubjectStatus) -> Vec<Event> {
    status.last = Some(record.id);
    status.parts = parts.to_vec();
    status.failure = None;
    status.failures = 0;
    let earlier = state.backups.catalog_of(&record.subject).filter(|other| other.id != record.id);
    let backups = Vec::from_iter(earlier.chain([record]));
    let mut events = expire(state, &backups, record.at);
    events.push(record_event(record.clone()));
    events
}

/// Marks the backups as expired that the retention rules no longer keep. One that an open job reads expires later.
fn expire(state: &State, backups: &[&BackupRecord], until: Timestamp) -> Vec<Event> {
    let expired = state.cluster.iter().flat_map(|cluster| retention::expired(backups, cluster.id, until));
    let unread = expired.filter(|id| state.backups.open_jobs().all(|job| job.backup != Some(*id)));
    let records = unread.filter_map(|id| state.backups.record(id));
    records.map(|record| record_event(BackupRecord { is_expired: true, ..record.clone() })).collect()
}

/// Notes what a check or a restore has learnt about its backup.
fn check_result_event(state: &State, job: &RepositoryJob, outcome: &JobOutcome) -> Option<Event> {
    let damage = match (job.kind, outcome) {
        (_, JobOutcome::Damaged(failure)) => Some(failure.message.as_str().into()),
        (BackupJobKind::Check, JobOutcome::Succeeded) => None,
        _ => return None,
    };
    let record = state.backups.record(job.backup?)?;
    Some(record_event(BackupRecord {
        check: Some(CheckResult { at: state.log_time(), damage }),
        ..record.clone()
    }))
}

/// Records the end of a scan or a prune in the repository. The success of either marks it as scanned.
fn maintenance_event(
    state: &State,
    kind: BackupJobKind,
    failure: Option<(Timestamp, BackupFailure)>,
) -> Option<Event> {
    let mut repository = state.backups.repository()?.clone();
    repository.is_scanned |= failure.is_none();
    if failure.is_none() && kind == BackupJobKind::Prune {
        repository.pruned_at = Some(state.log_time());
    }
    repository.failure = failure;
    Some(Event::Backups(BackupsEvent::Repository(Arc::new(repository))))
}

pub(super) fn record_event(record: BackupRecord) -> Event {
    Event::Backups(BackupsEvent::Record { id: record.id, new_value: Some(Arc::new(record)) })
}

/// Updates the catalog after a scan of the repository: adds the `found` backups that it lacks, and removes the
/// `missing` ones.
pub(super) fn scanned(
    state: &State,
    found: &[BackupRecord],
    missing: &[SnapshotId],
) -> Result<Vec<Event>, Rejection> {
    if state.backups.record_count() + found.len() > BACKUPS_MAX && !found.is_empty() {
        return Err(Rejection::too_many("backups in one repository", BACKUPS_MAX));
    }
    let new = found.iter().filter(|record| state.backups.record(record.id).is_none());
    let gone = missing.iter().map(|id| Event::Backups(BackupsEvent::Record { id: *id, new_value: None }));
    Ok(new.cloned().map(record_event).chain(gone).collect())
}

/// Cleans up after subjects and volumes that no longer exist: applies the retention rules to their backups, and drops
/// their statuses and policies.
pub(super) fn tidy(state: &State) -> Vec<Event> {
    let backups = &state.backups;
    let active = subjects::all(state);
    let is_vanished = |subject: &&BackupSubject| !active.contains_key(*subject);
    let mut events = Vec::new();
    for subject in backups.recorded_subjects().filter(is_vanished) {
        events.extend(expire(state, &Vec::from_iter(backups.catalog_of(subject)), state.log_time()));
    }
    // Drop the status of a vanished subject, so that it begins a new lineage if it returns.
    for subject in backups.statuses().map(|(subject, _)| subject).filter(is_vanished) {
        events.push(Event::Backups(BackupsEvent::Status { subject: subject.clone(), new_value: None }));
    }
    // Keep the policies of missing volumes while a release runs: it sets a policy just before it creates the volume.
    let has_locked_stack = state.compose.iter().any(|(_, stack)| stack.holder().is_some());
    if has_locked_stack {
        return events;
    }
    for volume in backups.policies().keys().filter(|name| state.volumes.get(name.as_str()).is_none()) {
        events.push(Event::Backups(BackupsEvent::Policy { volume: volume.clone(), new_value: None }));
    }
    events
}

/// Ends a job as failed, because the caller `by` has cancelled it. Does nothing if the job has ended or failed already.
pub(super) fn cancel(state: &State, number: u64, by: &str) -> Result<Vec<Event>, Rejection> {
    let job = state.backups.job(number).ok_or(BackupRefusal::NoSuchJob(number))?;
    if job.has_ended || job.failure.is_some() {
        return Ok(Vec::new());
    }
    if job.stage() == Some(RestoreStage::Committed) {
        return Err(
            BackupRefusal::invalid("the restore has replaced the data already, so it continues").into()
        );
    }
    let effect = if job.restore.is_some() { ", before it has replaced any data" } else { "" };
    let message = format!("it was cancelled{}{effect}", of_caller(by));
    Ok(end(state, job, &JobOutcome::Failed(BackupFailure::new(message, "capstan backup ls"))))
}

/// Ends a job without a trace in the status of its subject.
pub(super) fn abandon(job: &RepositoryJob, reason: &str) -> Event {
    end_event(RepositoryJob { failure: Some(BackupFailure::new(reason, "capstan backup ls")), ..job.clone() })
}

pub(super) fn abandon_all(state: &State, reason: &str) -> Vec<Event> {
    state.backups.open_jobs().map(|job| abandon(job, reason)).collect()
}

/// Abandons all jobs and forgets all statuses after a restore or a recovery of the cluster. The new cluster scans the
/// repository again, which may have later backups. Its own backups share no part with those of the old one.
///
/// A cluster that was restored from a repository continues with that address and those credentials. The stored ones
/// may be lost, or lead to the repository of the old cluster, if this one is a trial with a copy.
pub(crate) fn begin_anew(state: &State, _: Timestamp, new: &NewCluster) -> Vec<Event> {
    let Some(repository) = state.backups.repository() else { return Vec::new() };
    let mut events = abandon_all(state, "the cluster was restored or recovered during this job");

    let enabled_at = repository.enabled_at.map(|_| state.log_time());
    let mut repository =
        Repository { is_scanned: false, failure: None, pruned_at: None, enabled_at, ..repository.clone() };
    if let Some(access) = &new.repository {
        repository.address = Arc::clone(&access.address);
        let name = RepositoryAccess::secret_name();
        events.push(Event::Secrets(SecretsEvent::Put { name, secret: Arc::clone(&access.secret) }));
    }

    let mut changes = vec![BackupsEvent::Repository(Arc::new(repository))];
    changes.extend(
        state
            .backups
            .statuses()
            .map(|(subject, _)| BackupsEvent::Status { subject: subject.clone(), new_value: None }),
    );
    events.extend(changes.into_iter().map(Event::Backups));
    events
}
