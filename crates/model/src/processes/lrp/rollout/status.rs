//! The progress of an LRP's last update, for readers.

use capstan_types::cluster::UpdateFailure;

use super::{
    RolloutStage,
    active::ActiveRollout,
    obstacle::{self, Severity},
};
use crate::{
    machine::state::State,
    processes::lrp::{actual::ActualRecord, desired::DesiredRecord},
    time::Timestamp,
};

/// The progress of an LRP's last update.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The desired indexes with a healthy copy of the wanted version.
    pub updated: u32,
    /// The desired indexes that the update replaces now.
    pub replacing: u32,
    /// Why the update does not continue by itself, for people; empty if it does.
    pub waits_for: String,
    /// The instance that holds up an active update.
    pub obstacle: Option<UpdateFailure>,
    pub waits_for_promotion: bool,
    /// When an update that waits for a promotion continues by itself; `None` if it does not.
    pub promoted_at: Option<Timestamp>,
}

/// Returns the progress of an LRP's last update, or `None` if it has no versions. `at` is the present log time.
pub fn status(state: &State, desired: &DesiredRecord, at: Timestamp) -> Option<Status> {
    let rollout = state.lrps.rollout(desired.guid.as_str())?;
    let Some(active) = ActiveRollout::find(state, &desired.guid, at) else {
        let waits_for = match &rollout.failed {
            Some(failure) if rollout.stage == RolloutStage::Halted => failure.reason.to_string(),
            _ => String::new(),
        };
        let updated = updated(state, desired, rollout.wanted);
        return Some(Status { updated, waits_for, ..Status::default() });
    };

    let waits_for_promotion = rollout.waits_since.is_some();
    // A start is not an obstacle before the limit has passed.
    let worst = obstacle::worst(&active)
        .filter(|(severity, ..)| *severity < Severity::Slow || active.is_past_deadline());
    let (description, obstacle) = worst.map(|(_, description, cause)| (description, cause)).unzip();
    let waits_for = match description {
        _ if state.is_held() => "the restored cluster is not released yet".to_owned(),
        Some(description) => description,
        None if waits_for_promotion => "the canaries are healthy and wait for a promotion".to_owned(),
        None => String::new(),
    };
    let promoted_at =
        rollout.waits_since.zip(rollout.rules.promote_after()).map(|(since, wait)| since.after(wait));
    Some(Status {
        updated: count(active.updated()),
        replacing: count(active.moving().count()),
        waits_for,
        obstacle,
        waits_for_promotion,
        promoted_at,
    })
}

/// Counts the healthy indexes of a version if no update is active.
fn updated(state: &State, desired: &DesiredRecord, version: u32) -> u32 {
    let is_healthy = |actual: &ActualRecord| actual.version == version && actual.is_running();
    let groups = state.lrps.desired_groups(desired);
    count(groups.filter(|(_, group)| group.records().any(|(_, actual)| is_healthy(actual))).count())
}

/// An LRP has fewer than 2^32 indexes.
fn count(indexes: usize) -> u32 {
    u32::try_from(indexes).unwrap_or(u32::MAX)
}
