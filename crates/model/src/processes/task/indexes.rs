//! Lookups over tasks, for auctions and cells. They follow from the tasks and are not stored.

use imbl::{OrdMap, OrdSet};

use super::live::{Task, TaskPhase};
use crate::{
    ids::Incarnation,
    processes::lrp::{cell::UsedResources, guid::Guid},
    time::Timestamp,
};

/// The secondary indexes over tasks.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Indexes {
    /// Tasks that wait for a cell, oldest first.
    pub(super) pending: OrdSet<(Timestamp, Guid)>,
    pub(super) by_cell: OrdSet<(Incarnation, Guid)>,
    /// The resources that the tasks of a cell take; absent without tasks.
    pub(super) used: OrdMap<Incarnation, UsedResources>,
    /// Complete tasks, by the time at which they ended.
    pub(super) done: OrdSet<(Timestamp, Guid)>,
    /// Complete tasks with a callback, by the time of their last change.
    pub(super) callbacks: OrdSet<(Timestamp, Guid)>,
    /// Tasks whose callback is being called, by the time of their last change.
    pub(super) resolving: OrdSet<(Timestamp, Guid)>,
}

impl Indexes {
    pub(super) fn add(&mut self, task: &Task) {
        if let TaskPhase::Running { cell } = task.phase {
            self.by_cell.insert((cell, task.guid.clone()));
            self.used.entry(cell).or_default().take(task.definition.needs());
        }
        for (set, at) in self.time_indexes_of(task) {
            set.insert((at, task.guid.clone()));
        }
    }

    pub(super) fn remove(&mut self, task: &Task) {
        if let TaskPhase::Running { cell } = task.phase {
            self.by_cell.remove(&(cell, task.guid.clone()));
            let used = self.used.get_mut(&cell).expect("each task on a cell was counted");
            used.give_back(task.definition.needs());
            if used.containers == 0 {
                self.used.remove(&cell);
            }
        }
        for (set, at) in self.time_indexes_of(task) {
            set.remove(&(at, task.guid.clone()));
        }
    }

    pub(super) fn on_cell(&self, cell: Incarnation) -> impl Iterator<Item = &Guid> {
        let from = (cell, Guid::lowest());
        self.by_cell.range(from..).take_while(move |(on, _)| *on == cell).map(|(_, guid)| guid)
    }

    /// Returns the time-ordered indexes that list a task in its current phase, each with the timestamp of its entry.
    fn time_indexes_of(&mut self, task: &Task) -> Vec<(&mut OrdSet<(Timestamp, Guid)>, Timestamp)> {
        match &task.phase {
            TaskPhase::Pending => vec![(&mut self.pending, task.created_at)],
            TaskPhase::Running { .. } => vec![],
            TaskPhase::Completed(completed) => {
                let mut held = vec![(&mut self.done, completed.at)];
                if !task.definition.completion_callback_url.is_empty() {
                    held.push((&mut self.callbacks, task.updated_at));
                }
                held
            }
            TaskPhase::Resolving(completed) => {
                vec![(&mut self.done, completed.at), (&mut self.resolving, task.updated_at)]
            }
        }
    }
}
