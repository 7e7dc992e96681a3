//! The lines of a timeline about long-running processes, their cells, and tasks.

use capstan_client::words::count;
use capstan_model::processes::{
    lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase, Presence, StopCause},
        cell::Cell,
        event::LrpEvent,
        restart::Restart,
        rollout::{UpdateNews, UpdateStep},
    },
    task::{TaskEvent, TaskPhase},
};

use super::{Line, because};
use crate::{instances::short_guid, ledger::Committed};

/// Describes an event of an LRP, an instance or a cell. Returns `None` for events that the timeline leaves out.
pub(super) fn of_event(event: &LrpEvent, committed: &Committed) -> Option<Line> {
    let instance_line = |key: &ActualKey, presence: &Presence, news: String| {
        let copy = if *presence == Presence::Evacuating { "the old copy of " } else { "" };
        Line::about(&key.guid, format!("{copy}{key} {news}"))
    };
    Some(match event {
        LrpEvent::DesiredCreated(lrp) => Line::about(
            &lrp.guid,
            format!("LRP {} is created with {}", lrp.guid, count(lrp.instances().into(), "instance")),
        ),
        LrpEvent::DesiredChanged { before, after } if before.instances() != after.instances() => Line::about(
            &after.guid,
            format!("LRP {} is scaled to {}", after.guid, count(after.instances().into(), "instance")),
        ),
        LrpEvent::DesiredRemoved(lrp) => Line::about(&lrp.guid, format!("LRP {} is removed", lrp.guid)),
        LrpEvent::ActualCreated { key, presence, actual }
        | LrpEvent::ActualChanged { key, presence, after: actual, .. } => {
            instance_line(key, presence, of_phase(actual))
        }
        LrpEvent::ActualRemoved { key, presence, actual } => {
            instance_line(key, presence, format!("loses its record{}", of_instance(actual)))
        }
        LrpEvent::StopAsked { key, presence, cause } => {
            let cause = match cause {
                StopCause::Retired => "is no longer desired",
                StopCause::Killed => "was killed",
                StopCause::Renewed => "makes way for another version",
            };
            instance_line(key, presence, format!("has to stop, because it {cause}"))
        }
        LrpEvent::Stranded { key, new_value } => {
            let news = match new_value {
                Some(actual) => format!("may still run on an unreachable node{}", of_instance(actual)),
                None => "is no longer expected on an unreachable node".to_owned(),
            };
            instance_line(key, &Presence::Ordinary, news)
        }
        LrpEvent::Prepared { key, version } => {
            instance_line(key, &Presence::Ordinary, format!("has the image of version {version}"))
        }
        LrpEvent::Updated(news) => Line::about(&news.guid, of_update(news)),
        LrpEvent::CellChanged(cell) => Line::context(of_cell(cell, committed)?),
        LrpEvent::Restarted { node, new_value } => Line::context(match new_value {
            Some(Restart::Away { .. }) => format!("node {node} announces a restart, and keeps its instances"),
            Some(Restart::Over { kept, lost, .. }) => {
                format!(
                    "node {node} is back from its restart; it kept {kept} instances and tasks, and lost {lost}"
                )
            }
            None => format!("the cluster no longer waits for the restart of node {node}"),
        }),
        _ => return None,
    })
}

/// Describes the phase of an instance, as the end of a sentence whose subject is that instance.
fn of_phase(actual: &ActualRecord) -> String {
    let instance = of_instance(actual);
    match &actual.phase {
        InstancePhase::Unclaimed { placement_error }
            if actual.crash_count > 0 && placement_error.is_empty() =>
        {
            format!("waits for a node after crash {}{}", actual.crash_count, because(&actual.crash_reason))
        }
        InstancePhase::Unclaimed { placement_error } => {
            format!("waits for a node{}", because(placement_error))
        }
        InstancePhase::Claimed { stopping: None, .. } => format!("is placed{instance}"),
        InstancePhase::Claimed { .. } => format!("gets no more traffic{instance}"),
        InstancePhase::Running { .. } if actual.is_idle() => format!("has exited, and stays down{instance}"),
        InstancePhase::Running { .. } => format!("is healthy{instance}"),
        InstancePhase::Crashed => {
            format!("backs off after crash {}{}", actual.crash_count, because(&actual.crash_reason))
        }
    }
}

fn of_instance(actual: &ActualRecord) -> String {
    let Some(instance) = actual.instance() else { return String::new() };
    let guid = short_guid(instance.instance_guid);
    format!(" (instance {guid}, version {}, node {})", actual.version, instance.cell.node)
}

fn of_update(news: &UpdateNews) -> String {
    let step = match &news.step {
        UpdateStep::Begun { .. } => "begins".to_owned(),
        UpdateStep::Waiting => "waits for a promotion".to_owned(),
        UpdateStep::Promoted { .. } => "is promoted".to_owned(),
        UpdateStep::Complete => "is complete".to_owned(),
        UpdateStep::Failed { reason, back_to: None } => format!("fails{}", because(reason)),
        UpdateStep::Failed { reason, back_to: Some(good) } => {
            format!("fails, and reverts to version {good}{}", because(reason))
        }
    };
    format!("the update of LRP {} to version {} {step}", news.guid, news.version)
}

/// Says that a cell becomes unreachable, or reachable again. The events of nodes already tell of starts and drains.
fn of_cell(cell: &Cell, committed: &Committed) -> Option<String> {
    let was_silent = committed.before.lrps.cell_of(cell.incarnation).is_some_and(|before| before.silent);
    let node = cell.incarnation.node;
    match (was_silent, cell.silent) {
        (false, true) => Some(format!("the leader declares node {node} unreachable")),
        (true, false) => Some(format!("the leader reaches node {node} again")),
        _ => None,
    }
}

pub(super) fn of_task(event: &TaskEvent) -> Option<Line> {
    let (task, news) = match event {
        TaskEvent::Created(task) => (task, "is created".to_owned()),
        TaskEvent::Removed(task) => (task, "is removed".to_owned()),
        TaskEvent::Adopted { .. } => return None,
        TaskEvent::Changed { after, .. } => {
            let news = match &after.phase {
                TaskPhase::Pending => "waits for a node".to_owned(),
                TaskPhase::Running { cell } => format!("is placed on node {}", cell.node),
                TaskPhase::Completed(end) if end.outcome.failed => {
                    format!("has failed{}", because(&end.outcome.failure_reason))
                }
                TaskPhase::Completed(_) => "is complete".to_owned(),
                TaskPhase::Resolving(_) => "calls its callback".to_owned(),
            };
            (after, news)
        }
    };
    Some(Line::about(&task.guid, format!("task {} {news}", task.guid)))
}
