//! A cluster that was restored from a backup runs nothing before an operator releases it.

use capstan_invariants::verdicts::judged;
use capstan_model::{machine::event::Event, requests::triggers::TriggerEvent};

use super::Invariant;
use crate::oracle::Observation;

/// While a cluster is held, no node can be given work, no trigger fires, and no process starts.
#[derive(Default)]
pub(crate) struct HeldRunsNothing {
    is_held: bool,
}

impl Invariant for HeldRunsNothing {
    fn name(&self) -> &'static str {
        "a restored cluster runs nothing before its release"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                self.is_held = committed.after.is_held();
                if !self.is_held {
                    return Ok(());
                }
                let is_fired = |event: &&Event| matches!(event, Event::Trigger(TriggerEvent::Fired { .. }));
                if let Some(fired) = committed.events.iter().find(is_fired) {
                    return Err(format!("index {} has {fired:?}", committed.index));
                }
                for record in committed.after.records() {
                    judged();
                    if record.is_available() {
                        return Err(format!("index {} gives work to {record:?}", committed.index));
                    }
                }
                Ok(())
            }
            Observation::ProcessStarted { process } if self.is_held => Err(format!("{process} starts")),
            Observation::UnitStarted { process } if self.is_held => Err(format!("{process} starts")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use capstan_model::{
        cluster::{new_cluster::ClusterHold, nodes::NodeRecord},
        ids::{DiskId, Incarnation, NodeId},
        machine::state::State,
        time::Timestamp,
    };

    use super::*;
    use crate::ledger::Committed;

    /// Whether a cluster may have a node like this.
    fn holds(is_held: bool, draining: bool) -> bool {
        let node = NodeId(1);
        let record = NodeRecord {
            incarnation: Incarnation { node, boot: 1, nonce: 1 },
            disk: DiskId(1),
            peer_address: "".into(),
            http_address: "".into(),
            slots: 1,
            job_types: Vec::new(),
            lost: false,
            leaving: false,
            state_bytes_max: None,
            is_impaired: false,
            lost_at: None,
            guardian: None,
            draining,
        };
        let mut after = State::default();
        after.nodes.insert(node, Arc::new(record));
        after.unreleased = is_held.then_some(ClusterHold { since: Timestamp::ZERO });
        let before = State::default();
        let sent = vec![];
        let commands = vec![];
        let events = vec![];
        let rows = vec![];
        let committed = Committed {
            index: 1,
            term: 1,
            sent,
            commands,
            events,
            rows,
            before,
            after,
            follows_brake: false,
        };
        HeldRunsNothing::default().observe(&Observation::Committed(&committed)).is_ok()
    }

    #[test]
    fn all_nodes_of_a_held_cluster_are_drained() {
        assert!(holds(true, true) && !holds(true, false) && holds(false, false));
    }
}
