//! `/ui/compose`: the list of compose stacks. `/ui/compose/{name}`: one of them.

mod activity;

use std::collections::BTreeSet;

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    backups::view,
    machine::{rejection::Rejection, state::State},
    processes::{
        compose::{Stack, releases, service_of},
        lrp::{actual::ActualKey, cell::parse_cell_id, desired::DesiredRecord},
    },
    time::Timestamp,
};
use capstan_types::cluster::{BackupSubject, ComposeRelease, ComposeTask, ReleaseResult};
use capstan_ui::{
    page::Page,
    pages::compose::{self as ui, ComposeDetail, StackBackups, TaskOutput},
};
use futures::future::{join, join_all};

use super::{PageInput, named, tasks};
use crate::{
    context::ports::{OutputFrom, ReadOutput},
    http::error::ApiError,
    ops::{self, instance_output::first_page},
};

/// The most tasks whose output a page reads.
const TASKS_SHOWN: usize = 16;
const BACKUPS_SHOWN: usize = 5;

pub(super) fn list(input: &PageInput) -> Page {
    let stacks = releases::projects(input.view.state(), |name| input.objects.has(ObjectKind::Domain, name));
    let summaries = stacks.iter().filter(|stack| !stack.is_removed()).map(releases::Project::summary);
    let rows = summaries.map(|project| {
        let has_outage =
            !project.unready.is_empty() && !activity::health(input, &project, false).outages.is_empty();
        (project, has_outage)
    });
    ui::list(&named::select(input, rows, |(project, _)| &project.name))
}

/// Builds the page of one stack, with its URLs, volumes, task output, backups, health, graphs and logs.
pub(super) async fn one(input: &PageInput, name: &str) -> Result<Page, ApiError> {
    let state = input.view.state();
    let project = releases::project(state, name).map_err(Rejection::from)?.detail();
    let lrps = || {
        project
            .running
            .iter()
            .filter_map(|(name, service)| Some((name, state.lrps.desired(&service.process_guid)?)))
    };
    let urls: BTreeSet<String> = lrps()
        .flat_map(|(_, lrp)| ops::ingress::routes_of(state, lrp))
        .filter_map(|route| route.url)
        .collect();

    let volumes = state.volumes.iter().filter(|(name, _)| {
        let belongs_to_stack = project.record.volumes.contains_key(name.as_str())
            || lrps().any(|(_, lrp)| lrp.definition.sandbox.mounts(name));
        belongs_to_stack && input.objects.has(ObjectKind::Volume, name.as_str())
    });
    let volumes = volumes.map(|(name, volume)| ops::volumes::to_wire(state, name, volume)).collect();

    let mut outputs = Vec::new();
    for (service, task) in project.record.tasks.iter().take(TASKS_SHOWN) {
        outputs.push(task_output(input, name, service, task));
    }
    let tasks = join_all(outputs).await;

    let refused = input.missing_role(Operation::WriteLrps, None, input.owner(ObjectKind::Domain, name));
    let backups = backups(state, name, input.api.parts.clock.wall());
    let health = activity::health(input, &project, !urls.is_empty());
    let focus = activity::focus(&input.query)?;
    let (history, output) =
        join(activity::history(input, &project, focus.clone()), activity::output(input, &project, focus))
            .await;
    Ok(ui::page(&ComposeDetail {
        project,
        urls,
        health,
        history: history?,
        output: output?,
        volumes,
        tasks,
        backups,
        refused,
    }))
}

/// The newest backups of a stack. `None` if the cluster has no repository.
fn backups(state: &State, stack: &str, now: Timestamp) -> Option<StackBackups> {
    state.backups.repository()?;
    let subject = BackupSubject::Stack(stack.to_owned());
    let newest = state.backups.catalog_of(&subject).rev().take(BACKUPS_SHOWN);
    Some(StackBackups {
        summary: view::overview(state, |other| *other == subject, now).subjects.pop().unwrap_or_default(),
        newest: newest.map(|record| view::entry(state, record)).collect(),
    })
}

/// Reads the newest output of a stack's task. There are no lines if the task has no `output_since`, or the reader may
/// not see it.
async fn task_output(input: &PageInput, project: &str, service: &str, task: &ComposeTask) -> TaskOutput {
    let guid = capstan_model::processes::compose::guid_of(project, service);
    let since = task.output_since.and_then(|at| at.unix_nanos().try_into().ok()).map(Timestamp);
    let read = async {
        let (Ok(parsed_guid), Some(since)) = (guid.parse(), since) else { return Ok(Vec::new()) };
        if !input.objects.has(ObjectKind::Task, &guid) {
            return Ok(Vec::new());
        }
        let key = ActualKey::new(&parsed_guid, ReadOutput::TASK_INDEX);
        let from = OutputFrom::Lines { since: None, tail: Some(1) };
        let last_line_query = ReadOutput { key: key.clone(), from, stream: None, grep: None, version: None };
        let state = input.view.state();
        // The record lacks the cell if the task ended before its client saw it. Then search for its output.
        let known_node = parse_cell_id(&task.cell_id).or_else(|| Some(state.tasks.get(&guid)?.cell()?.node));
        let node = match known_node {
            Some(node) => node,
            None => {
                let located = first_page(&input.api, &input.view, &last_line_query).await;
                let (node, _page) = located.map_err(|error| error.to_string())?;
                node
            }
        };
        tasks::newest(&input.api, since, node, key).await.map_err(|error| error.message(&state.names()))
    };
    let lines = read.await;
    TaskOutput { service: service.to_owned(), guid, failure: task.failure.clone(), lines }
}

/// The service that an LRP runs, and the last good release with the LRP's target version. `None` for an LRP that
/// belongs to no stack.
pub(super) fn stack_service(state: &State, desired: &DesiredRecord) -> Option<ui::StackService> {
    let service = service_of(desired)?;
    let version = state.lrps.rollout(desired.guid.as_str()).map(|rollout| rollout.wanted);
    let releases = state.compose.get(&desired.definition.domain).map(Stack::entries).unwrap_or_default();
    let has_version = |release: &&ComposeRelease| {
        release.result == ReleaseResult::Succeeded
            && release.services.get(&service).map(|released| released.version) == version
    };
    let release = releases.into_iter().rfind(has_version).map(|release| release.number);
    Some(ui::StackService { service, release })
}
