//! Plans a restore, and takes it through its stages.
//!
//! Each volume is *staged*: its cell unpacks the data beside it, and keeps that. One command then commits all volumes,
//! once nothing uses them. Until then a failure changes nothing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_types::{
    cluster::{BackupJobKind, BackupSubject, RestorePlan, RestoreRequest},
    spin_cycle::UtcTime,
    words,
};

use super::{
    BackupRefusal,
    catalog::BackupRecord,
    job::{RepositoryJob, RestoreStage},
    retention::is_last_of_lineage,
    subjects, view,
};
use crate::{
    auth::{Caller, Operation, authorise, projects::authorise_on},
    ids::NodeId,
    machine::{event::Event, rejection::Rejection, state::State},
    processes::{
        compose::service_of,
        lrp::{desired::DesiredRecord, guid::ProcessGuid},
        volumes::{
            VolumeEvent, VolumeName,
            transfer::{self, TransferPhase},
        },
    },
    requests::steps::is_project_name,
    time::Timestamp,
};

/// For so long after a volume was emptied or replaced, a restore of the newest backup names the last one before that.
const BOUNDARY_WARNING: Duration = Duration::from_secs(14 * 24 * 3_600);
/// The same for the last backup before a release.
const RELEASE_WARNING: Duration = Duration::from_secs(24 * 3_600);

/// A restore that may begin.
pub struct PlannedRestore<'a> {
    pub backup: &'a BackupRecord,
    pub target: BackupSubject,
    pub only_lost: bool,
    /// The present volumes of the target.
    volumes: Vec<VolumeName>,
    is_default_backup: bool,
}

/// Chooses the backup and the target of a restore. It checks the rights of the caller first, so that the caller learns
/// nothing about the backups of other projects.
pub fn plan<'a>(
    state: &'a State,
    caller: &Caller,
    request: &RestoreRequest,
) -> Result<PlannedRestore<'a>, Rejection> {
    let source = &request.subject;
    check_rights(state, caller, source)?;
    let repository = state.backups.repository().ok_or(BackupRefusal::NoRepository)?;
    if !repository.is_scanned {
        return Err(BackupRefusal::NotScanned.into());
    }

    let subjects = subjects::all(state);
    let backup = match (source, request.backup.as_deref()) {
        (BackupSubject::Volume(_), Some(id)) => {
            let backup = state.backups.find(id, source)?;
            let is_visible = check_rights(state, caller, &backup.subject).is_ok();
            if !is_visible {
                return Err(
                    BackupRefusal::NoSuchBackup { subject: source.clone(), id: Some(id.into()) }.into()
                );
            }
            backup
        }
        (BackupSubject::Volume(name), None) => {
            // A volume of a stack is backed up with that stack, so search the stack's backups.
            let owner =
                subjects.iter().find(|(_, volumes)| volumes.iter().any(|volume| volume.as_str() == name));
            let visible_owner =
                owner.map(|(owner, _)| owner).filter(|owner| check_rights(state, caller, owner).is_ok());
            let backup_id = None;
            state.backups.choose(visible_owner.unwrap_or(source), backup_id)?
        }
        (_, id) => state.backups.choose(source, id)?,
    };

    let target = match &request.copy {
        Some(name) => subject_for_copy(state, source, name)?,
        None => source.clone(),
    };
    check_rights(state, caller, &target)?;
    let is_restore_of_target =
        |job: &&RepositoryJob| job.kind == BackupJobKind::Restore && job.subject == target;
    if let Some(job) = state.backups.open_jobs().find(is_restore_of_target) {
        return Err(BackupRefusal::Busy { number: job.number, kind: job.kind }.into());
    }

    let volumes = match &target {
        BackupSubject::Volume(name) => Vec::from_iter(name.parse().ok()),
        other => subjects.get(other).cloned().unwrap_or_default(),
    };
    let only_lost = request.only_lost;
    Ok(PlannedRestore { backup, target, only_lost, volumes, is_default_backup: request.backup.is_none() })
}

/// Checks that `caller` may restore `subject`. A restore reads and replaces data, so it needs the same rights as an
/// import. A subject that belongs to the whole cluster needs an administrator.
pub fn check_rights(state: &State, caller: &Caller, subject: &BackupSubject) -> Result<(), Rejection> {
    let policy = state.auth.policy();
    let Some(object) = view::object_of(subject) else {
        return Ok(authorise(policy, caller, Operation::Administer, None)?);
    };
    for operation in [Operation::WriteLrps, Operation::ExecInLrps] {
        authorise_on(policy, caller, operation, None, &object)?;
    }
    Ok(())
}

/// The subject for a copy of `source` under a new name. It must not exist, and must belong to the same project.
fn subject_for_copy(
    state: &State,
    source: &BackupSubject,
    name: &str,
) -> Result<BackupSubject, BackupRefusal> {
    let is_valid;
    let exists;
    let target = match source {
        BackupSubject::Stack(_) => {
            let has_services = state.lrps.all_desired().any(|lrp| *lrp.definition.domain == *name);
            let record = state.compose.get(name).and_then(|stack| stack.record());
            let has_volumes = record.is_some_and(|record| !record.volumes.is_empty());
            is_valid = is_project_name(name);
            exists = has_services || has_volumes;
            BackupSubject::Stack(name.to_owned())
        }
        BackupSubject::Volume(_) => {
            is_valid = name.parse::<VolumeName>().is_ok();
            exists = state.volumes.get(name).is_some();
            BackupSubject::Volume(name.to_owned())
        }
        _ => {
            return Err(BackupRefusal::invalid(
                "only a stack or a volume can be restored under another name",
            ));
        }
    };

    let projects = &state.auth.policy().projects;
    let project_of = |subject| view::object_of(subject).and_then(|object| projects.owner(&object));
    let reason = match project_of(source) {
        _ if !is_valid => {
            format!("{:.256} is not a valid name: use a-z, 0-9, - and _", name.escape_debug().to_string())
        }
        _ if exists || target == *source => {
            format!("{} exists: choose a new name for the copy", target.described())
        }
        project if project == project_of(&target) => return Ok(target),
        Some(project) => {
            format!("the copy must belong to the project {project} too: begin its name with {project}-")
        }
        None => format!(
            "{} would belong to a project, unlike the original: choose another name",
            target.described()
        ),
    };
    Err(BackupRefusal::invalid(reason))
}

impl PlannedRestore<'_> {
    /// Describes the restore for the caller: which volumes it replaces, which LRPs it stops, and what to beware of.
    pub fn to_wire(&self, state: &State, now: Timestamp) -> RestorePlan {
        let lost = Vec::from_iter(subjects::lost(state, &self.volumes));
        let is_replaced = |name: &&VolumeName| {
            let has_content = state
                .volumes
                .get(name.as_str())
                .is_some_and(|volume| subjects::has_content(state, name, volume));
            has_content && !self.only_lost && !lost.contains(name)
        };
        let mut plan = RestorePlan::default();
        plan.backup = view::entry(state, self.backup);
        plan.target = self.target.clone();
        plan.replaces = self.volumes.iter().filter(is_replaced).map(ToString::to_string).collect();
        plan.lost_volumes = lost.iter().map(ToString::to_string).collect();
        plan.stops =
            instances_to_stop(state, &self.target).into_keys().map(|guid| guid.to_string()).collect();
        plan.warnings = self.warnings(state, now);
        plan
    }

    /// Returns the reasons why this backup may not be the one that the caller wants.
    fn warnings(&self, state: &State, now: Timestamp) -> Vec<String> {
        let backups = Vec::from_iter(state.backups.catalog_of(&self.backup.subject));
        let mut warnings = Vec::from_iter(
            self.backup.damage().map(|damage| format!("the check of this backup has failed: {damage}")),
        );

        let is_of_other_lineage = |other: &BackupRecord| {
            other.cluster == self.backup.cluster && other.lineage != self.backup.lineage
        };
        let mut earlier = backups.iter().filter(|other| other.at < self.backup.at);
        let last_before_reset =
            earlier.rfind(|other| is_of_other_lineage(other) && is_last_of_lineage(other, &backups));
        // A new lineage begins when a volume is emptied, but also after a move or a restore, which lose no data. So
        // warn only if the earlier backup is over 10 % larger.
        let is_larger = |other: &BackupRecord| other.bytes > self.backup.bytes + self.backup.bytes / 10;
        let is_recent = |other: &BackupRecord| now.since(other.at) < BOUNDARY_WARNING;
        if let Some(last_before_reset) = last_before_reset
            && self.is_default_backup
            && is_recent(last_before_reset)
            && is_larger(last_before_reset)
        {
            warnings.push(format!(
                "a volume was emptied or replaced before this backup; the last backup before that is {}, with {}",
                id_and_time(last_before_reset),
                words::size(last_before_reset.bytes)
            ));
        }

        warnings.extend(self.recent_release_warning(state, &backups, now));
        if backups.last().is_some_and(|newest| is_of_other_lineage(newest)) {
            warnings.push("a volume was emptied, moved or replaced after this backup".to_owned());
        }
        warnings.extend(self.newer_data_warning(state));
        warnings
    }

    /// Warns that the backup was made after the present release, so that a restore would not undo that release. Names
    /// the last backup before it, if that is recent.
    fn recent_release_warning(
        &self,
        state: &State,
        backups: &[&BackupRecord],
        now: Timestamp,
    ) -> Option<String> {
        let current_release = subjects::release_of(state, &self.target)
            .filter(|release| Some(*release) == self.backup.release)?;
        let earlier = backups.iter().rfind(|backup| backup.release < self.backup.release)?;
        let is_recent = now.since(earlier.at) < RELEASE_WARNING;
        if !self.is_default_backup || self.only_lost || !is_recent {
            return None;
        }
        Some(format!(
            "this backup has the present release {current_release}; the last one before that is {}",
            id_and_time(earlier)
        ))
    }

    /// Returns a warning if only the lost volumes are restored, from a backup of another release than the present one.
    /// The intact volumes keep their data, which a later release may have migrated.
    fn newer_data_warning(&self, state: &State) -> Option<String> {
        let release = subjects::release_of(state, &self.target)
            .filter(|newest| Some(*newest) != self.backup.release)?;
        let has_intact_volume = subjects::lost(state, &self.volumes).count() < self.volumes.len();
        if !self.only_lost || !has_intact_volume {
            return None;
        }
        Some(format!(
            "the volumes that are not lost keep their data of release {release}; to take them back too, run {}",
            self.target.restore_command()
        ))
    }
}

fn id_and_time(backup: &BackupRecord) -> String {
    format!("{} of {}", backup.id.short(), UtcTime::from_unix_nanos(backup.at.as_secs() * 1_000_000_000))
}

/// Returns the instance count of each LRP that a restore must stop: the services of a stack, or the LRPs that mount a
/// volume.
fn instances_to_stop(state: &State, target: &BackupSubject) -> BTreeMap<ProcessGuid, u32> {
    let lrps: Vec<&Arc<DesiredRecord>> = match target {
        BackupSubject::Stack(name) => state
            .lrps
            .all_desired()
            .filter(|lrp| *lrp.definition.domain == **name && service_of(lrp).is_some())
            .collect(),
        BackupSubject::Volume(name) => {
            let name = name.parse::<VolumeName>().ok();
            let guids = name.iter().flat_map(|name| state.lrps.mounting(name));
            guids.filter_map(|guid| state.lrps.desired(guid.as_str())).collect()
        }
        _ => Vec::new(),
    };
    let running = lrps.into_iter().filter(|lrp| !lrp.is_system() && lrp.instances() > 0);
    running.map(|lrp| (lrp.guid.clone(), lrp.instances())).collect()
}

/// Begins to stage a volume. That replaces what an earlier attempt has begun.
pub(super) fn stage(
    state: &State,
    job: &RepositoryJob,
    name: &VolumeName,
    node: NodeId,
    ticket: u64,
) -> Result<Vec<Event>, Rejection> {
    if job.stage() != Some(RestoreStage::Staging) {
        return Err(BackupRefusal::StaleAttempt.into());
    }
    let caller = job.caller().ok_or(BackupRefusal::StaleAttempt)?;
    check_rights(state, &caller, &BackupSubject::Volume(name.to_string()))?;
    let volume = transfer::begin_restore(state, name, node, job.number, ticket)?;
    Ok(vec![Event::Volume(VolumeEvent { name: name.clone(), new_value: Some(volume) })])
}

/// Moves a restore from staging to stopping, and records the instance count of each service before it is stopped. A
/// repeat keeps the first counts.
pub(super) fn begin_stop(state: &State, job: &RepositoryJob) -> Result<Vec<Event>, Rejection> {
    let mut job = job.clone();
    let stopped = instances_to_stop(state, &job.subject);
    let restore = job.restore.as_mut().ok_or(BackupRefusal::StaleAttempt)?;
    if restore.stage == RestoreStage::Staging {
        restore.stage = RestoreStage::Stopping;
        restore.stopped = stopped;
    }
    Ok(vec![job.into_event()])
}

/// Replaces the data of these volumes with their staged data, in one step.
pub(super) fn commit(
    state: &State,
    job: &RepositoryJob,
    volumes: &[VolumeName],
) -> Result<Vec<Event>, Rejection> {
    let mut job = job.clone();
    let number = job.number;
    let is_cancelled = job.failure.is_some();
    let restore = job.restore.as_mut().ok_or(BackupRefusal::StaleAttempt)?;
    if restore.stage != RestoreStage::Stopping || is_cancelled {
        return Err(BackupRefusal::StaleAttempt.into());
    }
    restore.stage = RestoreStage::Committed;
    let mut events = vec![job.into_event()];
    for name in volumes {
        let new_value = transfer::commit_restore(state, name, number)?;
        events.push(Event::Volume(VolumeEvent { name: name.clone(), new_value: Some(new_value) }));
    }
    sometimes!("a restore commits several volumes", volumes.len() > 1);
    Ok(events)
}

/// The phase of each volume that a restore has begun to stage, and that its cell has not installed yet.
pub fn transfers(state: &State, job: u64) -> BTreeMap<&VolumeName, TransferPhase> {
    let phases = state.volumes.iter().filter_map(|(name, volume)| {
        let transfer = volume.transfer.filter(|transfer| transfer.restore_job() == Some(job))?;
        Some((name, transfer.phase))
    });
    phases.collect()
}

/// Drops the staged data that was not committed.
pub(super) fn discard(state: &State, job: u64) -> Vec<Event> {
    let uncommitted =
        transfers(state, job).into_iter().filter(|(_, phase)| *phase != TransferPhase::Installing);
    uncommitted.map(|(name, _)| Event::Volume(transfer::abort(state, name))).collect()
}
