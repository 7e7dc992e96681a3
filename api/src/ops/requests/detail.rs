//! A request as `/cluster/v1` shows it.

use capstan_model::{
    ids::{JobId, RequestId, TryNo},
    machine::state::State,
    requests::{
        archive::Extras,
        build::chain::JobPlace,
        outline::Waits,
        request::LiveRequest,
        run::approval::ApprovalRecord,
        view::{self, AwaitingJob},
    },
};
use capstan_types::cluster::{ApprovalDecision, AwaitedApproval, JobState, RequestDetail, RequestPause};

use crate::{http::times::utc, ops::machines};

/// Converts a request for the API. Its deadline, pause and waits exist only while it is live.
pub(crate) fn detail(
    detail: &view::RequestDetail,
    extras: &Extras,
    superseded_by: Option<RequestId>,
    state: &State,
) -> RequestDetail {
    let summary = &detail.summary;
    let requests = &state.requests;
    let live = requests.get(&summary.id);
    let wait_of = |live: &LiveRequest| match live.starts_at() {
        Some(at) => Some(Waits::Start(at)),
        None => live.awaited_limit().map(|limit| Waits::Limit(limit.name.clone())),
    };
    // A pause ends with its request.
    let paused = if live.is_some() { extras.control.paused.as_ref() } else { None };
    let retry_of = extras.policy.retry_of.as_ref();
    let awaited_in_family = requests.family(summary.id).flat_map(LiveRequest::awaiting);
    let awaited_approvals = awaited_in_family.map(|awaited| awaiting(&awaited)).collect();
    let last_trigger = extras.policy.origin.as_ref().and_then(|origin| origin.triggers.last());
    RequestDetail {
        id: summary.id.to_string(),
        kind: summary.request_type.to_string(),
        title: summary.title.as_deref().map(str::to_owned),
        user: summary.user.to_string(),
        state: summary.state.name().to_owned(),
        created_at: utc(summary.created_at),
        started_at: summary.started_at.map(utc),
        finished_at: summary.finished_at.map(utc),
        node: summary.owner.map(|owner| owner.node.0),
        node_name: summary.owner.and_then(|owner| machines::name(state, owner.node)),
        specs: detail.created.specs.map(|version| version.to_string()),
        total_jobs: summary.total_jobs,
        finished_jobs: summary.finished_jobs,
        timeout: extras.policy.request_timeout().map(ToString::to_string),
        deadline: live.and_then(|live| requests.deadline_of(live)).map(utc),
        timed_out_at: extras.control.timed_out_at.map(utc),
        paused: paused.map(|pause| RequestPause { by: pause.by.to_string(), since: utc(pause.since) }),
        retry_of: retry_of.map(|retry_of| retry_of.request.to_string()),
        retried_by: extras.retried_by.iter().map(ToString::to_string).collect(),
        superseded_by: superseded_by.map(|id| id.to_string()),
        awaiting: awaited_approvals,
        trigger: last_trigger.map(ToString::to_string),
        priority: extras.policy.priority,
        waits: live.and_then(wait_of).map(|wait| super::outline::of_wait(wait, None, requests)),
        closing: live.is_some_and(|live| live.control.is_closing),
        decisions: extras.decisions.iter().map(decision).collect(),
        jobs: detail.created.chain.in_order().into_iter().map(|place| job(detail, extras, place)).collect(),
    }
}

fn awaiting(awaited: &AwaitingJob<'_>) -> AwaitedApproval {
    AwaitedApproval {
        job_id: awaited.spec.id.to_string(),
        name: awaited.spec.name.to_string(),
        try_no: awaited.try_no.0,
        message: awaited.message(),
        since: utc(awaited.since),
        deadline: awaited.deadline.map(utc),
    }
}

fn decision((job, try_no, decision): &(JobId, TryNo, ApprovalRecord)) -> ApprovalDecision {
    ApprovalDecision {
        job_id: job.to_string(),
        try_no: try_no.0,
        approved: decision.approved,
        by: decision.by.to_string(),
        comment: decision.comment.to_string(),
        at: utc(decision.at),
    }
}

fn job(detail: &view::RequestDetail, extras: &Extras, place: JobPlace) -> JobState {
    let spec = detail.created.chain.job(place);
    let current = detail.jobs[place.0 as usize];
    JobState {
        id: spec.id.to_string(),
        name: spec.name.to_string(),
        kind: spec.job_type.to_string(),
        state: current.state.name().to_owned(),
        try_no: current.try_no.0,
        timeout: extras.policy.try_timeout(place).map(ToString::to_string),
        kept: extras.policy.keeps(place),
    }
}
