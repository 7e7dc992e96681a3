//! Commands about backups. The log stores them, so a released version must never change.
//!
//! `settings` has those about the repository and the volumes, `jobs` the start and the attempts of jobs, and `outcome`
//! their ends.

mod jobs;
mod outcome;
mod settings;

use std::sync::Arc;

use bytes::Bytes;
use capstan_types::cluster::{
    BackupFailure, BackupJobKind, BackupPolicy, BackupProgress, BackupSubject, ReleaseLine, RestoreRequest,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::outcome::begin_anew;
use super::{
    BackupRefusal,
    catalog::{BackupRecord, Part, SnapshotId},
    restore,
    view::object_of,
};
use crate::{
    auth::{
        Operation,
        projects::{Object, ObjectKind},
    },
    ids::NodeId,
    machine::{encoding::added, event::Event, rejection::Rejection, reply::CommandOutput, state::State},
    processes::volumes::VolumeName,
    secrets::KeyId,
};

/// New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupsCommand {
    Enable(Enable),
    /// Stops new backups. The repository and its catalog stay.
    Disable,
    /// An empty policy removes it.
    SetPolicy {
        volume: VolumeName,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        policy: BackupPolicy,
    },
    /// Starts any job but a restore.
    Start {
        kind: BackupJobKind,
        subject: BackupSubject,
        /// The digits of the backup to check.
        backup: Option<Arc<str>>,
        /// `None` for the schedule.
        by: Option<Arc<str>>,
    },
    Restore(RestoreOrder),
    Cancel {
        job: u64,
        by: Arc<str>,
    },
    /// Lets a backup expire.
    Delete {
        backup: SnapshotId,
    },
    /// The leader begins an attempt. Earlier attempts can change nothing from now on.
    Claim {
        job: u64,
        /// A random number.
        attempt: u128,
        /// The term of the leader. The command is refused in another one.
        term: u64,
    },
    Report {
        attempt: u128,
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        report: Option<AttemptReport>,
    },
}

/// Sets the repository, which a server has opened just before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enable {
    pub id: Arc<str>,
    /// Without a password.
    pub address: Arc<str>,
    pub every_secs: u64,
    pub allows_pauses: bool,
    /// The [`super::RepositoryAccess`], sealed with the current key and the next revision.
    pub sealed: Bytes,
    pub key: KeyId,
    pub revision: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOrder {
    /// Without its node.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub request: RestoreRequest,
    pub node: Option<NodeId>,
    pub caller: Arc<str>,
    pub roles: Vec<Arc<str>>,
}

/// What an attempt reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttemptReport {
    Progress {
        lines: Vec<ReleaseLine>,
        progress: Option<BackupProgress>,
    },
    /// The differences between the repository and the catalog.
    Scanned {
        found: Vec<BackupRecord>,
        missing: Vec<SnapshotId>,
    },
    /// Lets the backups of vanished subjects expire, and forgets what else is left of them.
    Tidy,
    /// A pause of these volumes has reached its limit.
    Overrun(Vec<VolumeName>),
    Stage {
        volume: VolumeName,
        node: NodeId,
        ticket: u64,
    },
    BeginStop,
    Commit(Vec<VolumeName>),
    End(JobOutcome),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOutcome {
    Succeeded,
    Saved {
        record: BackupRecord,
        parts: Vec<Part>,
    },
    Failed(BackupFailure),
    /// The repository responds, but the backup cannot be read back.
    Damaged(BackupFailure),
}

impl BackupsCommand {
    pub fn report(attempt: u128, report: AttemptReport) -> Self {
        Self::Report { attempt, report: Some(report) }
    }

    /// Returns the operation that a caller needs for this command, or `None` if only the leader proposes it.
    pub(crate) fn operation(&self) -> Option<Operation> {
        Some(match self {
            Self::Start { by: None, .. } | Self::Claim { .. } | Self::Report { .. } => return None,
            Self::Enable(_) | Self::Disable | Self::Delete { .. } => Operation::Administer,
            Self::Start { subject: BackupSubject::Cluster, .. } => Operation::Administer,
            Self::SetPolicy { .. } | Self::Start { .. } | Self::Restore(_) | Self::Cancel { .. } => {
                Operation::WriteLrps
            }
        })
    }

    /// The object that it changes, and the one that it refers to. `None` if it concerns the whole cluster.
    pub(crate) fn objects<'a>(&'a self, state: &'a State) -> Option<(Object<'a>, Option<Object<'a>>)> {
        match self {
            Self::SetPolicy { volume, policy } => {
                let lrp = policy.command.as_ref().map(|command| ObjectKind::Lrp.named(&command.process_guid));
                Some((ObjectKind::Volume.named(volume.as_str()), lrp))
            }
            Self::Start { subject, .. } => Some((object_of(subject)?, None)),
            Self::Restore(order) => Some((object_of(&order.request.subject)?, None)),
            Self::Cancel { job, .. } => Some((object_of(&state.backups.job(*job)?.subject)?, None)),
            _ => None,
        }
    }

    /// The text for the audit log.
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Enable(enable) => format!("enabled backups to {}", enable.address),
            Self::Disable => "disabled backups".to_owned(),
            Self::SetPolicy { volume, policy } => {
                let method = policy.method.map_or("the default", |method| method.name());
                format!("set the backup method of volume {volume} to {method}")
            }
            Self::Start { kind, subject, .. } => {
                format!("started a {} of {}", kind.name(), subject.described())
            }
            // A running cluster keeps its state, so a restore of the cluster brings back only images.
            Self::Restore(RestoreOrder { request, .. }) if request.subject == BackupSubject::Cluster => {
                "began to restore lost images".to_owned()
            }
            Self::Restore(RestoreOrder { request, .. }) => {
                // A caller chose these strings, so they are cut to bound the record.
                let backup =
                    request.backup.as_ref().map(|id| format!(" from backup {id:.64}")).unwrap_or_default();
                let copy = request.copy.as_ref().map(|name| format!(" as {name:.256}")).unwrap_or_default();
                format!("began to restore {}{backup}{copy}", request.subject.described())
            }
            Self::Cancel { job, .. } => format!("cancelled backup job {job}"),
            Self::Delete { backup } => format!("deleted backup {}", backup.short()),
            // Only the leader proposes these, and they are not audited.
            Self::Claim { .. } | Self::Report { .. } => String::new(),
        }
    }
}

pub(crate) fn handle(
    state: &State,
    command: &BackupsCommand,
) -> Result<(CommandOutput, Vec<Event>), Rejection> {
    let events = match command {
        BackupsCommand::Start { kind, subject, backup, by } => {
            return jobs::start(state, *kind, subject, backup.as_deref(), by.clone());
        }
        BackupsCommand::Restore(order) => return jobs::start_restore(state, order),
        BackupsCommand::Enable(enable) => settings::enable(state, enable)?,
        BackupsCommand::Disable => settings::disable(state)?,
        BackupsCommand::SetPolicy { volume, policy } => settings::set_policy(state, volume, policy)?,
        BackupsCommand::Delete { backup } => settings::delete(state, *backup)?,
        BackupsCommand::Cancel { job, by } => outcome::cancel(state, *job, by)?,
        BackupsCommand::Claim { job, attempt, term } => jobs::claim(state, *job, *attempt, *term)?,
        BackupsCommand::Report { attempt, report } => apply_report(state, *attempt, report.as_ref())?,
    };
    Ok((CommandOutput::Done, events))
}

fn apply_report(
    state: &State,
    attempt: u128,
    report: Option<&AttemptReport>,
) -> Result<Vec<Event>, Rejection> {
    let job = state.backups.job_of(attempt).ok_or(BackupRefusal::StaleAttempt)?;
    match report.ok_or(BackupRefusal::StaleAttempt)? {
        AttemptReport::Progress { lines, progress } => {
            let mut job = job.clone();
            job.log(lines);
            job.progress.clone_from(progress);
            Ok(vec![job.into_event()])
        }
        AttemptReport::Scanned { found, missing } => outcome::scanned(state, found, missing),
        AttemptReport::Tidy => Ok(outcome::tidy(state)),
        AttemptReport::Overrun(volumes) => Ok(settings::note_overrun(state, volumes)),
        AttemptReport::Stage { volume, node, ticket } => restore::stage(state, job, volume, *node, *ticket),
        AttemptReport::BeginStop => restore::begin_stop(state, job),
        AttemptReport::Commit(volumes) => restore::commit(state, job, volumes),
        AttemptReport::End(outcome) => Ok(outcome::end(state, job, outcome)),
    }
}
