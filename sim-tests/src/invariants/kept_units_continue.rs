//! A node that restarts gets back every instance and task that still runs on its machine, unless the cluster
//! has replaced it. So a restart ends none.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::{Incarnation, NodeId},
    machine::{event::Event, state::State},
    processes::{lrp::event::LrpEvent, task::TaskPhase},
};

use super::Invariant;
use crate::{
    instances::{Unit, UnitProcess},
    ledger::Committed,
    oracle::Observation,
};

#[derive(Default)]
pub(crate) struct KeptUnitsContinue {
    /// The processes that may outlive their node, by number.
    running: BTreeMap<u64, UnitProcess>,
}

impl Invariant for KeptUnitsContinue {
    fn name(&self) -> &'static str {
        "a restarted node gets back the instances and tasks that its guardian has kept"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::UnitStarted { process } | Observation::UnitContinued { process } => {
                if process.may_stay {
                    self.running.insert(process.number, (*process).clone());
                }
                Ok(())
            }
            Observation::UnitEnded { process, .. } => {
                self.running.remove(&process.number);
                Ok(())
            }
            Observation::Committed(committed) => self.check_returning_cells(committed),
            _ => Ok(()),
        }
    }
}

impl KeptUnitsContinue {
    /// Fails if a restarted node announces its new cell, and an instance or a task that still runs there stays assigned
    /// to the old incarnation that the cluster was waiting for.
    fn check_returning_cells(&self, committed: &Committed) -> Result<(), String> {
        for (position, event) in committed.events.iter().enumerate() {
            let Event::Lrp(LrpEvent::CellChanged(cell)) = event else { continue };
            let incarnation = cell.incarnation;
            let is_known_cell = committed.before.lrps.cell_of(incarnation).is_some();
            let earlier_events = &committed.events[..position];
            if is_known_cell || ends_wait_for(earlier_events, incarnation.node) {
                continue;
            }
            for process in self.running.values().filter(|process| process.node == incarnation.node.0) {
                judged();
                let before = cell_of(&committed.before, &process.unit);
                let is_awaited = before.is_some_and(|cell| committed.before.lrps.is_away(cell));
                let after = cell_of(&committed.after, &process.unit);
                // The same entry may have stopped or replaced it.
                if is_awaited && after.is_some_and(|cell| cell != incarnation) {
                    let index = committed.index;
                    return Err(format!(
                        "at {index} {incarnation} returns, and {process} stays with {after:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Whether these events end the cluster's wait for a restarting node. Its instances and tasks are only replaced by the
/// next convergence.
fn ends_wait_for(events: &[Event], restarting_node: NodeId) -> bool {
    events.iter().any(|event| {
        matches!(event, Event::Lrp(LrpEvent::Restarted { node, new_value: None }) if *node == restarting_node)
    })
}

/// Returns the incarnation on which the state places an instance or a running task.
fn cell_of(state: &State, unit: &Unit) -> Option<Incarnation> {
    match unit {
        Unit::Instance { key, instance } => {
            let records = state.lrps.group(key)?.records();
            let mut placed = records.filter_map(|(_, actual)| actual.instance());
            placed.find(|placed| placed.instance_guid == instance.instance_guid).map(|placed| placed.cell)
        }
        Unit::Task { guid, created_at } => {
            let task = state.tasks.get(guid.as_str()).filter(|task| task.created_at == *created_at)?;
            match task.phase {
                TaskPhase::Running { cell } => Some(cell),
                _ => None,
            }
        }
    }
}
