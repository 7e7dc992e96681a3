//! The commands that set the repository and the policies of volumes, and that delete a backup.

use std::sync::Arc;

use capstan_types::cluster::{BackupJobKind, BackupPolicy};

use super::{Enable, outcome};
use crate::{
    backups::{
        BackupRefusal, BackupsEvent, PolicyRow, Repository, RepositoryAccess, SubjectStatus,
        catalog::{BackupRecord, SnapshotId},
        method::check_policy,
        repository::check_interval,
    },
    machine::{event::Event, rejection::Rejection, state::State},
    processes::volumes::{VOLUMES_MAX, VolumeName},
    secrets::{self, Secret, SecretsEvent},
};

/// Enables backups, and stores the settings of the repository and the secret that opens it. A change to another
/// repository abandons all open jobs, and clears the catalog and the statuses.
pub(super) fn enable(state: &State, enable: &Enable) -> Result<Vec<Event>, Rejection> {
    let backups = &state.backups;
    let now = state.log_time();
    check_interval(enable.every_secs)?;
    let name = RepositoryAccess::secret_name();
    secrets::check_sealed(&state.secrets, &name, enable.key, &enable.sealed)?;
    let next_revision = state.secrets.stored(&name).map_or(0, |old| old.revision) + 1;
    if enable.revision != next_revision {
        return Err(Rejection::SecretsChanged);
    }
    let secret =
        Secret { revision: enable.revision, key: enable.key, sealed: enable.sealed.clone(), changed_at: now };
    let mut events = vec![Event::Secrets(SecretsEvent::Put { name, secret: Arc::new(secret) })];

    let mut repository = backups.repository().cloned().unwrap_or_default();
    let mut changes = Vec::new();
    let is_same_repository = repository.id == enable.id;
    if is_same_repository {
        // The user may have fixed the cause, so reset the failure counts. That makes each failed backup due again.
        for (subject, status) in backups.statuses().filter(|(_, status)| status.failure.is_some()) {
            let status = SubjectStatus { failures: 0, ..status.clone() };
            changes
                .push(BackupsEvent::Status { subject: subject.clone(), new_value: Some(Arc::new(status)) });
        }
    } else {
        if let Some(job) = backups.open_jobs().find(|job| job.kind == BackupJobKind::Restore) {
            return Err(BackupRefusal::Busy { number: job.number, kind: job.kind }.into());
        }
        events.extend(outcome::abandon_all(state, "the cluster has got another repository"));
        for record in backups.records() {
            changes.push(BackupsEvent::Record { id: record.id, new_value: None });
        }
        for (subject, _) in backups.statuses() {
            changes.push(BackupsEvent::Status { subject: subject.clone(), new_value: None });
        }
        // The numbers of jobs keep growing, because the old jobs stay listed under theirs.
        repository =
            Repository { id: Arc::clone(&enable.id), last_job: repository.last_job, ..Repository::default() };
    }

    repository.address = Arc::clone(&enable.address);
    repository.enabled_at.get_or_insert(now);
    repository.every_secs = enable.every_secs;
    repository.allows_pauses = enable.allows_pauses;
    repository.failure = None;
    changes.push(BackupsEvent::Repository(Arc::new(repository)));
    events.extend(changes.into_iter().map(Event::Backups));
    Ok(events)
}

pub(super) fn disable(state: &State) -> Result<Vec<Event>, Rejection> {
    let repository = state.backups.repository().ok_or(BackupRefusal::NoRepository)?;
    let disabled = Repository { enabled_at: None, ..repository.clone() };
    let scheduled =
        state.backups.open_jobs().filter(|job| job.by.is_none() && job.kind != BackupJobKind::Scan);
    let mut events = Vec::from_iter(scheduled.map(|job| outcome::abandon(job, "backups were disabled")));
    events.push(Event::Backups(BackupsEvent::Repository(Arc::new(disabled))));
    Ok(events)
}

/// Sets the backup policy of a volume. That also allows pauses again after an overrun.
pub(super) fn set_policy(
    state: &State,
    volume: &VolumeName,
    policy: &BackupPolicy,
) -> Result<Vec<Event>, Rejection> {
    check_policy(policy)?;
    let policies = state.backups.policies();
    if !policies.contains_key(volume) && policies.len() >= VOLUMES_MAX {
        return Err(Rejection::too_many("volumes with a backup method", VOLUMES_MAX));
    }
    let row = PolicyRow { policy: policy.clone(), has_overrun: false };
    let new_value = (row != PolicyRow::default()).then(|| Arc::new(row));
    Ok(vec![Event::Backups(BackupsEvent::Policy { volume: volume.clone(), new_value })])
}

/// Records that the pause of these volumes was too short for the copy, so that later backups do not pause them again.
pub(super) fn note_overrun(state: &State, volumes: &[VolumeName]) -> Vec<Event> {
    let note = |volume: &VolumeName| {
        let policy = state.backups.policy(volume.as_str()).cloned().unwrap_or_default();
        let new_value = Some(Arc::new(PolicyRow { policy, has_overrun: true }));
        Event::Backups(BackupsEvent::Policy { volume: volume.clone(), new_value })
    };
    volumes.iter().filter(|volume| state.volumes.get(volume.as_str()).is_some()).map(note).collect()
}

pub(super) fn delete(state: &State, id: SnapshotId) -> Result<Vec<Event>, Rejection> {
    let reader = state.backups.open_jobs().find(|job| job.backup == Some(id));
    if let Some(job) = reader {
        return Err(BackupRefusal::Busy { number: job.number, kind: job.kind }.into());
    }
    let expired = state.backups.record(id).map(|record| BackupRecord { is_expired: true, ..record.clone() });
    Ok(Vec::from_iter(expired.map(outcome::record_event)))
}
