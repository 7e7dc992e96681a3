//! E3: a stream can resume after an event, at any node, exactly if all later events are kept. It never skips
//! events silently.

use capstan_invariants::verdicts::judged;

use super::Invariant;
use crate::{events::Step, oracle::Observation};

#[derive(Default)]
pub(crate) struct CursorsAreHonoured;

impl Invariant for CursorsAreHonoured {
    fn name(&self) -> &'static str {
        "a stream goes on where what follows is kept, and nowhere else"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Tailed { seen, log } = observation else { return Ok(()) };
        let describe = |what: &str, next: usize, floor: usize| {
            format!(
                "node {} {what} event {next} on for tailer {}; kept from {floor} on",
                seen.node, seen.tailer
            )
        };
        match &seen.step {
            Step::Begun(beginning) => {
                let first = log.first_of_stream(beginning);
                let floor = log.deleted_count_at(beginning.index);
                judged();
                if first < floor { Err(describe("goes on from", first, floor)) } else { Ok(()) }
            }
            // The node cannot tell the last deleted event from earlier ones.
            Step::Gone { behind, index } => {
                let next = log.behind(*behind);
                let floor = log.deleted_count_at(*index);
                let may_be_gone = floor > 0 && next <= floor;
                judged();
                if may_be_gone { Ok(()) } else { Err(describe("does not go on from", next, floor)) }
            }
            Step::Told { .. } => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use capstan_model::history::EventId;

    use crate::{
        events::EventLog,
        invariants::testing::{begun, refused},
    };

    #[test]
    fn what_is_kept_is_told_and_what_is_not_is_refused() {
        let log = EventLog::of(&[(1, "a"), (2, "a"), (2, "a"), (3, "a")]).trimmed(3, 2);
        let gone = |index, ordinal| Step::Gone { behind: EventId { index, ordinal }, index: 3 };
        let steps = vec![begun(Some((1, 0))), begun(Some((2, 0))), begun(None)];
        assert_eq!(refused(&mut CursorsAreHonoured, &log, &[], steps), [0]);
        let steps = vec![gone(1, 0), gone(2, 0), gone(2, 1)];
        assert_eq!(refused(&mut CursorsAreHonoured, &log, &[], steps), [2]);
        let all = EventLog::of(&[(1, "a")]);
        assert_eq!(refused(&mut CursorsAreHonoured, &all, &[], vec![gone(0, 0)]), [0], "nothing was removed");
    }
}
