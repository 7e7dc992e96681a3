//! The deadlines of `docs/guides/retries.md`, `running-steps.md` and `spreading.md`.

use std::time::Duration;

use capstan_model::{
    cluster::nodes::NodeRecord,
    ids::Incarnation,
    placement::auction::parts,
    requests::{
        build::chain::JobPlace,
        command::PartPlacement,
        job::{JobPhase, takes_slot},
        placement::adoption::DetachedWork,
        request::{LiveRequest, RequestState},
        spec::Wait,
    },
    time::Timestamp,
};

use super::{AT_ONCE, Duty, instances::PULLED_WITHIN};
use crate::{processes::Process, world::Conditions};

/// The leader looks for hosts at least this often.
const PLACED_WITHIN: Duration = Duration::from_secs(5);
/// The time from SIGTERM to SIGKILL.
const KILLED_WITHIN: Duration = Duration::from_secs(10);

/// Lists the duties about live requests, their jobs, the steps of hosts that have ended, and jobs that wait for a host.
pub(super) fn duties(conditions: &Conditions) -> Vec<Duty> {
    let state = &conditions.state;
    let mut duties = Vec::new();
    for live in state.requests.iter() {
        let request = live.id();
        if let Some(condition) = overdue_condition(conditions, live) {
            duties.push(Duty::new(AT_ONCE, format!("request {request} {condition}")));
        }
        for place in live.chain().places() {
            let Some((within, condition)) = job_deadline(conditions, live, place) else { continue };
            let spec = live.chain().job(place);
            let try_no = live.job_at(place).try_no;
            let job = format!("try {try_no} of {} (job {}) in request {request}", spec.name, spec.id);
            duties.push(Duty::new(within, format!("{job} {condition}")));
        }
    }

    for DetachedWork { host, grace } in state.detached() {
        // Clocks may drift by a tenth in both directions.
        let within = (grace + conditions.timing.kill) * 11 / 9;
        let condition =
            format!("start {} of node {} has ended, and its steps still wait", host.boot, host.node);
        duties.push(Duty::new(within, condition));
    }

    if state.requests.has_waiting_parts() {
        for PartPlacement { request, job, .. } in parts::plan(state, &|host| !conditions.is_working(host)) {
            let condition =
                format!("job {job} in request {request} has no host, although a node has room for it");
            duties.push(Duty::new(PLACED_WITHIN, condition));
        }
    }
    duties
}

/// Describes what the cluster should have done about a request by now, as the rest of a sentence that starts with the
/// request. Returns `None` if nothing is overdue.
fn overdue_condition(conditions: &Conditions, live: &LiveRequest) -> Option<&'static str> {
    let state = &conditions.state;
    let progress = &live.progress;
    let has_passed = |time: Option<Timestamp>| time.is_some_and(|time| time <= conditions.log_time);
    let has_ended =
        |owner: Incarnation| state.record(owner.node).is_none_or(|it| it.lost || it.incarnation != owner);
    let suspended_until =
        progress.suspended_at.zip(state.suspended_max(conditions.log_time)).map(|(at, max)| at.after(max));
    if progress.owner.is_some_and(has_ended) {
        Some("belongs to a node that has ended")
    } else if live.state() == RequestState::Suspended && has_able_server(conditions, live) {
        Some("is suspended, although a server could run it")
    } else if has_passed(suspended_until) && !state.requests.awaits_stopped_work(live) {
        Some("has been suspended for suspended_hours, and does not end")
    } else if has_passed(live.starts_at()) {
        Some("has reached its start time, and does not start")
    } else if has_passed(live.deadline()) {
        Some("has exceeded its timeout, and is not stopped")
    } else {
        None
    }
}

/// Whether an available server offers all job types that the owner of this request must run.
fn has_able_server(conditions: &Conditions, live: &LiveRequest) -> bool {
    let is_able = |server: &NodeRecord| {
        server.is_available() && live.owner_types().iter().all(|job_type| server.offers(job_type))
    };
    conditions.state.nodes.values().any(|server| is_able(server))
}

/// The whole wait of a job that is between two tries.
fn retry_wait(live: &LiveRequest, place: JobPlace) -> Duration {
    let first = live.chain().job(place).retry_wait.as_ref().map_or(Duration::ZERO, Wait::duration);
    let earlier_waits = live.job_at(place).tries_failed.saturating_sub(1);
    let backoff = live.policy.jobs.get(&place).and_then(|policy| policy.backoff.as_ref());
    backoff.map_or(first, |backoff| backoff.wait_after(first, earlier_waits))
}

/// Returns the deadline and the condition that must end for a job; `None` if nothing is due.
fn job_deadline(
    conditions: &Conditions,
    live: &LiveRequest,
    place: JobPlace,
) -> Option<(Duration, &'static str)> {
    let spec = live.chain().job(place);
    let job = live.job_at(place);
    let has_working_host = live.runs_on(place).is_some_and(|host| conditions.is_working(host));
    let belongs_to_try =
        |it: &Process| (it.key.request, it.key.job, it.key.try_no) == (live.id(), spec.id, job.try_no);
    let has_timed_out = live.try_deadline(place).is_some_and(|deadline| deadline <= conditions.log_time);
    match job.phase {
        JobPhase::RetryWait { until } if until <= conditions.log_time && may_start_jobs(conditions, live) => {
            // The owner times the wait with its monotonic clock, so a leap of log time does not shorten it.
            let within = if conditions.has_leapt { retry_wait(live, place) } else { AT_ONCE };
            Some((within, "has had its backoff, and is not retried"))
        }
        JobPhase::Awaiting { .. } if has_timed_out => {
            Some((AT_ONCE, "has exceeded its timeout, and still waits"))
        }
        _ if !has_working_host => None,
        JobPhase::Running { .. } if has_timed_out => {
            Some((AT_ONCE, "has exceeded its timeout, and is not stopped"))
        }
        JobPhase::Running { .. }
            if takes_slot(&spec.job_type) && !conditions.processes.iter().any(belongs_to_try) =>
        {
            Some((PULLED_WITHIN, "counts as running, but has no process"))
        }
        JobPhase::Overdue { .. } => Some((KILLED_WITHIN, "has timed out, and does not end")),
        _ => None,
    }
}

fn may_start_jobs(conditions: &Conditions, live: &LiveRequest) -> bool {
    let owner = live.progress.owner.filter(|owner| conditions.is_working(*owner));
    let is_available =
        owner.and_then(|owner| conditions.state.record(owner.node)).is_some_and(NodeRecord::is_available);
    is_available && live.control.paused.is_none()
}
