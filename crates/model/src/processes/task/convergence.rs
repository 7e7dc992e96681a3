//! Steps that follow from time and lost cells. Time limits and messages are Diego's.
//!
//! The leader proposes `Converge` as long as there is a step. Apply lists the steps again, and does the first
//! [`STEPS_MAX`]. In a restored cluster, all waits begin at its release.

use std::{sync::Arc, time::Duration};

use imbl::OrdSet;

use super::{
    Task,
    handle::TaskDraft,
    live::{TaskEvent, TaskPhase},
};
use crate::{machine::state::State, processes::lrp::guid::Guid, time::Timestamp};

/// The most steps of one command.
pub const STEPS_MAX: usize = 256;
/// A task that waits for a cell for longer has failed.
pub const STARTED_WITHIN: Duration = Duration::from_secs(30 * 60);
/// A complete task is removed after this time, even if its result was never read.
pub const KEPT_FOR: Duration = Duration::from_secs(120);
/// If a callback takes longer, it is called again.
pub const CALLED_WITHIN: Duration = Duration::from_secs(30);

const NOT_STARTED: &str = "not started within time limit";
const CELL_LOST: &str = "cell disappeared before completion";

/// One reconciliation step for a task, due to a timeout or a lost node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskConvergenceStep {
    /// The cell is gone, so the task has failed. A cell that is only silent may still finish it, and so may
    /// the guardian of a node that restarts.
    Lost(Arc<Task>),
    /// The task has waited too long, and has failed.
    NotStarted(Arc<Task>),
    /// The task was complete for long enough, and is removed.
    Forget(Arc<Task>),
    /// The callback was not called in time. The task is complete again.
    CallAgain(Arc<Task>),
}

/// The steps that are due, at most one for a task.
pub fn steps(state: &State, at: Timestamp) -> impl Iterator<Item = TaskConvergenceStep> {
    let tasks = &state.tasks;
    let mut ended_cells = tasks.ended_cells.iter();
    mutant!("lost-tasks-kept", ended_cells.by_ref().for_each(drop));
    let lost = ended_cells.flat_map(|cell| tasks.on_cell(*cell)).cloned().map(TaskConvergenceStep::Lost);
    let not_started =
        due(state, &tasks.indexes.pending, STARTED_WITHIN, at).map(TaskConvergenceStep::NotStarted);
    let forgotten = due(state, &tasks.indexes.done, KEPT_FOR, at).map(TaskConvergenceStep::Forget);
    let is_within_retention =
        move |task: &Arc<Task>| task.completed().is_some_and(|done| !state.has_waited(done.at, KEPT_FOR, at));
    let overdue_callbacks =
        due(state, &tasks.indexes.resolving, CALLED_WITHIN, at).filter(is_within_retention);
    lost.chain(not_started).chain(forgotten).chain(overdue_callbacks.map(TaskConvergenceStep::CallAgain))
}

/// Returns the earliest time at which a task exceeds a time limit, so that a step is due.
pub fn next_due(state: &State) -> Option<Timestamp> {
    let indexes = &state.tasks.indexes;
    let earliest_start = state.earliest_wait_start()?;
    let time_limits =
        [(&indexes.pending, STARTED_WITHIN), (&indexes.done, KEPT_FOR), (&indexes.resolving, CALLED_WITHIN)];
    let deadline = |since: Timestamp, limit| since.max(earliest_start).after(limit);
    time_limits
        .into_iter()
        .filter_map(|(set, limit)| set.get_min().map(|(since, _)| deadline(*since, limit)))
        .min()
}

/// Returns the tasks in `set` whose timestamp is at least `age` old at the time `at`, oldest first.
fn due<'a>(
    state: &'a State,
    set: &'a OrdSet<(Timestamp, Guid)>,
    age: Duration,
    at: Timestamp,
) -> impl Iterator<Item = Arc<Task>> + 'a {
    let due = set.iter().take_while(move |(since, _)| state.has_waited(*since, age, at));
    due.filter_map(|(_, guid)| state.tasks.get(guid.as_str()).cloned())
}

/// Fails all running tasks when State becomes that of a new cluster, because their cells belong to the old one.
pub(crate) fn fail_running(state: &State, at: Timestamp) -> Vec<TaskEvent> {
    let mut draft = TaskDraft::new(state, at);
    let running = state.tasks.iter().filter(|task| matches!(task.phase, TaskPhase::Running { .. }));
    for task in running {
        draft.fail(task, &CELL_LOST.into());
    }
    draft.into_events()
}

pub(super) fn converge(state: &State, at: Timestamp) -> Vec<TaskEvent> {
    let mut draft = TaskDraft::new(state, at);
    for step in steps(state, at).take(STEPS_MAX) {
        match step {
            TaskConvergenceStep::Lost(task) => {
                sometimes!("the cell of a task is lost");
                draft.fail(&task, &CELL_LOST.into());
            }
            TaskConvergenceStep::NotStarted(task) => draft.fail(&task, &NOT_STARTED.into()),
            TaskConvergenceStep::Forget(task) => draft.remove(&task),
            TaskConvergenceStep::CallAgain(task) => {
                sometimes!("a callback is due again");
                let completed = task.completed().expect("it is being resolved").clone();
                draft.change(&task, TaskPhase::Completed(completed));
            }
        }
    }
    draft.into_events()
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::TaskConvergenceStep as Step;
