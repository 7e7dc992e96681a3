//! When the cluster regards an incarnation as over, none of its processes runs. It declares an incarnation
//! lost only after the lease must have ended everything. A node joins again only after its guardian has done
//! so. Only instances, tasks and tries with a grace period may stay, if the guardian outlives its node.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::excused;
use capstan_model::{
    ids::{Incarnation, NodeId},
    machine::{event::Event, versions::UPDATES},
};

use super::{Invariant, lease_faults::LeaseFaults};
use crate::{instances::UnitProcess, oracle::Observation, processes::Process, world::is_copy};

/// No process of an incarnation runs once it was declared lost, or its node has joined again.
#[derive(Default)]
pub(crate) struct FormerLivesRunNothing {
    running: BTreeMap<(Incarnation, String), Process>,
    /// The processes of instances and tasks, by number.
    units: BTreeMap<u64, UnitProcess>,
    newest: BTreeMap<NodeId, Incarnation>,
    over: BTreeSet<Incarnation>,
    lease_faults: LeaseFaults,
}

impl Invariant for FormerLivesRunNothing {
    fn name(&self) -> &'static str {
        "no process of an incarnation runs once it was declared lost, or its node has joined again"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.lease_faults.observe(observation);
        match observation {
            Observation::ProcessStarted { process } => {
                if process.grace.is_zero() {
                    self.running.insert(process_id(process), (*process).clone());
                }
                if self.over.contains(&process.incarnation) {
                    return Err(format!("{process} starts after its incarnation was over"));
                }
            }
            Observation::ProcessEnded { process, .. } => {
                self.running.remove(&process_id(process));
            }
            Observation::UnitStarted { process } | Observation::UnitContinued { process } => {
                self.units.insert(process.number, (*process).clone());
            }
            Observation::UnitEnded { process, .. } => {
                self.units.remove(&process.number);
            }
            Observation::Committed(committed) => {
                let may_stay = committed.before.allows(UPDATES);
                for event in &committed.events {
                    let ended_incarnation = match event {
                        // The cluster cannot tell a copy from a restart once the original is disconnected.
                        Event::NodeJoined(joined) if is_copy(joined.incarnation) => continue,
                        Event::NodeLost { incarnation } => {
                            let is_excused = excused(self.lease_faults.may_affect_node(incarnation.node.0));
                            if is_excused { None } else { Some(*incarnation) }
                        }
                        // A join ends the node's previous incarnation, which `insert` returns.
                        Event::NodeJoined(joined) => self.newest.insert(joined.node(), joined.incarnation),
                        _ => None,
                    };
                    self.over.extend(ended_incarnation);
                    if let Some(runs) =
                        self.running.values().find(|it| Some(it.incarnation) == ended_incarnation)
                    {
                        return Err(format!(
                            "at {} an incarnation is over, and {runs:?} runs",
                            committed.index
                        ));
                    }

                    // Of the instances and tasks of earlier boots, only those that may stay can outlive a join.
                    let Event::NodeJoined(joined) = event else { continue };
                    let is_of_earlier_boot = |unit: &&UnitProcess| {
                        let owner = unit.owner.incarnation;
                        owner.node == joined.node() && owner.boot < joined.incarnation.boot
                    };
                    let mut survivors = self.units.values().filter(is_of_earlier_boot);
                    if let Some(runs) = survivors.find(|unit| !(may_stay && unit.may_stay)) {
                        return Err(format!("at {} {:?} joins, and {runs:?} runs", committed.index, joined));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn process_id(process: &Process) -> (Incarnation, String) {
    (process.incarnation, process.key.to_string())
}
