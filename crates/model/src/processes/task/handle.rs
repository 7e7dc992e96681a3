//! Decides on commands about tasks: a refusal, or events.

use std::sync::Arc;

use super::{
    Tasks,
    command::{DesireTask, PlaceTasks, TaskCommand},
    convergence,
    live::{Task, TaskCompletion, TaskEvent, TaskPhase, TaskResult},
};
use crate::{
    ids::Incarnation,
    machine::{
        rejection::{Rejection, check_size},
        state::State,
    },
    placement::auction::Constraints,
    processes::{
        lrp::{command::check_placed_count, guid::Guid},
        volumes,
    },
    time::Timestamp,
};

const TASKS_MAX: usize = 100_000;
pub const RESULT_BYTES_MAX: usize = 10_240;
/// The reporting cell cuts longer ones.
const REASON_BYTES_MAX: usize = 10_240;
const CANCELLED: &str = "task was cancelled";

type Decision = Result<Vec<TaskEvent>, Rejection>;

pub(crate) fn handle(state: &State, at: Timestamp, command: &TaskCommand) -> Decision {
    match command {
        TaskCommand::Desire(desire) => self::desire(state, at, desire),
        TaskCommand::Place(place) => self::place(state, at, place),
        TaskCommand::Ended { guid, cell, outcome, created_at } => {
            ended(state, at, (guid, *created_at), *cell, outcome)
        }
        TaskCommand::Cancel { guid } => cancel(state, at, guid),
        TaskCommand::Delete { guid } => delete(state, guid),
        TaskCommand::Resolving { guid } => resolving(state, at, guid),
        TaskCommand::Resolved { guid } => resolved(state, guid),
        TaskCommand::Converge => Ok(convergence::converge(state, at)),
    }
}

fn desire(state: &State, at: Timestamp, desire: &DesireTask) -> Decision {
    let DesireTask { guid, definition } = desire;
    if state.tasks.get(guid.as_str()).is_some() {
        return Err(Rejection::TaskExists { guid: guid.clone() });
    }
    if state.tasks.len() >= TASKS_MAX {
        return Err(Rejection::too_many("tasks", TASKS_MAX));
    }
    state.secrets.require(&definition.secret_refs())?;
    volumes::require(state, definition.bindings().as_deref())?;
    Ok(vec![TaskEvent::Created(Arc::new(Task {
        guid: guid.clone(),
        definition: definition.clone(),
        created_at: at,
        updated_at: at,
        phase: TaskPhase::Pending,
    }))])
}

/// Starts the placed tasks, and fails those without a cell. Leaves out tasks that have changed since the
/// auction, and those that no longer fit. The next auction takes them.
fn place(state: &State, at: Timestamp, place: &PlaceTasks) -> Decision {
    check_placed_count(place.placements.len() + place.failures.len())?;
    let mut draft = TaskDraft::new(state, at);
    for placement in &place.placements {
        let Some(task) = draft.pending_if_unchanged(&placement.guid, placement.updated_at) else { continue };
        let available = state.lrps.cell_of(placement.cell).filter(|cell| cell.is_available());
        let fits = available.is_some_and(|cell| {
            let mut used = state.lrps.used(placement.cell) + draft.tasks.used(placement.cell);
            used.take(task.definition.needs());
            used.is_within(cell.capacity)
        });
        if fits
            && Constraints::of_task(state, task.guid.as_str(), &task.definition)
                .allows_node(state, placement.cell.node)
        {
            draft.change(&task, TaskPhase::Running { cell: placement.cell });
        }
    }
    for failure in &place.failures {
        if let Some(task) = draft.pending_if_unchanged(&failure.guid, failure.updated_at) {
            sometimes!("a task finds no cell");
            draft.fail(&task, &failure.error);
        }
    }
    Ok(draft.into_events())
}

fn runs_on(phase: &TaskPhase, cell: Incarnation) -> bool {
    let TaskPhase::Running { cell: on } = phase else { return false };
    mutant!("stale-task-report-accepted", return true);
    *on == cell
}

/// Completes a task with the outcome that its cell reports. The report is stale if the task does not run on that
/// cell, or if `created_at` shows that it is about an earlier task with the same guid.
fn ended(
    state: &State,
    at: Timestamp,
    (guid, created_at): (&Guid, Option<Timestamp>),
    cell: Incarnation,
    outcome: &TaskResult,
) -> Decision {
    let task = state.tasks.get(guid.as_str()).filter(|task| runs_on(&task.phase, cell));
    let task = task.filter(|task| created_at.is_none_or(|created_at| created_at == task.created_at));
    sometimes!("the report of a task comes too late", task.is_none());
    let task = task.ok_or_else(|| Rejection::StaleTask { guid: guid.clone() })?;
    check_size("the result of a task", &outcome.result, RESULT_BYTES_MAX)?;
    check_size("the failure of a task", &outcome.failure_reason, REASON_BYTES_MAX)?;
    let mut draft = TaskDraft::new(state, at);
    draft.complete(task, outcome.clone());
    Ok(draft.into_events())
}

/// Ends a task as failed. Its cell stops it, because State no longer lists it as running.
fn cancel(state: &State, at: Timestamp, guid: &Guid) -> Decision {
    let task = find(state, guid)?;
    if task.completed().is_some() {
        return Err(Rejection::TaskOver { guid: guid.clone() });
    }
    sometimes!("a task is cancelled while a cell does it", task.cell().is_some());
    let mut draft = TaskDraft::new(state, at);
    draft.fail(task, &CANCELLED.into());
    Ok(draft.into_events())
}

fn delete(state: &State, guid: &Guid) -> Decision {
    let task = find(state, guid)?;
    match task.phase {
        TaskPhase::Completed(_) => Ok(vec![TaskEvent::Removed(task.clone())]),
        TaskPhase::Pending | TaskPhase::Running { .. } | TaskPhase::Resolving(_) => {
            Err(Rejection::TaskNotDeletable { guid: guid.clone() })
        }
    }
}

fn resolving(state: &State, at: Timestamp, guid: &Guid) -> Decision {
    let task = find(state, guid)?;
    let TaskPhase::Completed(completed) = &task.phase else {
        return Err(Rejection::StaleTask { guid: guid.clone() });
    };
    let mut draft = TaskDraft::new(state, at);
    draft.change(task, TaskPhase::Resolving(completed.clone()));
    Ok(draft.into_events())
}

fn resolved(state: &State, guid: &Guid) -> Decision {
    let task = find(state, guid)?;
    match task.phase {
        TaskPhase::Resolving(_) => Ok(vec![TaskEvent::Removed(task.clone())]),
        TaskPhase::Pending | TaskPhase::Running { .. } | TaskPhase::Completed(_) => {
            Err(Rejection::StaleTask { guid: guid.clone() })
        }
    }
}

fn find<'a>(state: &'a State, guid: &Guid) -> Result<&'a Arc<Task>, Rejection> {
    state.tasks.get(guid.as_str()).ok_or_else(|| Rejection::NoSuchTask { guid: guid.clone() })
}

/// Collects the events of one command, and applies them to a copy of the tasks.
pub(super) struct TaskDraft {
    pub(super) tasks: Tasks,
    at: Timestamp,
    events: Vec<TaskEvent>,
}

impl TaskDraft {
    pub(super) fn new(state: &State, at: Timestamp) -> Self {
        Self { tasks: state.tasks.clone(), at, events: vec![] }
    }

    pub(super) fn into_events(self) -> Vec<TaskEvent> {
        self.events
    }

    /// A waiting task, unless it has changed since the auction.
    fn pending_if_unchanged(&self, guid: &Guid, updated_at: Timestamp) -> Option<Arc<Task>> {
        let task = self.tasks.get(guid.as_str())?;
        let is_unchanged = task.phase == TaskPhase::Pending && task.updated_at == updated_at;
        is_unchanged.then(|| task.clone())
    }

    pub(super) fn change(&mut self, before: &Arc<Task>, phase: TaskPhase) {
        let after = Arc::new(Task { phase, updated_at: self.at, ..(**before).clone() });
        self.record(TaskEvent::Changed { before: before.clone(), after });
    }

    pub(super) fn remove(&mut self, task: &Arc<Task>) {
        self.record(TaskEvent::Removed(task.clone()));
    }

    pub(super) fn fail(&mut self, task: &Arc<Task>, reason: &Arc<str>) {
        self.complete(task, TaskResult { failed: true, failure_reason: reason.clone(), result: "".into() });
    }

    fn complete(&mut self, task: &Arc<Task>, outcome: TaskResult) {
        let completed = TaskCompletion { cell: task.cell(), at: self.at, outcome };
        self.change(task, TaskPhase::Completed(completed));
    }

    fn record(&mut self, event: TaskEvent) {
        self.tasks.apply_to_copy(&event);
        self.events.push(event);
    }
}
