//! `GET /api/v1/status/running`: the jobs that run now, with the status that they report.
//!
//! Jobs that wait for a retry, a slot or a machine are listed too. The status of a job comes from the node
//! that runs it, and is empty if that node does not respond in time, or is not among the first 100.

use std::collections::BTreeMap;

use capstan_model::{
    ids::{JobId, RequestId},
    machine::state::State,
    requests::{
        build::chain::{JobPlace, JobSpec},
        job::{Job, JobPhase, is_child},
        placement::parts::HostNeeds,
        request::{LiveRequest, RequestState},
    },
};
use capstan_types::spin_cycle::{JobStatus, RunningStatus};

use super::requests;
use crate::{
    context::{Context, VisibleObjects, read},
    http::{error::ApiError, query, request::RequestHead, response::Response, times::unix_nanos},
    ops::{machines, requests::shapes},
};

/// The status that running jobs report.
type Statuses = BTreeMap<(RequestId, JobId), String>;

/// Why no machine can host the jobs with some needs. Many jobs share them, and finding a reason scans all machines.
struct UnmatchedReasons<'a> {
    state: &'a State,
    reasons: BTreeMap<&'a HostNeeds, Option<String>>,
}

impl<'a> UnmatchedReasons<'a> {
    /// Returns the status of a job that waits for a machine, because its own is away or because none meets its needs.
    /// Returns `None` for any other job.
    fn status(&mut self, live: &'a LiveRequest, place: JobPlace) -> Option<String> {
        let state = self.state;
        let reason = state.why_detached(live, place).or_else(|| {
            let needs = &**live.awaited_host(place)?;
            self.reasons.entry(needs).or_insert_with(|| state.why_no_host(needs)).clone()
        })?;
        Some(format!("(waiting for a machine) {reason}"))
    }
}

/// Responds with the active jobs of all visible running requests, oldest first, and with the summaries of those
/// requests. `requestId` limits both to one request and its children.
pub(crate) async fn running(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let requested_id = query::non_empty(head.query, "requestId");
    let view = read::view(&api.parts.cluster, head).await?;
    let state = view.state();
    let visible = VisibleObjects::requests(&view, head);
    let running_requests: Vec<&LiveRequest> = state
        .requests
        .in_state(RequestState::Running)
        .filter(|live| visible.has_project(live.policy.project.as_deref()))
        .filter(|live| {
            requested_id.as_ref().is_none_or(|requested_id| live.root().to_string() == **requested_id)
        })
        .collect();
    let is_single_request = requested_id.is_some() && running_requests.len() == 1;
    let statuses = statuses(api, &running_requests, is_single_request).await;

    let mut status = RunningStatus { jobs: Vec::new(), requests: BTreeMap::new() };
    let mut unmatched = UnmatchedReasons { state, reasons: BTreeMap::new() };
    for live in running_requests {
        let jobs = live.chain().places().zip(live.jobs());
        let active_jobs = jobs.filter(|(_, (spec, job))| job.phase.is_active() && !is_child(&spec.job_type));
        status.jobs.extend(active_jobs.map(|(place, (spec, job))| {
            let listed = job_status(live, place, spec, job, &statuses);
            JobStatus { status: unmatched.status(live, place).unwrap_or(listed.status), ..listed }
        }));
        // The jobs of a child count as those of its root.
        let live = state.requests.get(&live.root()).unwrap_or(live);
        let mut summary = shapes::summary(&live.summary(), &state.nodes);
        summary.jr_url = String::new();
        status.requests.insert(live.id().to_string(), summary);
    }
    status.jobs.sort_by_key(|job| job.started_at);
    Ok(requests::response(head, &view, &status))
}

/// Asks the nodes of these requests for the status of their jobs. With `only_one`, they report only on the first
/// request.
async fn statuses(api: &Context, wanted: &[&LiveRequest], only_one: bool) -> Statuses {
    let nodes = machines::nodes_to_query_for(wanted);
    if nodes.is_empty() {
        return Statuses::new();
    }
    let request = if only_one { wanted.first().map(|live| live.id()) } else { None };
    let reported = api.parts.live_status.statuses(nodes, request).await;
    reported.into_iter().map(|job| ((job.request, job.job), job.status)).collect()
}

/// Describes an active job. A running one shows the status that it has reported. Any other shows why it waits, and the
/// request's start time if its phase has no time of its own.
fn job_status(
    live: &LiveRequest,
    place: JobPlace,
    spec: &JobSpec,
    job: &Job,
    statuses: &Statuses,
) -> JobStatus {
    let request_started_at = live.progress.started_at.unwrap_or(live.progress.created_at);
    let (started_at, status) = match job.phase {
        JobPhase::Running { since } => {
            (since, statuses.get(&(live.id(), spec.id)).map_or("", String::as_str))
        }
        JobPhase::Overdue { since } => (since, "(out of time, being stopped)"),
        JobPhase::Awaiting { since } => (since, "(waiting for approval)"),
        _ if live.control.paused.is_some() => (request_started_at, "(paused)"),
        JobPhase::RetryWait { .. } => (request_started_at, "(retry sleep) "),
        _ if live.policy.lock(place).is_some() => (request_started_at, "(waiting for a lock)"),
        _ => (request_started_at, "(waiting for a slot)"),
    };
    JobStatus {
        request_id: live.root().to_string(),
        job_id: spec.id.to_string(),
        kind: spec.job_type.to_string(),
        name: spec.name.to_string(),
        started_at: unix_nanos(started_at),
        state: shapes::job_state(job.state()),
        status: status.to_owned(),
        try_no: job.shown_try().into(),
    }
}
