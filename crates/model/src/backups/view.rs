//! Backups as callers see them.

use std::collections::BTreeSet;

use capstan_types::{
    cluster::{
        BackupEntry, BackupHealth, BackupJob, BackupJobKind, BackupOverview, BackupRepository, BackupSubject,
        BackupSummary,
    },
    spin_cycle::UtcTime,
};

use super::{
    Repository, catalog::BackupRecord, health, job::RepositoryJob, retention::is_last_of_lineage, subjects,
};
use crate::{
    auth::projects::{Object, ObjectKind},
    machine::state::State,
    processes::volumes::VolumeName,
    time::Timestamp,
};

/// The doctor gets so many problems, and so many names of volumes.
const NAMED_MAX: usize = 10;

/// The object whose project a subject belongs to; `None` for the cluster.
pub fn object_of(subject: &BackupSubject) -> Option<Object<'_>> {
    match subject {
        BackupSubject::Stack(name) => Some(ObjectKind::Domain.named(name)),
        BackupSubject::Volume(name) => Some(ObjectKind::Volume.named(name)),
        _ => None,
    }
}

/// Lists the repository, and the subjects and open jobs that the caller may see. A subject that no longer exists is
/// listed while it has backups.
pub fn overview(
    state: &State,
    is_visible: impl Fn(&BackupSubject) -> bool,
    now: Timestamp,
) -> BackupOverview {
    let active = subjects::all(state);
    let all = BTreeSet::from_iter(active.keys().chain(state.backups.recorded_subjects()));
    let mut overview = BackupOverview::default();
    overview.repository = state.backups.repository().map(repository);
    for subject in all.into_iter().filter(|subject| is_visible(subject)) {
        let summary = summary(state, subject, active.get(subject).map(Vec::as_slice), now);
        if summary.active || summary.count > 0 {
            overview.subjects.push(summary);
        }
    }
    let visible_jobs = state.backups.open_jobs().filter(|open_job| is_visible(&open_job.subject));
    overview.jobs = visible_jobs.map(|open_job| job(state, open_job)).collect();
    overview
}

pub fn repository(repository: &Repository) -> BackupRepository {
    let mut shown = BackupRepository::default();
    shown.address = repository.address.to_string();
    shown.enabled = repository.enabled_at.is_some();
    shown.every_seconds = repository.every_secs;
    shown.allow_pauses = repository.allows_pauses;
    shown.scanned = repository.is_scanned;
    shown.pruned_at = repository.pruned_at.map(time);
    shown.failure = repository.failure.clone().map(|(_, failure)| failure);
    shown
}

/// Summarises the backups of one subject. `volumes` is `None` if the subject no longer gets backups.
fn summary(
    state: &State,
    subject: &BackupSubject,
    volumes: Option<&[VolumeName]>,
    now: Timestamp,
) -> BackupSummary {
    let mut summary = BackupSummary::default();
    summary.subject = subject.clone();
    summary.active = volumes.is_some();
    summary.lost_volumes =
        subjects::lost(state, volumes.unwrap_or_default()).map(ToString::to_string).collect();
    summary.count = state.backups.catalog_of(subject).count() as u64;
    summary.newest = state.backups.newest(subject).map(|newest| entry(state, newest));
    summary.checked_at = state.backups.status(subject).and_then(|status| status.checked_at).map(time);
    summary.problem = volumes.and_then(|volumes| health::problem(state, subject, volumes, now));
    summary
}

/// Converts a backup to its wire type. It has the short id if that is unique, and says why the retention rules spare
/// it.
pub fn entry(state: &State, record: &BackupRecord) -> BackupEntry {
    let backups = Vec::from_iter(state.backups.catalog_of(&record.subject));
    let is_newest = backups.last().is_some_and(|last| last.id == record.id);
    let is_from_other_cluster = state.cluster.is_none_or(|cluster| cluster.id != record.cluster);
    let is_ambiguous = state.backups.find(&record.id.short(), &record.subject).is_err();

    let mut entry = BackupEntry::default();
    entry.id = if is_ambiguous { record.id.to_string() } else { record.id.short() };
    entry.subject = record.subject.clone();
    entry.at = Some(time(record.at));
    entry.bytes = record.bytes;
    entry.release = record.release;
    entry.manual = record.is_manual;
    entry.kept_because = if is_from_other_cluster {
        Some(format!("the cluster {} has made it", record.cluster.short()))
    } else if is_last_of_lineage(record, &backups) && !is_newest {
        Some("it is the last before a volume was emptied, moved or replaced".to_owned())
    } else {
        None
    };
    entry.checked_at = record.check.as_ref().map(|check| time(check.at));
    entry.damage = record.damage().map(ToString::to_string);
    entry
}

/// Converts a job to its wire type, with the reason why it waits, and the release that a restore of a stack has
/// submitted.
pub fn job(state: &State, job: &RepositoryJob) -> BackupJob {
    let stack = if job.kind == BackupJobKind::Restore { job.subject.stack() } else { None };
    let release = stack.and_then(|name| state.compose.get(name)?.release_of(&job.ticket()));

    let mut shown = BackupJob::default();
    shown.number = job.number;
    shown.kind = job.kind;
    shown.subject = job.subject.clone();
    shown.by = job.by.as_deref().unwrap_or_default().to_owned();
    shown.at = Some(time(job.at));
    shown.waiting = if job.has_ended { None } else { job.obstacle(state, state.log_time()) };
    shown.progress.clone_from(&job.progress);
    shown.lines.clone_from(&job.lines);
    shown.line_count = job.line_count;
    shown.ended = job.has_ended;
    shown.failure.clone_from(&job.failure);
    shown.backup = job.backup.map(|id| id.short());
    shown.release = release.map(|release| release.entry().number);
    shown
}

/// The problems of backups and the unprotected volumes, for the doctor. It does not set `has_restic`.
pub fn health(state: &State, is_visible: impl Fn(&BackupSubject) -> bool, now: Timestamp) -> BackupHealth {
    let mut summary = BackupHealth::default();
    summary.enabled = state.backups.enabled().is_some();
    for (subject, volumes) in subjects::all(state).iter().filter(|(subject, _)| is_visible(subject)) {
        let repository_problem =
            if *subject == BackupSubject::Cluster { health::of_repository(state) } else { None };
        let problem = repository_problem.or_else(|| health::problem(state, subject, volumes, now));
        if let Some(problem) = problem
            && summary.problems.len() < NAMED_MAX
        {
            summary.problems.insert(subject.clone(), problem);
        }
        if !summary.enabled {
            let with_data = volumes.iter().filter(|name| {
                state
                    .volumes
                    .get(name.as_str())
                    .is_some_and(|volume| subjects::has_content(state, name, volume))
            });
            summary.unprotected.extend(with_data.map(ToString::to_string));
        }
    }
    summary.unprotected_count = summary.unprotected.len() as u64;
    summary.unprotected.truncate(NAMED_MAX);
    summary
}

fn time(at: Timestamp) -> UtcTime {
    UtcTime::from_unix_nanos(at.0)
}
