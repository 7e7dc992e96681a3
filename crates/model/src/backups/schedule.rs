//! Finds the jobs that are due.

use std::time::Duration;

use capstan_types::cluster::{BackupFailure, BackupJobKind, BackupSubject};

use super::{
    Repository, SubjectStatus,
    catalog::{Part, PartKind},
    health,
    job::RUNNING_JOBS_MAX,
    method::Method,
    subjects,
};
use crate::{machine::state::State, processes::volumes::VolumeName, time::Timestamp};

pub const CHECK_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);
pub const PRUNE_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// The wait after the first failure. It doubles with each further one, up to a quarter of an hour.
const RETRY_FIRST: Duration = Duration::from_secs(15);
const RETRY_DOUBLINGS_MAX: u32 = 6;
/// The wait after a failed check or prune. restic ignores the lock of a dead machine after half an hour.
const SLOW_RETRY: Duration = Duration::from_secs(35 * 60);
/// A stack and the state get a new backup soon after a release, so that a restore brings back the services that ran last.
const EARLY_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the jobs to start now, the most overdue first. Until the repository is scanned, only a scan is due.
pub fn due(state: &State, now: Timestamp) -> Vec<(BackupJobKind, BackupSubject)> {
    let backups = &state.backups;
    let Some(repository) = backups.repository() else { return Vec::new() };
    let has_job = |kind, subject: &BackupSubject| {
        backups.open_jobs().any(|job| job.kind == kind && job.subject == *subject)
    };
    if !repository.is_scanned {
        let is_due = is_retry_wait_over(&repository.failure, RETRY_FIRST, now)
            && !has_job(BackupJobKind::Scan, &BackupSubject::Cluster);
        return Vec::from_iter(is_due.then_some((BackupJobKind::Scan, BackupSubject::Cluster)));
    }
    if backups.enabled().is_none() || state.is_held() {
        return Vec::new();
    }

    let mut due = Vec::new();
    for (subject, volumes) in subjects::all(state) {
        if is_temporarily_without_services(state, &subject, now) {
            continue;
        }
        if let Some(at) = next_backup_at(state, &subject, &volumes) {
            due.push((at, BackupJobKind::Backup, subject.clone()));
        }
        if let Some(at) = next_check_at(state, &subject) {
            due.push((at, BackupJobKind::Check, subject));
        }
    }
    due.extend(next_prune_at(repository).map(|at| (at, BackupJobKind::Prune, BackupSubject::Cluster)));
    due.retain(|(at, kind, subject)| *at <= now && !has_job(*kind, subject));
    due.sort_by_key(|(at, ..)| *at);

    // Restores and blocked jobs, such as one that waits for the lock of its stack, do not count against the limit.
    let active = backups
        .open_jobs()
        .filter(|job| job.kind != BackupJobKind::Restore && job.obstacle(state, now).is_none());
    let waits_for_prune = backups.open_jobs().any(|job| job.has_precedence(now));
    let free_slots = if waits_for_prune { 0 } else { RUNNING_JOBS_MAX.saturating_sub(active.count()) };
    due.into_iter().take(free_slots).map(|(_, kind, subject)| (kind, subject)).collect()
}

/// Whether it is a volume of a stack that has no services only because a restore, a release or `down` has not ended.
fn is_temporarily_without_services(state: &State, subject: &BackupSubject, now: Timestamp) -> bool {
    let BackupSubject::Volume(volume) = subject else { return false };
    state.compose.iter().any(|(name, stack)| {
        let is_being_restored = || {
            state.backups.open_jobs().any(|job| job.restore.is_some() && job.subject.stack() == Some(name))
        };
        let has_volume = stack.record().is_some_and(|record| record.volumes.contains_key(volume));
        let is_locked = stack.holder().is_some_and(|holder| holder.is_alive(now));
        has_volume && (is_locked || is_being_restored())
    })
}

fn is_retry_wait_over(failure: &Option<(Timestamp, BackupFailure)>, wait: Duration, now: Timestamp) -> bool {
    failure.as_ref().is_none_or(|(at, _)| at.after(wait) <= now)
}

/// When the next backup of a subject is due; `None` while something prevents it.
fn next_backup_at(state: &State, subject: &BackupSubject, volumes: &[VolumeName]) -> Option<Timestamp> {
    if health::reason_to_skip_backup(state, subject, volumes).is_some() {
        return None;
    }
    let interval = subjects::shortest_interval(state, volumes);
    // Retry a failed backup with exponential back-off.
    if let Some(SubjectStatus { failure: Some((at, _)), failures, .. }) = state.backups.status(subject) {
        let wait = RETRY_FIRST * (1 << failures.saturating_sub(1).min(RETRY_DOUBLINGS_MAX));
        return Some(at.after(wait.min(interval)));
    }

    // The first backup is due at once. Later ones come early after a release, or if a volume has no backup yet.
    let Some(last) = state.backups.last_own(subject) else { return Some(Timestamp::ZERO) };
    let has_new_release = match subject {
        BackupSubject::Cluster => has_release_since(state, last.at),
        _ => last.release != subjects::release_of(state, subject),
    };
    let last_parts = state.backups.status(subject).map_or(&[][..], |status| &status.parts);
    let is_not_backed_up = |name: &VolumeName| {
        let has_content =
            state.volumes.get(name.as_str()).is_some_and(|volume| subjects::has_content(state, name, volume));
        has_content && last_parts.iter().all(|part| *part.name != *name.as_str())
    };
    let is_early = has_new_release || volumes.iter().any(is_not_backed_up);
    Some(last.at.after(if is_early { interval.min(EARLY_INTERVAL) } else { interval }))
}

/// Whether a release of any stack began after `time`, or shortly before.
fn has_release_since(state: &State, time: Timestamp) -> bool {
    let mut newest = state.compose.iter().filter_map(|(_, stack)| stack.entries().last()?.at);
    // A release that began shortly before `time` may still have been running at `time`.
    let began_after = time.before(EARLY_INTERVAL);
    newest.any(|at| at.unix_nanos() > i128::from(began_after.0))
}

/// Returns when the next check of a subject's backups is due. The first backup is checked at once. Returns `None` if
/// there is no backup, or if the last check has failed and the newest backup is damaged.
fn next_check_at(state: &State, subject: &BackupSubject) -> Option<Timestamp> {
    let last = state.backups.last_own(subject)?;
    let status = state.backups.status(subject)?;
    match (&status.check_failure, status.checked_at) {
        (Some(_), _) if last.damage().is_some() => None,
        (Some((failed_at, _)), _) => Some(failed_at.after(SLOW_RETRY)),
        (None, Some(checked_at)) => Some(checked_at.after(CHECK_INTERVAL)),
        (None, None) => Some(last.at),
    }
}

fn next_prune_at(repository: &Repository) -> Option<Timestamp> {
    Some(match &repository.failure {
        Some((at, _)) => at.after(SLOW_RETRY),
        None => repository.pruned_at.or(repository.enabled_at)?.after(PRUNE_INTERVAL),
    })
}

/// Returns the parts of the last backup that the next scheduled one can reuse for a [group](super::method::groups) of
/// volumes, or `None` if any of them must be read again. Only a volume with a longer interval than the shortest among
/// the subject's `volumes` can skip a backup.
pub fn reusable_group(
    state: &State,
    subject: &BackupSubject,
    volumes: &[VolumeName],
    group: &[(VolumeName, Method)],
) -> Option<Vec<Part>> {
    let last = state.backups.last_own(subject).filter(|last| last.damage().is_none())?;
    let parts = &state.backups.status(subject)?.parts;
    let has_same_release = last.release == subjects::release_of(state, subject);
    let shortest_interval = subjects::shortest_interval(state, volumes);
    let halfway_to_next_backup = state.log_time().after(shortest_interval / 2);

    let reusable = |(name, method): &(VolumeName, Method)| {
        let part = parts.iter().find(|part| part.kind == PartKind::Volume && *part.name == *name.as_str())?;
        let is_same_volume = part.source.as_ref()?.revision == state.volumes.get(name.as_str())?.revision;
        // A migration may have changed a database, so its data must not return with a later release.
        let fits_release = has_same_release || *method == Method::Live;
        let interval = subjects::interval_of(state, name);
        let is_fresh = interval > shortest_interval && halfway_to_next_backup < part.taken_at.after(interval);
        (is_same_volume && fits_release && is_fresh).then(|| part.clone())
    };
    group.iter().map(reusable).collect()
}

/// Finds an image in the last backup of any subject whose check has not failed, so that a new backup can share that
/// part.
pub fn reusable_image<'a>(state: &'a State, image: &str) -> Option<&'a Part> {
    let has_undamaged_backup = |subject: &BackupSubject, status: &SubjectStatus| {
        status.check_failure.is_none() && state.backups.last_own(subject).is_some()
    };
    let undamaged =
        state.backups.statuses().filter(|(subject, status)| has_undamaged_backup(subject, status));
    undamaged
        .flat_map(|(_, status)| &status.parts)
        .find(|part| part.kind == PartKind::Image && *part.name == *image)
}
