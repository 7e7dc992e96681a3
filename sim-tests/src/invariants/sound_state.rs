//! The model's own invariants. They count everything again, so they run only now and then, whenever a node is
//! undrained or may have freed memory for a step, and at the end. Property tests of `model`
//! check them after every entry.

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::{command::Command, event::Event, invariant, state::State},
    requests::job::JobPhase,
};

use super::Invariant;
use crate::oracle::Observation;

/// The number of publications between two checks. It is a prime, so that each node has its turn.
const EVERY: u64 = 997;

#[derive(Default)]
pub(crate) struct SoundState {
    published: u64,
}

impl Invariant for SoundState {
    fn name(&self) -> &'static str {
        "published states keep the model's invariants"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        if let Observation::Committed(committed) = observation {
            // The check is slow, so it runs only after entries that may let waiting jobs start: an undrain, or one that
            // may free memory. If such jobs fail to start, later events could hide that from the next periodic check.
            let undrains = |(command, _): &(_, _)| matches!(command, Command::UndrainNode { .. });
            let is_undrained = committed.commands.iter().any(undrains);
            let may_free_memory =
                committed.events.iter().any(|event| matches!(event, Event::Lrp(_) | Event::Task(_)));
            let is_due = is_undrained || (may_free_memory && awaits_memory(&committed.after));
            if !is_due {
                return Ok(());
            }
            return invariant::check(&committed.after)
                .map_err(|violation| format!("index {}: {violation}", committed.index));
        }
        if let Observation::Settled { state, .. } = observation {
            judged();
            return invariant::check(state).map_err(|violation| format!("at the end: {violation}"));
        }
        let Observation::Published { node, state, .. } = observation else { return Ok(()) };
        self.published += 1;
        if !self.published.is_multiple_of(EVERY) {
            return Ok(());
        }
        judged();
        invariant::check(state)
            .map_err(|violation| format!("node {node}, index {}: {violation}", state.index()))
    }
}

/// Whether a step that needs memory waits on its host.
fn awaits_memory(state: &State) -> bool {
    state.requests.iter().filter(|live| live.policy.frame.is_some()).any(|live| {
        let mut ready = live.chain().places().filter(|job| live.job_at(*job).phase == JobPhase::Ready);
        ready.any(|job| {
            live.host(job).is_some() && live.policy.part(job).is_some_and(|part| part.needs.memory_mb() > 0)
        })
    })
}
