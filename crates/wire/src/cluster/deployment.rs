//! Decides whether a deployment has succeeded. Every command and job that deploys a version asks here.

use std::time::Duration;

use super::{Course, ExplainedDesire, ExplainedRecord, LrpExplanation, LrpUpdate, PlacementErrorKind};
use crate::{
    receptor::ActualLrpState,
    spin_cycle::UtcTime,
    words::{self, LABELS, MORE_ROOM, ROOM},
};

/// After a crash, an instance must run for this long to count as healthy.
const RECOVERY: Duration = Duration::from_secs(10);

/// The state of the deployment of one version.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deployment {
    /// The last update of the LRP.
    pub update: LrpUpdate,
    /// The instances of the version, without those that are stopping.
    pub records: Vec<ExplainedRecord>,
    /// Whether all of them are healthy, and the update is complete.
    pub has_succeeded: bool,
    /// Whether no instance of any version is healthy.
    pub is_down: bool,
    /// Why a caller should stop waiting.
    pub failure: Option<DeploymentFailure>,
}

/// The ways in which a deployment fails.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeploymentFailure {
    /// The update has failed for this reason. The LRP has reverted, or its instances stay as they are.
    Update(String),
    /// A caller wants another version now.
    Replaced,
    /// This instance waits after its crashes, and no revert will follow.
    Crashed(Box<ExplainedRecord>),
    /// A system LRP has no machine, for this reason.
    NoMachine(String),
}

impl Deployment {
    /// Decides whether the deployment of `version` has succeeded, has failed or still runs, by the server's clock.
    /// Returns `None` if the LRP was removed, or has no versions.
    pub fn of(explained: LrpExplanation, version: u32) -> Option<Self> {
        let LrpExplanation { update, mut records, desired, now, .. } = explained;
        let update = update?;
        let is_down = records.iter().all(|record| record.state != ActualLrpState::Running);
        records.retain(|record| record.version == version && !record.stopping);

        let crashed = records.iter().find(|record| record.state == ActualLrpState::Crashed);
        let no_machine_reason = desired.and_then(ExplainedDesire::lack_of_machines);
        let failure = match (update.course_of(version), no_machine_reason) {
            (Course::Failed { reason }, _) => Some(DeploymentFailure::Update(reason.to_owned())),
            // An LRP stores only its last failure. If the revert to an older version has failed too, that failure
            // has overwritten the one of `version`, and the update only looks replaced.
            (Course::Replaced, _) => match &update.failed {
                Some(failed) if failed.version == update.version && failed.version < version => {
                    Some(DeploymentFailure::Update(format!("that has failed too: {}", failed.reason)))
                }
                _ => Some(DeploymentFailure::Replaced),
            },
            (Course::Complete, Some(reason)) => Some(DeploymentFailure::NoMachine(reason)),
            // After crashes, the cluster returns to the good version by itself.
            (Course::Runs | Course::Waits, _) if update.good.is_some() => None,
            _ => crashed.map(|record| DeploymentFailure::Crashed(Box::new(record.clone()))),
        };

        // A complete update stays complete when an instance crashes later, or when a caller adds one.
        let has_succeeded = failure.is_none()
            && update.course_of(version) == Course::Complete
            && update.updated >= update.instances
            && !records.iter().any(|record| record.has_just_restarted(now));
        Some(Self { update, records, has_succeeded, is_down, failure })
    }

    /// The failure for people, and the index of the instance whose output may explain it.
    pub fn describe_failure(&self, guid: &str, version: u32) -> Option<(String, Option<u32>)> {
        let target = words::version(self.update.version, self.update.label.as_deref());
        // An instance without a cell has no output.
        let placed_cause = self.update.cause(guid, version).filter(|cause| cause.placement.is_none());
        let index = placed_cause.map(|cause| cause.index);
        Some(match self.failure.as_ref()? {
            DeploymentFailure::Update(reason) if self.update.version == version => {
                (format!("{guid}: {target} has failed, and its instances stay: {reason}"), index)
            }
            DeploymentFailure::Update(reason) => (format!("{guid} is back at {target}: {reason}"), index),
            DeploymentFailure::Replaced => {
                (format!("{guid}: version {} has replaced version {version}", self.update.version), None)
            }
            DeploymentFailure::Crashed(record) => {
                let message = words::crashes(guid, record.index, record.crash_count, &record.crash_reason);
                (message, Some(record.index))
            }
            DeploymentFailure::NoMachine(reason) => (words::runs_nowhere(guid, reason), None),
        })
    }

    /// Returns the advice to show after a failure: a remedy if the instance found no cell, or else the command that
    /// shows the logs or the history.
    pub fn next_step(&self, guid: &str, version: u32) -> String {
        match (&self.failure, self.update.cause(guid, version)) {
            (Some(DeploymentFailure::NoMachine(_)), _) => words::AWAITS_MACHINE.to_owned(),
            (Some(DeploymentFailure::Crashed(record)), _) => {
                format!("capstan lrp logs {guid} --index {}", record.index)
            }
            (Some(DeploymentFailure::Update(_)), Some(cause)) => {
                let placement_error = cause.placement.map(|error| error.kind);
                match placement_error {
                    Some(PlacementErrorKind::Labels) => LABELS.to_owned(),
                    Some(_) if cause.beside_old_copy => MORE_ROOM.to_owned(),
                    Some(_) => ROOM.to_owned(),
                    None => format!("capstan lrp logs {guid} --index {} --version {version}", cause.index),
                }
            }
            _ => format!("capstan lrp history {guid}"),
        }
    }
}

impl ExplainedDesire {
    /// Returns why an LRP that should run on every matching machine has no instance. Returns `None` if it has
    /// instances, or is not such an LRP.
    pub fn lack_of_machines(self) -> Option<String> {
        if !self.everywhere || self.instances != 0 {
            return None;
        }
        Some(self.unmatched.unwrap_or_else(|| "no matching machine has an open cell".to_owned()))
    }
}

impl ExplainedRecord {
    /// Whether the instance has restarted after a crash, and has not yet run long enough to count as recovered. `now`
    /// is [`LrpExplanation::now`].
    pub fn has_just_restarted(&self, now: Option<UtcTime>) -> bool {
        let is_young = |now: UtcTime| now.unix_nanos().abs_diff(self.since.into()) < RECOVERY.as_nanos();
        let has_crashed = self.crash_count > 0 || !self.crash_reason.is_empty();
        let runs = self.state == ActualLrpState::Running && !self.idle;
        has_crashed && runs && now.is_some_and(is_young)
    }
}
