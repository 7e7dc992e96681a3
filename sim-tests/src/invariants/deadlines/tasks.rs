//! The deadlines of tasks, which are those of Diego.

use std::time::Duration;

use capstan_model::{
    ids::NodeId,
    processes::task::{Task, TaskCompletion, TaskPhase},
};

use super::{
    AT_ONCE, Duty,
    instances::{FIRST_AUCTION_WITHIN, PULLED_WITHIN},
};
use crate::{
    instances::{Unit, UnitId, UnitProcess},
    world::Conditions,
};

/// A task that has ended is removed after this time.
const KEPT_FOR: Duration = Duration::from_secs(120);
/// A callback without a response is called again after this time.
const CALLED_WITHIN: Duration = Duration::from_secs(30);
/// The time from SIGTERM to SIGKILL.
const KILLED_WITHIN: Duration = Duration::from_secs(12);

pub(super) fn duties(conditions: &Conditions) -> Vec<Duty> {
    let mut duties = Vec::new();
    for task in conditions.state.tasks.iter() {
        if let Some((within, condition)) = task_deadline(conditions, task) {
            let age = task.updated_at.since(task.created_at);
            duties.push(Duty::new(
                within,
                format!("task {}, last changed at the age of {age:.1?}, {condition}", task.guid),
            ));
        }
    }
    duties.extend(conditions.units.iter().filter_map(|process| orphan_process_duty(conditions, process)));
    duties
}

/// Returns the deadline and the condition that must end for a task; `None` if nothing is due.
fn task_deadline(conditions: &Conditions, task: &Task) -> Option<(Duration, &'static str)> {
    let is_old = |end: &TaskCompletion| end.at.after(KEPT_FOR) <= conditions.log_time;
    match &task.phase {
        TaskPhase::Pending if conditions.may_suspend_moves() => None,
        TaskPhase::Pending => Some((FIRST_AUCTION_WITHIN, "waits for a node")),
        TaskPhase::Running { cell } if conditions.state.lrps.host_of(*cell).is_none() => {
            Some((AT_ONCE, "has lost its node, but counts as running"))
        }
        TaskPhase::Running { cell } => {
            let id = UnitId::Task(task.guid.clone(), task.created_at);
            let is_idle = conditions.is_working(*cell)
                && conditions.units.iter().all(|process| process.unit.id() != id);
            is_idle.then_some((PULLED_WITHIN, "has no process, but counts as running"))
        }
        TaskPhase::Completed(end) | TaskPhase::Resolving(end) if is_old(end) => {
            Some((AT_ONCE, "ended two minutes ago, and is not removed"))
        }
        TaskPhase::Completed(_) => {
            let has_callback = conditions.state.callbacks().any(|called| called.guid == task.guid);
            has_callback.then_some((AT_ONCE, "waits for its callback"))
        }
        TaskPhase::Resolving(_) => Some((CALLED_WITHIN, "waits for the response to its callback")),
    }
}

fn orphan_process_duty(conditions: &Conditions, process: &UnitProcess) -> Option<Duty> {
    let Unit::Task { guid, created_at } = &process.unit else { return None };
    let task = conditions.state.tasks.get(guid.as_str()).filter(|task| task.created_at == *created_at);
    let has_ended = task.is_none_or(|task| task.completed().is_some());
    let is_due = has_ended && conditions.is_node_working(NodeId(process.node));
    is_due.then(|| Duty::new(KILLED_WITHIN, format!("{process} runs, although the task has ended")))
}
