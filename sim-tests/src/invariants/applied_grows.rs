//! A node takes back nothing that it has published, as long as it runs.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;

use super::Invariant;
use crate::oracle::Observation;

/// Within an incarnation, index, log time and revision never decrease.
#[derive(Default)]
pub(crate) struct AppliedGrows {
    newest: BTreeMap<u64, [u64; 3]>,
}

impl Invariant for AppliedGrows {
    fn name(&self) -> &'static str {
        "index, log time and revision of a life never decrease"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Published { node, incarnation_no, state } = observation else { return Ok(()) };
        let now = [state.index(), state.log_time().0, state.variables.revision()];
        let before = self.newest.insert(*incarnation_no, now).unwrap_or_default();
        let has_grown = before.iter().zip(&now).all(|(before, now)| before <= now);
        judged();
        if has_grown { Ok(()) } else { Err(format!("node {node} went from {before:?} to {now:?}")) }
    }
}
