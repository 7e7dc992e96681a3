//! The problems of backups.

use std::time::Duration;

use capstan_types::{
    cluster::{BackupFailure, BackupSubject},
    words,
};

use super::subjects;
use crate::{machine::state::State, processes::volumes::VolumeName, time::Timestamp};

/// A backup is overdue after so many intervals.
const INTERVALS_MAX: u32 = 2;
/// With a short interval, the queue and the transfer get at least so much time.
const OVERDUE_MIN: Duration = Duration::from_secs(5 * 60);

/// Why a subject must get no backup now. That would become the newest one, and hide those that can bring the data back.
pub fn reason_to_skip_backup(
    state: &State,
    subject: &BackupSubject,
    volumes: &[VolumeName],
) -> Option<BackupFailure> {
    if let Some(lost) = subjects::lost(state, volumes).next() {
        let next_step = match state.backups.newest(subject) {
            Some(_) => subject.restore_command(),
            None => format!("capstan volume move {lost} --node NODE --empty"),
        };
        return Some(BackupFailure::new(format!("the volume {lost} is lost"), next_step));
    }

    // After a failed restore, the data may not fit the running release. Backups wait until another release runs.
    let unfit_release = state.backups.status(subject)?.unfit_release?;
    if subjects::release_of(state, subject) != Some(unfit_release) {
        return None;
    }
    let message = "a restore has replaced its data, and failed before its release";
    Some(BackupFailure::new(message, subject.restore_command()))
}

/// Returns the first problem of a subject that gets backups: they are blocked, the last backup or check has failed, or
/// the next one is overdue. Returns `None` if it has none, or if backups are disabled.
pub(super) fn problem(
    state: &State,
    subject: &BackupSubject,
    volumes: &[VolumeName],
    now: Timestamp,
) -> Option<BackupFailure> {
    let backups = &state.backups;
    let enabled_at = backups.enabled()?.enabled_at?;
    let name = subject.described();
    let age = |at: Timestamp| words::duration(Duration::from_secs(now.since(at).as_secs()));
    let newest = match backups.newest(subject) {
        Some(newest) => format!("the newest is {} old", age(newest.at)),
        None => "it has none".to_owned(),
    };

    if let Some(BackupFailure { message, next, .. }) = reason_to_skip_backup(state, subject, volumes) {
        return Some(BackupFailure::new(
            format!("{name} gets no backups, because {message}; {newest}"),
            next,
        ));
    }
    let status = backups.status(subject)?;
    if let Some((_, failure)) = &status.failure {
        return Some(BackupFailure::new(
            format!("the backup of {name} has failed, and {newest}: {}", failure.message),
            &failure.next,
        ));
    }
    if let Some((_, failure)) = &status.check_failure {
        return Some(BackupFailure::new(
            format!("the check of a backup of {name} has failed: {}", failure.message),
            &failure.next,
        ));
    }

    let waiting_since = backups.last_own(subject).map_or(status.since, |last| last.at).max(enabled_at);
    let age_max = (subjects::shortest_interval(state, volumes) * INTERVALS_MAX).max(OVERDUE_MIN);
    // No backup may run while the cluster is held, so none is overdue.
    if now.since(waiting_since) <= age_max || state.is_held() {
        return None;
    }
    let job = backups.open_jobs().find(|job| job.subject == *subject);
    let reason = match job.and_then(|job| job.obstacle(state, now)) {
        Some(obstacle) => format!("it waits, because {obstacle}"),
        None if job.is_some() => "the next one is still running".to_owned(),
        None => "other jobs come first".to_owned(),
    };
    Some(BackupFailure::new(
        format!("the backup of {name} is overdue, and {newest}: {reason}"),
        "capstan backup ls",
    ))
}

/// The problem of the repository itself.
pub(super) fn of_repository(state: &State) -> Option<BackupFailure> {
    let repository = state.backups.enabled()?;
    let (_, failure) = repository.failure.as_ref()?;
    let work = if repository.is_scanned { "prune" } else { "read" };
    Some(BackupFailure::new(
        format!("cannot {work} the repository of backups: {}", failure.message),
        &failure.next,
    ))
}
