//! Commands about tasks. The log stores them, so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{definition::TaskDefinition, live::TaskResult};
use crate::{ids::Incarnation, machine::encoding::added, processes::lrp::guid::Guid, time::Timestamp};

/// A command about tasks. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskCommand {
    Desire(Arc<DesireTask>),
    /// The result of an auction. Tasks that have changed since the auction are left out.
    Place(Box<PlaceTasks>),
    /// A task has ended on its cell. A repeat is refused.
    Ended {
        guid: Guid,
        /// The incarnation that received the task.
        cell: Incarnation,
        outcome: TaskResult,
        /// Tells the task from a later one with the same guid. Set from [`crate::machine::versions::V4`] on.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        created_at: Option<Timestamp>,
    },
    Cancel {
        guid: Guid,
    },
    /// Refused unless the task is complete.
    Delete {
        guid: Guid,
    },
    /// The leader is about to call the callback. A repeat is refused.
    Resolving {
        guid: Guid,
    },
    /// The callback was called, and the task is removed. A repeat is refused.
    Resolved {
        guid: Guid,
    },
    /// Does the first of the steps that [`super::convergence::steps`] lists. The leader proposes it as long
    /// as there are any.
    Converge,
}

/// The command that creates a one-off task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DesireTask {
    /// Refused if another task has it.
    pub guid: Guid,
    pub definition: Arc<TaskDefinition>,
}

/// The command that records the scheduler's placements of tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceTasks {
    /// Together with the failures at most [`crate::processes::lrp::command::PLACED_MAX`].
    pub placements: Vec<TaskPlacement>,
    /// These tasks have failed.
    pub failures: Vec<TaskPlacementFailure>,
}

/// The scheduler's choice of a node for a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPlacement {
    pub guid: Guid,
    /// The time of the task's last change, as the auction saw it.
    pub updated_at: Timestamp,
    pub cell: Incarnation,
}

/// A task for which the scheduler found no node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskPlacementFailure {
    pub guid: Guid,
    /// The time of the task's last change, as the auction saw it.
    pub updated_at: Timestamp,
    /// For people to read.
    pub error: Arc<str>,
}

impl TaskCommand {
    /// Whether it has a natural key that makes repeats harmless, so that it needs no session.
    pub fn has_natural_key(&self) -> bool {
        match self {
            Self::Place(_)
            | Self::Ended { .. }
            | Self::Resolving { .. }
            | Self::Resolved { .. }
            | Self::Converge => true,
            Self::Desire(_) | Self::Cancel { .. } | Self::Delete { .. } => false,
        }
    }
}
