//! The progress of an instance through its steps. A restarted node continues from there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    clock::BootTime,
    protocol::instance::{InstanceEnd, StepId},
};

/// The progress of an instance through its steps. Also stored for another version of this binary (`service/state.rs`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Steps {
    ended: BTreeMap<StepId, StepEnd>,
    /// The steps whose lines were added to the output.
    said: BTreeSet<StepId>,
    /// When the node first asked for the time of a step.
    timed_from: BTreeMap<StepId, BootTime>,
}

/// The end of the process of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepEnd {
    pub(crate) was_executed: bool,
    pub(crate) end: InstanceEnd,
}

impl Steps {
    pub(super) fn end_of(&self, step: StepId) -> Option<&StepEnd> {
        self.ended.get(&step)
    }

    pub(crate) fn note_end(&mut self, step: StepId, ended: StepEnd) {
        self.ended.insert(step, ended);
    }

    /// Notes that the output has the lines of a step. Returns false if it had them before.
    pub(crate) fn mark_logged(&mut self, step: StepId) -> bool {
        self.said.insert(step)
    }

    /// The time since the first call with this step.
    pub(crate) fn since(&mut self, step: StepId, now: BootTime) -> Duration {
        now.since(*self.timed_from.entry(step).or_insert(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_counts_from_the_first_question() {
        let mut steps = Steps::default();
        let one = StepId::ROOT.child(1);
        let other = StepId::ROOT.child(2);
        let asked = [(one, 5), (one, 8), (other, 9), (one, 25)];
        let times = asked.map(|(step, now)| steps.since(step, BootTime(now)).as_nanos());
        assert_eq!(times, [0, 3, 0, 20]);
    }

    #[test]
    fn the_lines_of_a_step_are_added_once() {
        let mut steps = Steps::default();
        assert_eq!(
            [1, 1, 2].map(|number| steps.mark_logged(StepId::ROOT.child(number))),
            [true, false, true]
        );
    }
}
