use capstan_model::processes::task::{Task, TaskPhase};
use capstan_types::receptor as wire;

use super::cell_id;
use crate::http::times::unix_nanos;

/// Shows `result_file`, which Diego leaves out. Hides the cell of an ended task, as Diego does.
pub(crate) fn task(task: &Task) -> wire::Task {
    let mut manifest = task.definition.manifest(&task.guid);
    let egress_rules = std::mem::take(&mut manifest.egress_rules);
    let outcome = task.completed().map(|completed| completed.outcome.clone()).unwrap_or_default();
    let cell = if task.completed().is_none() { task.cell() } else { None };
    wire::Task {
        manifest,
        extras: task.definition.sandbox.to_extras(),
        cell_id: cell.map(|cell| cell_id(cell.node)).unwrap_or_default(),
        created_at: unix_nanos(task.created_at),
        failed: outcome.failed,
        failure_reason: outcome.failure_reason.to_string(),
        result: outcome.result.to_string(),
        state: task_state(task),
        egress_rules,
    }
}

pub(crate) fn task_state(task: &Task) -> wire::TaskState {
    match task.phase {
        TaskPhase::Pending => wire::TaskState::Pending,
        TaskPhase::Running { .. } => wire::TaskState::Running,
        TaskPhase::Completed(_) => wire::TaskState::Completed,
        TaskPhase::Resolving(_) => wire::TaskState::Resolving,
    }
}
