//! The steps of updates that are due without a command.

use std::sync::Arc;

use capstan_types::cluster::UpdateFailure;

use super::{
    ReplacementOrder, active::ActiveRollout, change::Change, records::is_replaced, reset_deadline_after_stop,
};
use crate::{
    machine::{state::State, versions},
    processes::lrp::{
        actual::{ActualKey, Presence, StopCause},
        draft::LrpDraft,
        guid::ProcessGuid,
    },
    time::Timestamp,
};

/// A step of a rolling update that is due without a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutStep {
    /// An index gets another version.
    Renew { key: ActualKey, version: u32 },
    /// The old copy of an index ends, because the new one has been healthy for long enough, or because its
    /// cell is drained.
    Retire { key: ActualKey },
    /// The old copy of an index continues, because its version is wanted again.
    TakeBack { key: ActualKey },
    /// The whole update continues or ends.
    Turn { guid: ProcessGuid, turn: RolloutTransition },
}

/// A change of a rolling update as a whole, such as the wait for the promotion of its canaries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RolloutTransition {
    /// A new leader resets the progress deadline.
    Granted,
    /// The canaries are healthy, and the update waits for a promotion.
    Waiting,
    /// Too few canaries are left, because the LRP was scaled down or has other rules now.
    Canaries,
    /// The canaries were healthy for so long that the update continues by itself.
    Promoted,
    Complete,
    Failed {
        /// For people to read.
        reason: Arc<str>,
        cause: Option<UpdateFailure>,
    },
}

pub(in crate::processes::lrp) fn due(state: &State, at: Timestamp) -> impl Iterator<Item = RolloutStep> {
    ActiveRollout::all(state, at).flat_map(|active| active.steps())
}

/// The next time at which a step is due, if nothing else happens.
pub(in crate::processes::lrp) fn next_due(state: &State, at: Timestamp) -> Option<Timestamp> {
    ActiveRollout::all(state, at).filter_map(|active| active.next_due()).min()
}

/// Records the effects of a due step in `draft`. `draw` is the random number of the command.
pub(in crate::processes::lrp) fn execute(
    state: &State,
    draft: &mut LrpDraft,
    step: &RolloutStep,
    draw: u128,
) {
    match step {
        RolloutStep::Renew { key, version } => renew(draft, key, *version, draw),
        // An earlier step may have moved the new copy.
        RolloutStep::Retire { key } if is_replaced(&draft.lrps, key) => {
            draft.remove(key, Presence::Evacuating);
        }
        RolloutStep::Retire { .. } => {}
        RolloutStep::TakeBack { key } => take_back(draft, key, draw),
        RolloutStep::Turn { guid, turn } => {
            let Some(rollout) = draft.lrps.rollout(guid.as_str()).map(|known| (**known).clone()) else {
                return;
            };
            let mut change = Change { draft, guid, rollout, term: state.term(), draw };
            match turn {
                RolloutTransition::Granted => change.reset_deadline(),
                RolloutTransition::Waiting => change.wait_for_promotion(),
                RolloutTransition::Canaries => change.return_to_canaries(),
                RolloutTransition::Promoted => change.promote(&"".into()),
                RolloutTransition::Complete => change.complete(),
                RolloutTransition::Failed { reason, cause } => change.fail(reason, cause.clone()),
            }
        }
    }
}

/// Gives an index another version. A healthy copy stays until the new one has been healthy for long enough,
/// or ends first if the LRP's rules say so. It also ends first if either version has volumes or fixed ports,
/// because a revert keeps the rules of the last manifest. With `overlap`, volumes do not count.
fn renew(draft: &mut LrpDraft, key: &ActualKey, version: u32, draw: u128) {
    let Some(actual) = draft.actual(key, Presence::Ordinary) else { return };
    let rules = draft.lrps.rollout(key.guid.as_str()).map(|rollout| rollout.rules);
    let next_bindings =
        draft.lrps.program(&key.guid, version).and_then(|program| program.definition.bindings());
    let overlaps = next_bindings.as_ref().is_some_and(|bindings| bindings.overlaps)
        && actual.is_running()
        && actual.fixed_ports().is_empty();
    let is_exclusive =
        !overlaps && actual.bindings.iter().chain(&next_bindings).any(|bindings| bindings.is_exclusive());
    let stops_first = is_exclusive || rules.is_some_and(|rules| rules.order == ReplacementOrder::StopFirst);
    sometimes!("an update ends the old copy first", stops_first && actual.is_running());
    sometimes!("an update replaces an index that does not run", !actual.is_running());

    if stops_first && actual.instance().is_some() {
        return draft.stop(key, Presence::Ordinary, StopCause::Renewed, draw);
    }
    if is_exclusive {
        reset_deadline_after_stop(draft, &key.guid);
    }

    mutant!("old-copy-ended-early", return draft.requeue_with_version(key, version));
    if actual.is_running() {
        draft.remove(key, Presence::Evacuating);
        // A copy that a revert takes back does not have to prove its health again.
        let since = if draft.allows(versions::V4) { actual.since } else { draft.at };
        draft.keep_evacuating(key, &actual, since, draw);
    }
    draft.requeue_with_version(key, version);
}

/// Makes the old copy of an index its ordinary record again. This removes the record of the new copy, which makes its
/// cell stop it.
pub(super) fn take_back(draft: &mut LrpDraft, key: &ActualKey, draw: u128) {
    let Some(copy) = draft.actual(key, Presence::Evacuating) else { return };
    sometimes!("an old copy continues because its version is wanted again");
    mutant!("revert-restarts-good", return draft.requeue_with_version(key, copy.version));
    draft.reinstate(key, &copy, draw);
    // Remove the evacuating record last, so that event subscribers never see the index without a copy.
    draft.remove(key, Presence::Evacuating);
}
