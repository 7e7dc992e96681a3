//! A new stream starts at a state that is at least as new as every earlier response to a client.

use capstan_invariants::verdicts::judged;

use super::Invariant;
use crate::{
    events::{Beginning, Step},
    oracle::Observation,
};

/// A new stream does not send events that were acknowledged before the call.
#[derive(Default)]
pub(crate) struct StreamsBeginNow;

impl Invariant for StreamsBeginNow {
    fn name(&self) -> &'static str {
        "a stream that is new begins at the newest state"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Tailed { seen, .. } = observation else { return Ok(()) };
        let Step::Begun(Beginning { behind: None, index, acknowledged }) = seen.step else { return Ok(()) };
        judged();
        if index >= acknowledged {
            return Ok(());
        }
        Err(format!(
            "node {} begins at index {index}, after index {acknowledged} was acknowledged",
            seen.node
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        events::{Beginning, EventLog},
        invariants::testing::refused,
    };

    #[test]
    fn a_new_stream_that_begins_at_an_old_state_is_refused() {
        let begun = |behind, index| Step::Begun(Beginning { behind, index, acknowledged: 5 });
        let behind = Some(capstan_model::history::EventId { index: 1, ordinal: 0 });
        let steps = vec![begun(None, 5), begun(None, 4), begun(behind, 4)];
        assert_eq!(refused(&mut StreamsBeginNow, &EventLog::default(), &[], steps), [1]);
    }
}
