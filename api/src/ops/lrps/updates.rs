//! The updates of processes that lists show: all but those that are complete without a failure.

use std::collections::BTreeMap;

use capstan_model::{
    auth::projects::ObjectKind,
    machine::state::State,
    processes::lrp::rollout::{Rollout, RolloutStage},
    time::Timestamp,
};
use capstan_types::cluster::{LrpSummary, LrpUpdate, OpenUpdate};

use super::versions;
use crate::context::VisibleObjects;

/// The updates of these processes, by guid.
pub(crate) fn of<'a>(
    state: &State,
    lrps: impl Iterator<Item = &'a LrpSummary>,
) -> BTreeMap<String, LrpUpdate> {
    let updates = lrps.filter_map(|lrp| {
        let rollout = state.lrps.rollout(&lrp.process_guid)?;
        let update = to_wire(state, &lrp.process_guid, rollout)?;
        Some((lrp.process_guid.clone(), update))
    });
    updates.collect()
}

/// The updates that need a person, by guid: those that wait for a promotion or have stopped. A process that
/// has returned to its good version counts only if the failure is newer than `failed_since`.
pub(crate) fn waiting_or_failed(
    state: &State,
    visible: &VisibleObjects,
    failed_since: Timestamp,
) -> impl Iterator<Item = OpenUpdate> {
    let rollouts = state.lrps.rollouts().filter(move |(guid, rollout)| {
        needs_a_person(rollout, failed_since) && visible.has(ObjectKind::Lrp, guid.as_str())
    });
    rollouts.filter_map(move |(guid, rollout)| {
        Some(OpenUpdate { process_guid: guid.to_string(), update: to_wire(state, guid.as_str(), rollout)? })
    })
}

/// Describes the last update of an LRP, unless it has completed without a failure.
fn to_wire(state: &State, guid: &str, rollout: &Rollout) -> Option<LrpUpdate> {
    // Most updates are complete, so check this before building the description.
    if rollout.stage == RolloutStage::Complete && rollout.failed.is_none() {
        return None;
    }
    versions::update(state, state.lrps.desired(guid)?)
}

/// Whether an update waits for a promotion, has halted, or has failed after `failed_since`. It does not look
/// at instances, because thousands of updates may be under way.
fn needs_a_person(rollout: &Rollout, failed_since: Timestamp) -> bool {
    match rollout.stage {
        RolloutStage::Canaries => rollout.waits_since.is_some(),
        RolloutStage::Halted => true,
        RolloutStage::Rolling | RolloutStage::Complete => {
            // Only a failure that was reverted counts here. A failure of the wanted version halts the update.
            let failed = rollout.failed.as_ref().filter(|failed| failed.version != rollout.wanted);
            failed.is_some_and(|failed| failed.at > failed_since)
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::processes::lrp::rollout::{RolloutFailure, Rules};

    use super::*;

    #[test]
    fn an_old_failure_needs_no_person_if_the_good_version_is_back() {
        let needs = |stage: RolloutStage, waits_since: Option<u64>, failed: Option<(u32, u64)>| {
            let failed = failed.map(|(version, at)| RolloutFailure {
                version,
                reason: "it crashed".into(),
                cause: None,
                at: Timestamp(at),
            });
            let rollout = Rollout {
                rules: Rules::default(),
                wanted: 7,
                newest: 8,
                good: Some(7),
                stage,
                waits_since: waits_since.map(Timestamp),
                failed,
                term: 1,
                progress_at: Timestamp(0),
                healthy_max: 1,
                good_hosts: None,
                good_hosts_have_options: false,
                request: None,
                has_lost_copy: false,
            };
            needs_a_person(&rollout, Timestamp(100))
        };
        let cases = [
            (RolloutStage::Canaries, None, None, false),
            (RolloutStage::Canaries, Some(50), None, true),
            (RolloutStage::Rolling, None, None, false),
            (RolloutStage::Rolling, None, Some((8, 200)), true),
            (RolloutStage::Complete, None, Some((8, 200)), true),
            (RolloutStage::Complete, None, Some((8, 50)), false),
            (RolloutStage::Complete, None, Some((7, 200)), false),
            (RolloutStage::Halted, None, Some((7, 50)), true),
        ];
        for (stage, waits_since, failed, expected) in cases {
            assert_eq!(needs(stage, waits_since, failed), expected, "{stage:?} {waits_since:?} {failed:?}");
        }
    }
}
