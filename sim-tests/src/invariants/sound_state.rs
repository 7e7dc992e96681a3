//! The model's own invariants. They count everything again, so they run only now and then, whenever a node is
//! undrained, and at the end. Property tests of `model` check them after every entry.

use capstan_model::machine::{command::Command, invariant};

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
            // An undrained node starts its waiting jobs in this entry, or perhaps never. Other events may
            // hide that before the next check.
            let undrains = |(command, _): &(_, _)| matches!(command, Command::UndrainNode { .. });
            let is_undrained = committed.commands.iter().any(undrains);
            let judged = if is_undrained { invariant::check(&committed.after) } else { Ok(()) };
            return judged.map_err(|violation| format!("index {}: {violation}", committed.index));
        }
        if let Observation::Settled { state, .. } = observation {
            return invariant::check(state).map_err(|violation| format!("at the end: {violation}"));
        }
        let Observation::Published { node, state, .. } = observation else { return Ok(()) };
        self.published += 1;
        if !self.published.is_multiple_of(EVERY) {
            return Ok(());
        }
        invariant::check(state)
            .map_err(|violation| format!("node {node}, index {}: {violation}", state.index()))
    }
}
