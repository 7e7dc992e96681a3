//! A job: one backup, check, restore, scan or prune. The leader executes it in attempts, as it does a release.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_types::cluster::{BackupFailure, BackupJobKind, BackupProgress, BackupSubject, ReleaseLine};
use serde::{Deserialize, Serialize};

use super::{Backups, BackupsEvent, catalog::SnapshotId};
use crate::{
    auth::Caller,
    ids::NodeId,
    machine::{encoding::added, event::Event, state::State},
    processes::{compose::ComposeRefusal, lrp::guid::ProcessGuid},
    time::Timestamp,
};

/// The most jobs that have not ended.
pub const OPEN_JOBS_MAX: usize = 256;
/// So many jobs stay after their end, for the callers that follow them.
pub const ENDED_JOBS_KEPT: usize = 128;
/// The most backups and checks at once. Each has a process of restic on the leader.
pub const RUNNING_JOBS_MAX: usize = 2;
pub const RUNNING_RESTORES_MAX: usize = 4;
/// A job keeps the end of its log.
const LINES_KEPT: usize = 64;
/// A waiting prune holds other jobs back for so long in each period.
const PRECEDENCE: Duration = Duration::from_secs(3 * 60);
const PRECEDENCE_PERIOD: Duration = Duration::from_secs(60 * 60);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryJob {
    pub number: u64,
    pub kind: BackupJobKind,
    /// What it reads from, or restores to.
    pub subject: BackupSubject,
    /// `None` if the schedule has started it.
    pub by: Option<Arc<str>>,
    pub at: Timestamp,
    /// The attempt that may execute it. It is `None` while the job waits.
    pub attempt: Option<u128>,
    /// Whether it has made way for a command of its stack. It does that once, unless the command is urgent.
    pub has_yielded: bool,
    /// The backup that it reads, or has made.
    pub backup: Option<SnapshotId>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub restore: Option<Restore>,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub lines: Vec<ReleaseLine>,
    pub line_count: u64,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub progress: Option<BackupProgress>,
    /// A restore may have it before its end, while it starts the services again.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub failure: Option<BackupFailure>,
    pub has_ended: bool,
}

/// The options and the progress of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The stack or the volume in the backup. It differs from the subject of the job for a copy.
    pub source: BackupSubject,
    /// For the volumes that are lost or new.
    pub node: Option<NodeId>,
    /// Whether the volumes that are not lost keep their data.
    pub only_lost: bool,
    pub stage: RestoreStage,
    /// The instances that each LRP had before the restore stopped it.
    pub stopped: BTreeMap<ProcessGuid, u32>,
    /// The caller with its roles, whose rights the restore has until its end.
    pub(super) caller: Arc<str>,
    pub(super) roles: Vec<Arc<str>>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreStage {
    /// The data arrives beside the volumes, while the services run.
    #[default]
    Staging,
    /// The services stop. After a failure they start again.
    Stopping,
    /// All volumes have their new data, or get it without the leader. There is no way back.
    Committed,
}

impl RepositoryJob {
    pub fn is_running(&self) -> bool {
        self.attempt.is_some()
    }

    /// The ticket with which a restore locks its stack, and submits its release.
    pub fn ticket(&self) -> String {
        format!("restore{}", self.number)
    }

    /// The rights of a restore.
    pub fn caller(&self) -> Option<Caller> {
        let restore = self.restore.as_ref()?;
        Some(Caller { name: Arc::clone(&restore.caller), roles: restore.roles.clone().into() })
    }

    pub fn stage(&self) -> Option<RestoreStage> {
        self.restore.as_ref().map(|restore| restore.stage)
    }

    pub(super) fn log(&mut self, lines: &[ReleaseLine]) {
        self.lines.extend_from_slice(lines);
        self.lines.drain(..self.lines.len().saturating_sub(LINES_KEPT));
        self.line_count += lines.len() as u64;
    }

    pub(super) fn into_event(self) -> Event {
        Event::Backups(BackupsEvent::Job { number: self.number, new_value: Some(Arc::new(self)) })
    }

    fn changes_data(&self) -> bool {
        matches!(self.kind, BackupJobKind::Backup | BackupJobKind::Restore)
    }

    /// Returns why no attempt of this job may begin now, as a phrase for messages, or `None` if one may.
    pub fn obstacle(&self, state: &State, now: Timestamp) -> Option<String> {
        if state.is_held() && self.kind != BackupJobKind::Scan {
            return Some("the cluster is not released".to_owned());
        }
        // A running job has had its turn already, so another attempt may take it over.
        if self.is_running() {
            return None;
        }

        let is_restore = |job: &RepositoryJob| job.kind == BackupJobKind::Restore;
        let others = || state.backups.open_jobs().filter(|other| other.number != self.number);
        if let Some(other) = others().find(|other| self.waits_for(other, now)) {
            return Some(format!(
                "job {}, a {} of {}, comes first",
                other.number,
                other.kind.name(),
                other.subject.described()
            ));
        }

        let lock_holder = self.subject.stack().and_then(|name| state.compose.get(name)?.holder());
        let lock_holder = lock_holder.filter(|lock_holder| self.changes_data() && lock_holder.is_alive(now));
        mutant!("backup-ignores-a-release", return None);
        if let Some(lock_holder) = lock_holder {
            return Some(format!("compose {} is running", lock_holder.operation.name()));
        }

        // Restores have their own limit, and all other kinds share one.
        let count_max = if is_restore(self) { RUNNING_RESTORES_MAX } else { RUNNING_JOBS_MAX };
        let running = others().filter(|other| other.is_running() && is_restore(other) == is_restore(self));
        (running.count() >= count_max).then(|| format!("{count_max} other jobs are running"))
    }

    /// Whether it is a prune for which later jobs wait. Otherwise a steady series of backups would keep it waiting for
    /// ever. The wait has a limit, because the prune may itself be waiting for a transfer that takes hours.
    pub(super) fn has_precedence(&self, now: Timestamp) -> bool {
        let in_period = now.since(self.at).as_secs() % PRECEDENCE_PERIOD.as_secs();
        self.kind == BackupJobKind::Prune && (self.is_running() || in_period < PRECEDENCE.as_secs())
    }

    /// Whether this job must let the open job `other` go first. A prune runs alone, and a subject has one backup or
    /// restore at a time. A restore goes before prunes and backups.
    fn waits_for(&self, other: &Self, now: Timestamp) -> bool {
        use BackupJobKind::{Prune, Restore};
        match (self.kind, other.kind) {
            (Prune, Restore) => !mutant!("prune-runs-during-a-restore"),
            (Prune, _) => other.is_running(),
            (Restore, Prune) => false,
            (_, Prune) => {
                let goes_first = other.number < self.number && other.has_precedence(now);
                other.is_running() || goes_first
            }
            _ if self.subject != other.subject || !self.changes_data() || !other.changes_data() => false,
            (_, Restore) => true,
            _ => other.is_running(),
        }
    }
}

impl Backups {
    /// Those that have not ended, the oldest first.
    pub fn open_jobs(&self) -> impl Iterator<Item = &RepositoryJob> {
        self.jobs().filter(|job| !job.has_ended)
    }

    /// The job that this attempt may execute.
    pub fn job_of(&self, attempt: u128) -> Option<&RepositoryJob> {
        self.open_jobs().find(|job| job.attempt == Some(attempt))
    }
}

/// Returns the events that interrupt the running backups of `stack`, so that a command can take its lock. They begin
/// again afterwards. Fails if a restore with another `ticket` is open. Unless the command `is_urgent`, it also fails if
/// a backup was started by a caller, or was interrupted before.
pub(crate) fn yield_to_lock(
    state: &State,
    stack: &str,
    ticket: &str,
    is_urgent: bool,
) -> Result<Vec<Event>, ComposeRefusal> {
    let mut events = Vec::new();
    for job in state.backups.open_jobs().filter(|job| job.subject.stack() == Some(stack)) {
        let busy = ComposeRefusal::BackupJob { number: job.number, kind: job.kind };
        match job.kind {
            BackupJobKind::Restore if job.ticket() != ticket => return Err(busy),
            BackupJobKind::Backup if job.is_running() && job.resists_preemption() && !is_urgent => {
                return Err(busy);
            }
            BackupJobKind::Backup if job.is_running() => {
                sometimes!("a backup makes way for a command of its stack");
                events.push(job.interrupted().into_event());
            }
            _ => {}
        }
    }
    Ok(events)
}

impl RepositoryJob {
    /// Whether a running backup refuses to make way for a command: it has done so once, or a caller has started it.
    /// That caller may want the backup because of the release that comes next.
    fn resists_preemption(&self) -> bool {
        self.has_yielded || self.by.is_some()
    }

    /// The job after it has made way: it waits again, and its attempt can change nothing from now on.
    pub(super) fn interrupted(&self) -> Self {
        Self { attempt: None, has_yielded: true, progress: None, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_prune_holds_later_backups_back_for_three_minutes_an_hour() {
        let prune = RepositoryJob { number: 1, kind: BackupJobKind::Prune, ..RepositoryJob::default() };
        let backup = RepositoryJob { number: 2, kind: BackupJobKind::Backup, ..RepositoryJob::default() };
        let after = |minutes: u64| Timestamp::ZERO.after(Duration::from_secs(60 * minutes));
        let waits = [0, 2, 3, 59, 60, 63].map(|minutes| backup.waits_for(&prune, after(minutes)));
        assert_eq!(waits, [true, true, false, false, true, false]);

        let running = RepositoryJob { attempt: Some(7), ..prune };
        assert!(backup.waits_for(&running, after(30)));
    }
}
