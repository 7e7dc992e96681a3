//! The values of all variables exceed the smallest budget by one value at most, and a full state refuses no
//! deletion. This counts the values themselves, so it does not rely on the estimate of apply.

use capstan_invariants::verdicts::judged;
use capstan_model::{
    machine::{command::Command, rejection::Rejection},
    variables::VALUE_BYTES_MAX,
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct BudgetIsKept {
    /// The largest budget so far. A smaller node may join later, which deletes nothing.
    bytes_max: u64,
}

impl Invariant for BudgetIsKept {
    fn name(&self) -> &'static str {
        "the state keeps its budget, and a full one can be emptied"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let Some(budget) = committed.after.budget().filter(|budget| budget.bytes < u64::MAX) else {
            return Ok(());
        };
        // The largest budget so far counts, because lowering the budget deletes nothing.
        self.bytes_max = self.bytes_max.max(budget.bytes);
        let bytes: usize = committed.after.variables.iter().map(|(_, variable)| variable.value.len()).sum();
        judged();
        // The variables may exceed the budget by one value.
        if bytes.saturating_sub(VALUE_BYTES_MAX) as u64 > self.bytes_max {
            return Err(format!("index {} has {bytes} bytes of variables, and {budget:?}", committed.index));
        }
        // A full state must still accept deletions.
        let refused = committed.commands.iter().find(|(command, reply)| {
            matches!((command, reply), (Command::DeleteVariable { .. }, Err(Rejection::StateFull(_))))
        });
        refused.map_or(Ok(()), |refused| Err(format!("index {} has {refused:?}", committed.index)))
    }
}
