//! With `supersede`, a request is stopped for a newer one with its limit, and never for an older one.

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::state::State,
    requests::{
        event::WorkflowEvent, placement::supersede::Supersede, request::LiveRequest, steps::FrameShape,
    },
};

use super::Invariant;
use crate::oracle::Observation;

pub(crate) struct NewestRequestWins;

impl Invariant for NewestRequestWins {
    fn name(&self) -> &'static str {
        "a request supersedes the older ones with its limit, and no others"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let before = &committed.before;
        let after = &committed.after;

        // No request supersedes a newer one.
        for event in committed.workflow_events() {
            if let WorkflowEvent::RequestSuperseded { request, by } = event
                && let Some((old, new)) = before.requests.get(request).zip(after.requests.get(by))
                && is_newer(old, new)
            {
                return Err(format!("index {}: the older {by} has superseded {request}", committed.index));
            }
        }

        // No older request remains that a newer one should have superseded.
        for new in contenders(after) {
            let Some(limit) = &new.policy.limit else { continue };
            let Some(mode) = limit.supersede else { continue };
            judged();
            let should_be_superseded = |old: &&LiveRequest| {
                // The `finally` of a request that has done its work goes on, also in a retry that has yet to start.
                let has_done_work = old.tally().complete > 1;
                let is_in_finally = has_done_work && has_finally(old);
                let may_stop_running = mode == Supersede::Running && !has_done_work;
                let may_stop_waiting = old.progress.started_at.is_none() && !is_in_finally;
                let is_rival = old.policy.limit.as_ref().is_some_and(|own| own.name == limit.name);
                let can_be_superseded = may_stop_running || may_stop_waiting;
                is_rival && is_newer(new, old) && can_be_superseded
            };
            if let Some(old) = contenders(after).find(should_be_superseded) {
                return Err(format!(
                    "index {}: {} has not superseded {}",
                    committed.index,
                    new.id(),
                    old.id()
                ));
            }
        }
        Ok(())
    }
}

fn contenders(state: &State) -> impl Iterator<Item = &LiveRequest> {
    let all = state.requests.iter().map(|live| -> &LiveRequest { live });
    all.filter(|live| live.progress.stopped_at.is_none() && !live.control.is_closing)
}

fn has_finally(live: &LiveRequest) -> bool {
    live.policy.frame.as_ref().is_some_and(|frame| frame.shape == FrameShape::Guarded)
}

/// A retry has the age of its original, and a child that of its root.
fn is_newer(one: &LiveRequest, other: &LiveRequest) -> bool {
    let age = |live: &LiveRequest| live.policy.scheduled_at(live.progress.created_at);
    one.policy.parent.is_none() && other.policy.parent.is_none() && age(one) > age(other)
}
