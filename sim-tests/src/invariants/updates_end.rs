//! In a healed cluster every update of an LRP ends. It may stay open only with a reason that a person can
//! read.

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::state::State,
    processes::lrp::{
        actual::InstancePhase,
        desired::DesiredRecord,
        rollout::{Rollout, RolloutStage},
    },
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct UpdatesEnd;

impl Invariant for UpdatesEnd {
    fn name(&self) -> &'static str {
        "every update is complete, or has a reason why it is not"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Settled { state, .. } => {
                for desired in state.lrps.all_desired() {
                    if state.lrps.rollout(desired.guid.as_str()).is_some() {
                        judged();
                    }
                }
                unfinished(state).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }
}

/// The first update that still has to end. At the end of a run, `lrps/cleaner.rs` promotes all updates that
/// wait for a promotion.
pub(crate) fn unfinished(state: &State) -> Option<String> {
    state.lrps.all_desired().find_map(|desired| {
        let rollout = state.lrps.rollout(desired.guid.as_str())?;
        let found = find_problem(state, desired, rollout)?;
        Some(format!("{} {found}: {rollout:?}", desired.guid))
    })
}

/// Returns what is wrong with an update in a healed cluster; `None` if it may stay as it is.
fn find_problem(state: &State, desired: &DesiredRecord, rollout: &Rollout) -> Option<String> {
    let groups = || state.lrps.groups_of(&desired.guid);
    match rollout.stage {
        RolloutStage::Complete => {
            let outdated = groups()
                .find(|(_, group)| group.records().any(|(_, actual)| actual.version != rollout.wanted));
            outdated.map(|(key, _)| format!("is complete, and index {} has another version", key.index))
        }
        RolloutStage::Halted => {
            let has_reason = rollout.failed.as_ref().is_some_and(|failure| !failure.reason.is_empty());
            if has_reason { None } else { Some("has stopped without a reason".to_owned()) }
        }
        RolloutStage::Canaries | RolloutStage::Rolling => {
            // Without a good version the cluster keeps trying.
            let finds_no_room = rollout.good.is_none()
                && groups().any(|(_, group)| {
                    group.instance.as_ref().is_some_and(|actual| match &actual.phase {
                        InstancePhase::Unclaimed { placement_error } => !placement_error.is_empty(),
                        _ => false,
                    })
                });
            if finds_no_room { None } else { Some("is still being updated".to_owned()) }
        }
    }
}
