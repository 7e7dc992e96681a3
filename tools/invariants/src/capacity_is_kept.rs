//! A cell never gets more work than it has room for, and none while it takes no new work.

use std::collections::BTreeMap;

use capstan_model::{
    ids::Incarnation,
    machine::event::Event,
    processes::{
        lrp::{actual::InstancePhase, cell::Cell, event::LrpEvent},
        task::{self, TaskEvent},
    },
};

use crate::{Committed, Invariant, used, verdicts::judged};

#[derive(Default)]
pub(crate) struct CapacityIsKept {
    /// The cells that exist, according to the log.
    cells: BTreeMap<Incarnation, Cell>,
}

impl Invariant for CapacityIsKept {
    fn name(&self) -> &'static str {
        "a cell gets no more work than it has room for, and only while it takes new work"
    }

    /// Tracks the cells, and fails if the entry places work on a cell that is drained, unreachable or evacuating. If
    /// the entry places or adopts any work, also checks the capacity of all cells.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let mut has_placed = false;
        for event in &committed.events {
            let target_cell = match event {
                Event::Lrp(LrpEvent::CellChanged(cell)) => {
                    self.cells.insert(cell.incarnation, (**cell).clone());
                    None
                }
                Event::Lrp(LrpEvent::CellEnded { incarnation }) => {
                    self.cells.remove(incarnation);
                    None
                }
                Event::Lrp(LrpEvent::ActualChanged { before, after, .. }) => {
                    match (&before.phase, &after.phase) {
                        (InstancePhase::Unclaimed { .. }, InstancePhase::Claimed { instance, .. }) => {
                            Some(instance.cell)
                        }
                        _ => None,
                    }
                }
                Event::Task(TaskEvent::Changed { after, .. }) => match after.phase {
                    task::TaskPhase::Running { cell } => Some(cell),
                    _ => None,
                },
                // After a restart even a drained cell may adopt its work, so only its capacity is checked.
                Event::Lrp(LrpEvent::Adopted { .. }) | Event::Task(TaskEvent::Adopted { .. }) => {
                    has_placed = true;
                    None
                }
                _ => None,
            };

            let Some(incarnation) = target_cell else { continue };
            has_placed = true;
            judged();
            let is_drained = [&committed.before, &committed.after].iter().all(|state| {
                let node = state.record(incarnation.node);
                node.is_none_or(|node| node.draining || node.leaving)
            });
            let takes_new_work =
                self.cells.get(&incarnation).is_some_and(|cell| !cell.silent && !cell.evacuating);
            if is_drained || !takes_new_work {
                return Err(format!("at {} {incarnation:?} gets {event:?}", committed.index));
            }
        }
        if has_placed { check_capacity(committed) } else { Ok(()) }
    }
}

/// Fails if the work on a cell exceeds its capacity.
fn check_capacity(committed: &Committed) -> Result<(), String> {
    let state = &committed.after;
    for (node, cell) in state.lrps.cells() {
        let used = used(state, cell);
        if !used.is_within(cell.capacity) {
            return Err(format!(
                "at {} cell {node} has {:?} and {used:?} is used",
                committed.index, cell.capacity
            ));
        }
    }
    Ok(())
}
