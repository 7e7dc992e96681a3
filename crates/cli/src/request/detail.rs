//! Shows the parts of a request that Spin Cycle does not have: specs, timeout, pause, retries and approvals.

use capstan_client::{
    cluster::{ApprovalDecision, AwaitedApproval, RequestDetail},
    spin_cycle::UtcTime,
};

use crate::text::{escape, time::when, version::short};

/// Formats the details that a request has, such as its trigger, timeout and approvals, one per line. `kept_jobs` counts
/// the jobs that a retry has kept.
pub(super) fn lines(request: &RequestDetail, kept_jobs: usize, now: UtcTime) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add_fact = |name: &str, value: String| lines.push(format!("{name:<10}{value}"));
    if let Some(specs) = &request.specs {
        add_fact("specs", format!("version {}", short(specs)));
    }
    if let Some(trigger) = &request.trigger {
        add_fact("trigger", escape::line(trigger));
    }
    if let Some(priority) = request.priority {
        add_fact("priority", priority.to_string());
    }
    if let Some(waits) = request.waits.as_ref().and_then(|waits| waits.turn(now)) {
        add_fact("pending", escape::line(&waits));
    }
    if request.closing {
        add_fact("stopped", "the steps of finally still run; --force stops them too".to_owned());
    }
    if let Some(timeout) = &request.timeout {
        let until = match (request.timed_out_at, request.deadline) {
            (Some(at), _) => format!(", ran out {}", when(at, now)),
            (None, Some(deadline)) => format!(", until {}", when(deadline, now)),
            (None, None) => String::new(),
        };
        add_fact("timeout", format!("{timeout}{until}"));
    }
    if let Some(pause) = &request.paused {
        add_fact("paused", format!("{}since {}", by(&pause.by), when(pause.since, now)));
    }
    if let Some(retry_of) = &request.retry_of {
        add_fact("retry of", format!("{retry_of}, {kept_jobs} jobs kept"));
    }
    for retry in &request.retried_by {
        add_fact("retried", format!("as {retry}"));
    }
    if request.state != "FAIL"
        && let Some(later) = &request.superseded_by
    {
        add_fact("outdated", format!("superseded by {later}"));
    }
    for decision in &request.decisions {
        add_fact("decided", decided(decision, request, now));
    }
    for awaited in &request.awaiting {
        add_fact("waiting", waiting(awaited, now));
        // Suggest the id, because several jobs may share a name, and a shell may split a name.
        add_fact("", format!("capstan request approve {} {}", request.id, awaited.job_id));
    }
    lines
}

fn waiting(awaited: &AwaitedApproval, now: UtcTime) -> String {
    let name = escape::line(&awaited.name);
    let message = if awaited.message.is_empty() {
        String::new()
    } else {
        format!(": {}", escape::line(&awaited.message))
    };
    let until =
        awaited.deadline.map_or_else(String::new, |deadline| format!(", until {}", when(deadline, now)));
    format!("{name} for approval{message} (since {}{until})", when(awaited.since, now))
}

fn decided(decision: &ApprovalDecision, request: &RequestDetail, now: UtcTime) -> String {
    let job = request.jobs.iter().find(|job| job.id == decision.job_id);
    let name = escape::line(job.map_or(&decision.job_id, |job| &job.name));
    let verb = if decision.approved { "approved" } else { "rejected" };
    let comment = if decision.comment.is_empty() {
        String::new()
    } else {
        format!(": {}", escape::line(&decision.comment))
    };
    format!("{name} {verb} {}{}{comment}", by(&decision.by), when(decision.at, now))
}

fn by(caller: &str) -> String {
    if caller.is_empty() { String::new() } else { format!("by {} ", escape::line(caller)) }
}
