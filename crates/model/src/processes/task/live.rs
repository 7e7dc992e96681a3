//! All tasks in State. Events change them, their rows and their indexes together.

use std::{collections::BTreeMap, sync::Arc};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3;

use super::{definition::TaskDefinition, indexes::Indexes, live_rows};
use crate::{
    ids::{Incarnation, NodeId},
    machine::{
        maps::{diff, set_or_remove},
        rows::RowSink,
    },
    processes::lrp::{Lrps, cell::UsedResources, event::LrpEvent, guid::Guid},
    time::Timestamp,
};

/// A one-off task in the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub guid: Guid,
    pub definition: Arc<TaskDefinition>,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub phase: TaskPhase,
}

/// The lifecycle phase of a one-off task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskPhase {
    /// The task waits for a cell.
    Pending,
    Running {
        /// The incarnation that received the task.
        cell: Incarnation,
    },
    /// The task has ended, with or without success.
    Completed(TaskCompletion),
    /// The task has ended, and its callback is being called.
    Resolving(TaskCompletion),
}

/// Where, when and how a task ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskCompletion {
    /// `None` if the task never ran.
    pub cell: Option<Incarnation>,
    /// The time at which the task ended. Calls of the callback do not change it.
    pub at: Timestamp,
    pub outcome: TaskResult,
}

/// The outcome of a task: its result, or the reason for its failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskResult {
    pub failed: bool,
    /// Empty unless the task has failed.
    pub failure_reason: Arc<str>,
    /// The text of the result file.
    pub result: Arc<str>,
}

/// The part of a task that is written again at each change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskRow {
    pub(super) created_at: Timestamp,
    pub(super) updated_at: Timestamp,
    pub(super) phase: TaskPhase,
}

/// A change of a task. All are public except [`TaskEvent::Adopted`].
#[derive(Debug, Clone, PartialEq)]
pub enum TaskEvent {
    Created(Arc<Task>),
    Changed {
        before: Arc<Task>,
        after: Arc<Task>,
    },
    Removed(Arc<Task>),
    /// A node has restarted, and kept this task. Only the incarnation in the task changes.
    Adopted {
        guid: Guid,
        cell: Incarnation,
    },
}

/// All one-off tasks in the replicated state, with their indexes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tasks {
    pub(super) by_guid: OrdMap<Guid, Arc<Task>>,
    pub(super) indexes: Indexes,
    /// The incarnations that run tasks, and whose cell has ended. It follows from the tasks and the cells.
    pub(super) ended_cells: OrdSet<Incarnation>,
    /// Definitions whose second row is still to come; empty outside a load.
    pub(super) loading: BTreeMap<Guid, TaskDefinition>,
}

impl Task {
    /// `None` until the task has ended.
    pub fn completed(&self) -> Option<&TaskCompletion> {
        match &self.phase {
            TaskPhase::Completed(completed) | TaskPhase::Resolving(completed) => Some(completed),
            TaskPhase::Pending | TaskPhase::Running { .. } => None,
        }
    }

    /// The cell that runs the task, or did.
    pub fn cell(&self) -> Option<Incarnation> {
        match &self.phase {
            TaskPhase::Pending => None,
            TaskPhase::Running { cell } => Some(*cell),
            TaskPhase::Completed(completed) | TaskPhase::Resolving(completed) => completed.cell,
        }
    }

    /// Returns an id for this run of the task, like the guid of an instance. It includes the creation time, because a
    /// later task may have the same guid. Guardians keep the id across upgrades of the binary, so the formula must
    /// never change.
    pub fn instance_guid(&self) -> u128 {
        let mut bytes = self.created_at.0.to_be_bytes().to_vec();
        bytes.extend_from_slice(self.guid.as_str().as_bytes());
        xxh3::xxh3_128(&bytes)
    }

    /// The task after its node has restarted and kept it.
    fn adopted_by(&self, cell: Incarnation) -> Self {
        assert!(matches!(self.phase, TaskPhase::Running { .. }), "only a running task is adopted");
        Self { phase: TaskPhase::Running { cell }, ..self.clone() }
    }

    pub(super) fn row(&self) -> TaskRow {
        TaskRow { created_at: self.created_at, updated_at: self.updated_at, phase: self.phase.clone() }
    }
}

impl TaskPhase {
    /// Whether a task in this phase may enter the next one.
    pub fn may_become(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Pending, Self::Running { .. } | Self::Completed(_)) => true,
            (Self::Running { .. }, Self::Completed(_)) => true,
            (Self::Completed(_), Self::Resolving(_)) => true,
            // The callback was not called in time.
            (Self::Resolving(_), Self::Completed(_)) => true,
            (_, Self::Pending)
            | (Self::Running { .. } | Self::Completed(_) | Self::Resolving(_), Self::Running { .. })
            | (Self::Pending | Self::Running { .. } | Self::Resolving(_), Self::Resolving(_))
            | (Self::Completed(_), Self::Completed(_)) => false,
        }
    }
}

/// The numbers of tasks, by phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TaskCounts {
    pub pending: usize,
    pub running: usize,
    pub completed: usize,
    /// Tasks whose callback is being called.
    pub resolving: usize,
}

impl Tasks {
    /// Reads only the sizes of indexes, so it is fast.
    pub fn counts(&self) -> TaskCounts {
        let indexes = &self.indexes;
        let resolving = indexes.resolving.len();
        TaskCounts {
            pending: indexes.pending.len(),
            running: indexes.by_cell.len(),
            completed: indexes.done.len() - resolving,
            resolving,
        }
    }

    pub fn get(&self, guid: &str) -> Option<&Arc<Task>> {
        self.by_guid.get(guid)
    }

    /// Whether no task has changed between two states. Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.by_guid.ptr_eq(&before.by_guid)
    }

    /// Returns the nodes whose running tasks have changed since `before`. It may include other nodes, and duplicates.
    pub(crate) fn cells_changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> {
        let tasks = diff(&before.by_guid, &self.by_guid).flat_map(|(_, old, new)| old.into_iter().chain(new));
        tasks.filter(|task| task.completed().is_none()).filter_map(|task| Some(task.cell()?.node))
    }

    pub fn len(&self) -> usize {
        self.by_guid.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_guid.is_empty()
    }

    /// Ordered by guid.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.by_guid.values()
    }

    /// The tasks that wait for a cell, oldest first.
    pub fn pending(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.indexes.pending.iter().filter_map(|(_, guid)| self.by_guid.get(guid))
    }

    /// Ordered by guid.
    pub fn on_cell(&self, cell: Incarnation) -> impl Iterator<Item = &Arc<Task>> {
        self.indexes.on_cell(cell).filter_map(|guid| self.by_guid.get(guid))
    }

    /// The tasks that run on any incarnation of a node.
    pub(crate) fn on_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        self.cells_of(node).flat_map(|cell| self.on_cell(cell))
    }

    /// The incarnations of a node that run tasks.
    fn cells_of(&self, node: NodeId) -> impl Iterator<Item = Incarnation> {
        let cells = self.indexes.used.range(Incarnation { node, boot: 0, nonce: 0 }..).map(|(cell, _)| *cell);
        cells.take_while(move |cell| cell.node == node)
    }

    /// Updates `ended_cells`, the incarnations that have running tasks although their cell has ended, after an event
    /// about a cell or the restart of its node. `lrps` already includes the event.
    pub(crate) fn follow(&mut self, lrps: &Lrps, event: &LrpEvent) {
        let node = match event {
            LrpEvent::CellChanged(cell) => cell.incarnation.node,
            LrpEvent::CellEnded { incarnation } => incarnation.node,
            LrpEvent::Restarted { node, .. } => *node,
            _ => return,
        };
        for cell in self.cells_of(node).collect::<Vec<_>>() {
            match lrps.host_of(cell) {
                Some(_) => self.ended_cells.remove(&cell),
                None => self.ended_cells.insert(cell),
            };
        }
    }

    /// See [`crate::machine::state::State::callbacks`].
    pub(crate) fn callbacks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.indexes.callbacks.iter().filter_map(|(_, guid)| self.by_guid.get(guid))
    }

    pub fn count_on(&self, cell: Incarnation) -> u32 {
        u32::try_from(self.used(cell).containers).unwrap_or(u32::MAX)
    }

    /// The resources that tasks take of a cell, without those of instances.
    pub fn used(&self, cell: Incarnation) -> UsedResources {
        self.indexes.used.get(&cell).copied().unwrap_or_default()
    }

    pub(crate) fn evolve(&mut self, event: &TaskEvent, sink: &mut RowSink) {
        self.evolve_into(event, Some(sink));
    }

    /// Applies an event to a copy that has no rows.
    pub(super) fn apply_to_copy(&mut self, event: &TaskEvent) {
        self.evolve_into(event, None);
    }

    fn evolve_into(&mut self, event: &TaskEvent, sink: Option<&mut RowSink>) {
        match event {
            TaskEvent::Created(task) => self.set(&task.guid, Some(task), sink),
            TaskEvent::Changed { before, after } => {
                let from = &before.phase;
                let to = &after.phase;
                assert!(from.may_become(to), "task {} went from {from:?} to {to:?}", after.guid);
                self.set(&after.guid, Some(after), sink);
            }
            TaskEvent::Removed(task) => self.set(&task.guid, None, sink),
            TaskEvent::Adopted { guid, cell } => {
                let task = self.by_guid.get(guid).expect("only a task that exists is adopted");
                let adopted = Arc::new(task.adopted_by(*cell));
                self.set(guid, Some(&adopted), sink);
            }
        }
    }

    /// Stores the task `after`, or removes it if that is `None`, and updates the indexes and, with a `sink`, the rows.
    fn set(&mut self, guid: &Guid, after: Option<&Arc<Task>>, sink: Option<&mut RowSink>) {
        let before = set_or_remove(&mut self.by_guid, guid.clone(), after.cloned());
        if let Some(before) = &before {
            self.indexes.remove(before);
            // `ended_cells` only lists cells that still run tasks.
            if let Some(cell) = before.cell().filter(|cell| !self.indexes.used.contains_key(cell)) {
                self.ended_cells.remove(&cell);
            }
        }
        if let Some(after) = after {
            self.indexes.add(after);
        }
        if let Some(sink) = sink {
            live_rows::replace(guid, before.as_deref(), after.map(|after| &**after), sink);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_programs_know_a_task_by_the_same_number() {
        let created_at = Timestamp(7);
        let updated_at = Timestamp(9);
        let guid = "backup".parse().unwrap();
        let definition = Arc::default();
        let task = Task { guid, definition, created_at, updated_at, phase: TaskPhase::Pending };
        assert_eq!(task.instance_guid(), 0x0655_9f27_042d_3d51_0014_d7c6_a4a2_0cc7);
    }
}
