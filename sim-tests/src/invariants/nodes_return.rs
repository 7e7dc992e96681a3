//! In a healed cluster every node can get work again, except those with damaged data.

use capstan_invariants::verdicts::judged;
use capstan_model::ids::NodeId;

use super::Invariant;
use crate::oracle::Observation;

/// No drain, no leave and no loss outlasts its cause.
#[derive(Default)]
pub(crate) struct NodesReturn;

impl Invariant for NodesReturn {
    fn name(&self) -> &'static str {
        "in a healed cluster every node can be given work"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Settled { state, serving, .. } = observation else { return Ok(()) };
        let mut records = serving.iter().filter_map(|node| state.record(NodeId(*node)));
        judged();
        match records.find(|record| !record.is_available()) {
            Some(record) if record.lost => Err(format!("node {} is still lost", record.incarnation.node)),
            Some(record) if record.draining => {
                Err(format!("node {} is still drained", record.incarnation.node))
            }
            Some(record) => Err(format!("node {} is still shutting down", record.incarnation.node)),
            None => Ok(()),
        }
    }
}
