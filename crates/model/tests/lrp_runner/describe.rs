//! Events and records as scripts show them.

use std::fmt::Write;

use capstan_model::processes::{
    lrp::{
        actual::{ActualKey, ActualRecord, Group, InstancePhase, Presence},
        convergence,
        event::LrpEvent,
        restart::Restart,
        rollout,
    },
    task::{self, Task, TaskEvent},
};

pub(crate) fn describe_event(event: &LrpEvent) -> String {
    let name = |key: &ActualKey, presence: &Presence| match presence {
        Presence::Ordinary => key.to_string(),
        Presence::Evacuating => format!("{key} evacuating"),
    };
    match event {
        LrpEvent::DesiredCreated(desired) => {
            format!("{} desired, {} instances", desired.guid, desired.instances())
        }
        LrpEvent::DesiredChanged { before, after } => format!(
            "{} changed, {} -> {} instances, tag {}",
            after.guid,
            before.instances(),
            after.instances(),
            after.tag.index
        ),
        LrpEvent::DesiredRemoved(desired) => format!("{} desired no more", desired.guid),
        LrpEvent::ActualCreated { key, presence, actual } => {
            format!("{} created: {}", name(key, presence), describe_actual(actual))
        }
        LrpEvent::ActualChanged { key, presence, before, after } => {
            let same_epoch = before.tag.epoch == after.tag.epoch && after.tag.index == before.tag.index + 1;
            assert!(same_epoch, "a change counts the tag on");
            format!("{}: {} -> {}", name(key, presence), state_of(before), describe_actual(after))
        }
        LrpEvent::ActualRemoved { key, presence, actual } => {
            format!("{} removed: {}", name(key, presence), state_of(actual))
        }
        LrpEvent::StopAsked { key, presence, cause } => {
            format!("{} is to stop: {cause:?}", name(key, presence))
        }
        LrpEvent::Attached { key, .. } => format!("{key} has an address"),
        LrpEvent::CrashedAgain { key, .. } => format!("{key} crashed again"),
        LrpEvent::Adopted { key, presence, cell } => {
            format!("{} now belongs to {}.{}", name(key, presence), cell.node, cell.boot)
        }
        LrpEvent::Stranded { key, new_value } => {
            format!("{key} is {}stranded", if new_value.is_some() { "" } else { "no longer " })
        }
        LrpEvent::Prepared { key, version } => format!("{key} has prepared version {version}"),
        LrpEvent::Restarted { node, new_value } => match new_value {
            Some(Restart::Away { until, .. }) => format!("node {node} is away until {} s", until.as_secs()),
            Some(Restart::Over { kept, lost, .. }) => {
                format!("node {node} is back: kept {kept}, lost {lost}")
            }
            None => format!("node {node} is not waited for"),
        },
        LrpEvent::DomainFresh { domain, until } => {
            let until = until.map_or("for ever".to_owned(), |at| format!("until {} s", at.as_secs()));
            format!("domain {domain} fresh {until}")
        }
        LrpEvent::DomainExpired { domain } => format!("domain {domain} expired"),
        LrpEvent::CellChanged(cell) => format!(
            "cell {}.{}: silent {}, evacuating {}",
            cell.incarnation.node, cell.incarnation.boot, cell.silent, cell.evacuating
        ),
        LrpEvent::CellEnded { incarnation } => {
            format!("cell {}.{} ended", incarnation.node, incarnation.boot)
        }
        LrpEvent::VersionChanged { guid, number, new_value } => {
            let change = if new_value.is_some() { "stored" } else { "dropped" };
            format!("{guid}: version {number} {change}")
        }
        LrpEvent::RolloutChanged { guid, new_value: None } => format!("{guid}: no update"),
        LrpEvent::RolloutChanged { guid, new_value: Some(new_value) } => {
            let good = new_value.good.map_or("none".to_owned(), |good| good.to_string());
            format!("{guid} leads to version {}, good is {good}: {:?}", new_value.wanted, new_value.stage)
        }
        LrpEvent::Updated(news) => {
            let label = if news.label.is_empty() { String::new() } else { format!(" ({})", news.label) };
            format!("{}, version {}{label}: {:?}", news.guid, news.version, news.step)
        }
    }
}

pub(crate) fn describe_step(step: &convergence::ConvergenceStep) -> String {
    match step {
        convergence::ConvergenceStep::Replace { key, presence } => format!("replace {key} {presence:?}"),
        convergence::ConvergenceStep::Evacuate { key } => format!("evacuate {key}"),
        convergence::ConvergenceStep::Restart { key } => format!("restart {key}"),
        convergence::ConvergenceStep::GiveUp { node } => format!("give up node {node}"),
        convergence::ConvergenceStep::Update(step) => match step {
            rollout::RolloutStep::Renew { key, version } => format!("renew {key} with version {version}"),
            rollout::RolloutStep::Retire { key } => format!("end the old copy of {key}"),
            rollout::RolloutStep::TakeBack { key } => format!("take back the old copy of {key}"),
            rollout::RolloutStep::Turn { guid, turn } => format!("{guid}: {turn:?}"),
        },
    }
}

pub(crate) fn describe_task_event(event: &TaskEvent) -> String {
    match event {
        TaskEvent::Created(task) => format!("{} created", describe_task(task)),
        TaskEvent::Changed { after, .. } => describe_task(after),
        TaskEvent::Removed(task) => format!("{} removed", describe_task(task)),
        TaskEvent::Adopted { guid, cell } => {
            format!("task {guid} now belongs to {}.{}", cell.node, cell.boot)
        }
    }
}

pub(crate) fn describe_task(task: &Task) -> String {
    let on = task.cell().map_or(String::new(), |cell| format!(" on {}.{}", cell.node, cell.boot));
    let state = match &task.phase {
        task::TaskPhase::Pending => "PENDING",
        task::TaskPhase::Running { .. } => "RUNNING",
        task::TaskPhase::Completed(_) => "COMPLETED",
        task::TaskPhase::Resolving(_) => "RESOLVING",
    };
    let outcome = task.completed().map(|completed| &completed.outcome);
    let outcome = outcome.map_or(String::new(), |outcome| {
        format!(", failed {} {:?}, result {:?}", outcome.failed, outcome.failure_reason, outcome.result)
    });
    format!("task {} {state}{on}{outcome}, since {} s", task.guid, task.updated_at.as_secs())
}

pub(crate) fn describe_group(group: &Group) -> String {
    let (first, _) = group.resolved(None).unwrap();
    let mut records: Vec<_> = group.records().collect();
    records.sort_by_key(|(presence, _)| *presence != first);
    let records = records.into_iter().map(|(presence, actual)| match presence {
        Presence::Ordinary => describe_actual(actual),
        Presence::Evacuating => format!("evacuating {}", describe_actual(actual)),
    });
    records.collect::<Vec<_>>().join(" | ")
}

fn state_of(actual: &ActualRecord) -> &'static str {
    match actual.phase {
        InstancePhase::Unclaimed { .. } => "UNCLAIMED",
        InstancePhase::Claimed { .. } => "CLAIMED",
        InstancePhase::Running { .. } => "RUNNING",
        InstancePhase::Crashed => "CRASHED",
    }
}

fn describe_actual(actual: &ActualRecord) -> String {
    let mut text = state_of(actual).to_owned();
    if let Some(instance) = actual.instance() {
        let cell = instance.cell;
        write!(text, " i{} on {}.{}", instance.instance_guid, cell.node, cell.boot).unwrap();
    }
    match &actual.phase {
        InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            write!(text, " ({placement_error})").unwrap();
        }
        InstancePhase::Running { net, .. } if net.is_idle => text += " idle",
        InstancePhase::Running { net, .. } => {
            write!(text, " at {}:{}", net.address, net.ports[0].host_port).unwrap();
        }
        _ => {}
    }
    write!(text, ", tag {}, since {} s", actual.tag.index, actual.since.as_secs()).unwrap();
    if actual.version > 1 {
        write!(text, ", version {}", actual.version).unwrap();
    }
    if actual.crash_count > 0 {
        write!(text, ", crash {} {:?}", actual.crash_count, actual.crash_reason).unwrap();
    }
    if capstan_model::processes::lrp::crash::Restarts::of(actual).has_run {
        text += ", has run";
    }
    if let Some(cause) = actual.stopping() {
        write!(text, ", is to stop: {cause:?}").unwrap();
    }
    text
}
