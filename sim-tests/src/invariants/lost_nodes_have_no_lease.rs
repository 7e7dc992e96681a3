//! From the moment that the cluster declares an incarnation lost, its guardian has no lease. This shows a wrong lease
//! even if the node has no work to start with it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_invariants::verdicts::excused;
use capstan_model::{ids::Incarnation, machine::event::Event};
use capstan_raft_store::ports::Clock;

use super::{Invariant, lease_faults::LeaseFaults};
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct LostNodesHaveNoLease {
    /// The end of each lease, and the clock that measures it.
    leases: BTreeMap<Incarnation, (Duration, Arc<dyn Clock>)>,
    lost: BTreeSet<Incarnation>,
    lease_faults: LeaseFaults,
}

impl Invariant for LostNodesHaveNoLease {
    fn name(&self) -> &'static str {
        "an incarnation that was declared lost has no lease"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.lease_faults.observe(observation);
        match *observation {
            Observation::Leased { incarnation, until, ref clock } => {
                self.leases.insert(incarnation, (until, Arc::clone(clock)));
                self.check(incarnation)
            }
            Observation::Crashed { node, .. } => {
                self.leases.retain(|incarnation, _| incarnation.node.0 != node);
                Ok(())
            }
            Observation::Committed(committed) => committed.events.iter().try_for_each(|event| {
                let Event::NodeLost { incarnation } = event else { return Ok(()) };
                // A drained node may be removed before its lease expires, because it has no work and gets none.
                if !committed.after.is_gone(incarnation.node) {
                    self.lost.insert(*incarnation);
                }
                self.check(*incarnation)
            }),
            _ => Ok(()),
        }
    }
}

impl LostNodesHaveNoLease {
    /// Fails if an incarnation is declared lost and its lease has not expired, unless a fault of a clock or a copy
    /// excuses that.
    fn check(&self, incarnation: Incarnation) -> Result<(), String> {
        if !self.lost.contains(&incarnation) {
            return Ok(());
        }
        let Some((until, clock)) = self.leases.get(&incarnation) else { return Ok(()) };
        let node = incarnation.node;
        let lease_left = until.saturating_sub(clock.monotonic());
        if excused(self.lease_faults.may_affect_node(node.0)) || lease_left.is_zero() {
            return Ok(());
        }
        Err(format!("node {node} is lost as {incarnation}, and its lease lasts for another {lease_left:?}"))
    }
}
