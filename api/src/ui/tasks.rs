//! `/ui/tasks`: the list of tasks, with the parameters of `/ui/processes`. `/ui/tasks/{guid}`: one task.

use capstan_model::{
    auth::projects::ObjectKind,
    ids::NodeId,
    machine::state::State,
    processes::{
        lrp::{actual::ActualKey, guid::Guid},
        task::{Task, TaskPhase},
    },
    time::Timestamp,
};
use capstan_types::receptor::OutputLine;
use capstan_ui::{
    page::Page,
    pages::tasks::{self as ui, ListedTask, ROWS_MAX, TaskDetail, Tasks},
};

use super::{PageInput, processes::filter};
use crate::{
    context::{
        Context,
        ports::{OutputFrom, ReadOutput},
    },
    http::{
        error::{ApiError, OutputError, lrps::LrpRefusal},
        times::utc,
    },
    ops::{
        instance_output::{self, of_version},
        lrps::shapes::task_state,
        machines,
    },
};

/// The most lines of output on the page of a task.
const LINES_MAX: usize = 200;

/// Renders one page of the tasks that match the filter in the query, and that the caller may see.
pub(super) fn list(input: &PageInput) -> Result<Page, ApiError> {
    let state = input.view.state();
    let filter = filter(&input.query)?;
    let is_wanted = |task: &Task| {
        let has_problem =
            task.phase == TaskPhase::Pending || task.completed().is_some_and(|end| end.outcome.failed);
        let is_after_cursor = filter.after.as_deref().is_none_or(|after| task.guid.as_str() > after);
        let is_in_domain = filter.domain.as_deref().is_none_or(|domain| *task.definition.domain == *domain);
        is_after_cursor
            && is_in_domain
            && (has_problem || !filter.only_problems)
            && input.objects.has(ObjectKind::Task, task.guid.as_str())
    };
    let wanted = state.tasks.iter().filter(|task| is_wanted(task));
    // One more row shows whether others follow.
    let mut list: Vec<ListedTask> = wanted.take(ROWS_MAX + 1).map(|task| listed(state, task)).collect();
    let has_more = list.len() > ROWS_MAX;
    list.truncate(ROWS_MAX);
    Ok(ui::page(&Tasks { filter, list, has_more, now: input.now }))
}

/// Renders the page of a task with its last output. A removed task has a page as long as its output exists.
pub(super) async fn one(input: &PageInput, guid: &str) -> Result<Page, ApiError> {
    let state = input.view.state();
    let no_such_task = || LrpRefusal::NoSuchTask { guid: guid.to_owned() };
    let parsed: Guid = guid.parse().map_err(|_| no_such_task())?;
    let task = state.tasks.get(guid);
    let key = ActualKey::new(&parsed, ReadOutput::TASK_INDEX);
    let output = match task.map(|task| (task, task.cell())) {
        // The task has no cell to read from.
        Some((_, None)) => Ok(Vec::new()),
        Some((task, Some(cell))) => newest(&input.api, task.created_at, cell.node, key)
            .await
            .map_err(|error| error.message(&state.names())),
        // The task is not in the state, but its output may remain.
        None => {
            let lines = instance_output::last_lines(&input.api, &input.view, &key, None, LINES_MAX).await?;
            if lines.is_empty() {
                return Err(no_such_task().into());
            }
            Ok(lines)
        }
    };
    Ok(ui::task_page(&TaskDetail {
        guid: guid.to_owned(),
        task: task.map(|task| listed(state, task)),
        ended_at: task.and_then(|task| task.completed()).map(|end| utc(end.at)),
        output,
    }))
}

/// The last lines of a task, the oldest first.
pub(super) async fn newest(
    api: &Context,
    since: Timestamp,
    node: NodeId,
    key: ActualKey,
) -> Result<Vec<OutputLine>, OutputError> {
    let last = OutputFrom::Lines { since: None, tail: Some(LINES_MAX as u64) };
    // An earlier task with this guid may have written to the same files.
    let from = of_version::not_before(Some(since), last);
    let mut selection = ReadOutput { key, from, stream: None, grep: None, version: None };
    let mut lines = Vec::new();
    loop {
        let page = api.parts.output.read(node, selection.clone()).await?;
        lines.extend(page.lines.iter().take(LINES_MAX - lines.len()).map(instance_output::to_wire));
        if page.is_last || lines.len() == LINES_MAX {
            return Ok(lines);
        }
        selection.from = OutputFrom::Place(page.next);
    }
}

fn listed(state: &State, task: &Task) -> ListedTask {
    let outcome = task.completed().map(|completed| &completed.outcome);
    ListedTask {
        guid: task.guid.to_string(),
        domain: task.definition.domain.to_string(),
        state: task_state(task),
        node: task.cell().map(|cell| cell.node.0),
        node_name: task.cell().and_then(|cell| machines::name(state, cell.node)),
        created_at: utc(task.created_at),
        failure: outcome.filter(|outcome| outcome.failed).map(|outcome| outcome.failure_reason.to_string()),
    }
}
