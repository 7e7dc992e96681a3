//! A sentence and a next command for each thing that needs a person.

use capstan_client::{
    attention::{Attention, FAILED_WITHIN},
    cluster::{
        ComposeProject, LrpSummary, OpenUpdate, PendingApproval, ReleaseFailureKind, RequestDetail,
        TriggerEntry, UpdateStage,
    },
    doctor::{Finding, Problem},
    spin_cycle::UtcTime,
};

use super::report::{Item, Part};
use crate::text::{quoted, time::ago, when::When};

pub(super) fn finding(finding: &Finding) -> Item {
    let Finding { code, problem, evidence, next, outage_of, .. } = finding;
    // Only the evidence has the cause of an outage, and the names of workers.
    let is_of_workers =
        matches!(code, Problem::UnreachableWorkers | Problem::WorkerAlarm | Problem::WorkerBinary);
    let problem =
        if outage_of.is_some() || is_of_workers { format!("{problem}: {evidence}") } else { problem.clone() };
    let consequences = finding.consequences.iter().map(|consequence| consequence.problem.clone()).collect();
    Item { part: Part::Cluster, problem, next: next.clone(), consequences }
}

pub(super) fn approval(approval: &PendingApproval, now: UtcTime) -> Item {
    let PendingApproval { request_id, request_type, job_id, name, message, since, .. } = approval;
    let question = if message.is_empty() { String::new() } else { format!(": {message}") };
    Item {
        part: Part::Approvals,
        problem: format!(
            "request {request_type} asked for approval of {name} {}{question}",
            ago(*since, now)
        ),
        next: format!("capstan request approve {} {}", quoted(request_id), quoted(job_id)),
        consequences: Vec::new(),
    }
}

/// The stack that has an LRP, and the name of the service there.
fn service_of<'a>(guid: &str, stacks: &'a [ComposeProject]) -> Option<(&'a ComposeProject, &'a str)> {
    stacks.iter().find_map(|stack| {
        let (service, _) = stack.running.iter().find(|(_, running)| running.process_guid == guid)?;
        Some((stack, service.as_str()))
    })
}

/// Returns an item if a release has left the stack half deployed, and no release is running.
pub(super) fn mixed(stack: &ComposeProject, now: UtcTime) -> Option<Item> {
    if !stack.mixed || stack.running_release.is_some() {
        return None;
    }
    let release = stack.record.releases.last()?;
    let name = &stack.name;
    let when = release.at.map(|at| format!(", begun {},", ago(at, now))).unwrap_or_default();
    let cause =
        release.failure.as_ref().map(|failure| format!(": {}", failure.headline())).unwrap_or_default();
    Some(Item {
        part: Part::Updates,
        problem: format!(
            "stack {name} is mixed, because release {}{when} has not succeeded{cause}",
            release.number
        ),
        next: format!("capstan compose -p {name} rollback"),
        consequences: Vec::new(),
    })
}

/// Returns an item if the newest release of a stack failed recently, for example in a migration. Returns `None` if
/// another item covers the failure: the stack is mixed, or `attention` has the service that failed.
pub(super) fn failed_release(stack: &ComposeProject, attention: &Attention, now: UtcTime) -> Option<Item> {
    let release = stack.record.releases.last()?;
    let failure = release.failure.as_ref()?;
    let begun_at = release.at?;
    let is_recent = begun_at >= When::Ago(FAILED_WITHIN).from(now);
    // After a cancellation or another command, a person has chosen the state of the stack.
    let is_intended = matches!(failure.kind, ReleaseFailureKind::Cancelled | ReleaseFailureKind::Overtaken);
    let is_settled = stack.running_release.is_none() && !stack.running.is_empty();
    if !is_recent || is_intended || !is_settled || stack.mixed {
        return None;
    }
    let failed_service = stack.running.get(&failure.service);
    if failed_service.is_some_and(|service| has_item(attention, &service.process_guid)) {
        return None;
    }
    let name = &stack.name;
    let when = ago(begun_at, now);
    Some(Item {
        part: Part::Updates,
        problem: format!(
            "release {} of {name}, begun {when}, has failed: {}",
            release.number,
            failure.headline()
        ),
        next: format!("capstan compose -p {name} history"),
        consequences: Vec::new(),
    })
}

/// Whether `attention` already reports a problem of the LRP `guid`.
fn has_item(attention: &Attention, guid: &str) -> bool {
    attention.updates.iter().any(|(open, _)| open.process_guid == guid)
        || attention.processes.iter().any(|lrp| lrp.process_guid == guid)
        || attention.findings.iter().any(|finding| finding.outage_of.as_deref() == Some(guid))
}

/// Describes an update that has failed or is unfinished. The failed update of a stack's service is described in terms
/// of the stack and its release; any other in terms of the LRP and its versions.
pub(super) fn update(open: &OpenUpdate, stacks: &[ComposeProject], now: UtcTime) -> Item {
    let OpenUpdate { process_guid: guid, update } = open;
    if let Some((stack, service)) = service_of(guid, stacks)
        && let Some(failed) = &update.failed
    {
        let release = stack
            .record
            .release_at(failed.at)
            .map_or("an earlier release".to_owned(), |release| format!("release {}", release.number));
        let outcome = match update.stage {
            UpdateStage::Halted => "its update has stopped",
            UpdateStage::Complete => "it runs as before",
            _ => "it goes back",
        };
        let when = ago(failed.at, now);
        return Item {
            part: Part::Updates,
            problem: format!(
                "service {service} of {}: {release} failed {when}, {outcome}: {}",
                stack.name, failed.reason
            ),
            next: format!("capstan compose -p {} logs {}", stack.name, quoted(service)),
            consequences: Vec::new(),
        };
    }

    let (what, command) = match &update.failed {
        _ if update.stage == UpdateStage::Waiting => (update.to_string(), "promote"),
        Some(failed) => {
            let outcome = match update.stage {
                UpdateStage::Halted => "the update has stopped".to_owned(),
                UpdateStage::Complete => format!("version {} is back", update.version),
                _ => format!("it returns to version {}", update.version),
            };
            let when = ago(failed.at, now);
            (format!("version {} failed {when}, {outcome}: {}", failed.version, failed.reason), "show")
        }
        None => (update.to_string(), "show"),
    };
    let next = format!("capstan lrp {command} {}", quoted(guid));
    Item { part: Part::Updates, problem: format!("process {guid}: {what}"), next, consequences: Vec::new() }
}

pub(super) fn process(lrp: &LrpSummary, stacks: &[ComposeProject]) -> Item {
    let LrpSummary { process_guid: guid, running, wanted, problem, .. } = lrp;
    let (name, next) = match service_of(guid, stacks) {
        Some((ComposeProject { name, .. }, service)) => (
            format!("service {service} of {name}"),
            format!("capstan compose -p {name} ps {}", quoted(service)),
        ),
        None => (format!("process {guid}"), format!("capstan lrp explain {}", quoted(guid))),
    };
    Item {
        part: Part::Processes,
        problem: format!("{name} runs {running} of {wanted}: {problem}"),
        next,
        consequences: Vec::new(),
    }
}

pub(super) fn failure(request: &RequestDetail, now: UtcTime) -> Item {
    let when = ago(request.finished_at.unwrap_or(request.created_at), now);
    let how = match request.jobs.iter().find(|job| job.state == "FAIL") {
        _ if request.timed_out_at.is_some() => format!("timed out {when}"),
        Some(job) => format!("failed {when} at {}", job.name),
        None => format!("failed {when}"),
    };
    Item {
        part: Part::FailedRequests,
        problem: format!("request {} {how}", request.kind),
        next: format!("capstan request show {}", quoted(&request.id)),
        consequences: Vec::new(),
    }
}

pub(super) fn paused(entry: &TriggerEntry, now: UtcTime) -> Option<Item> {
    let pause = entry.paused.as_ref()?;
    let by = if pause.by.is_empty() { String::new() } else { format!(" by {}", pause.by) };
    // The server's clock may be ahead, and the pause must not appear to be in the future.
    let paused_at = pause.since.min(now);
    Some(trigger(entry, &format!("was paused{by} {}", ago(paused_at, now)), "resume"))
}

pub(super) fn missed(entry: &TriggerEntry, now: UtcTime) -> Option<Item> {
    let miss = entry.open_miss()?;
    Some(trigger(entry, &format!("missed a start {}: {}", ago(miss.at, now), miss.reason), "show"))
}

fn trigger(entry: &TriggerEntry, what: &str, command: &str) -> Item {
    let name = format!("{}/{}", entry.request, entry.name);
    let next = format!("capstan trigger {command} {}", quoted(&name));
    Item { part: Part::Triggers, problem: format!("trigger {name} {what}"), next, consequences: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_about_workers_names_them() {
        let problem = |code| finding(&Finding::new(code, "1 of 2 workers is unreachable", "w1", "")).problem;
        assert_eq!(problem(Problem::UnreachableWorkers), "1 of 2 workers is unreachable: w1");
        assert_eq!(problem(Problem::SlowDisk), "1 of 2 workers is unreachable");
    }
}
