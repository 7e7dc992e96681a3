//! `POST /cluster/v1/requests/{id}/jobs/{job}/approve` and `/reject`.

use capstan_model::{
    auth::Operation,
    ids::{JobId, RequestId, TryNo},
    machine::{command::Command, state::State},
    requests::{command::DecideApproval, request::LiveRequest},
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::Decide;

use super::{change, not_live};
use crate::{
    context::{Context, auth},
    http::{
        error::{ApiError, requests::RequestRefusal},
        headers, json_body,
        quote::excerpt,
        request::{Params, RequestHead, request_id},
        response::Response,
    },
};

/// Approves or rejects a job for a caller who may start such requests.
pub(crate) async fn decide(
    api: &Context,
    head: &RequestHead<'_>,
    [id, job]: Params<'_>,
    approved: bool,
    sent: &[u8],
) -> Result<Response, ApiError> {
    let request = request_id(id)?;
    let acl = auth::requests::may_change(api, head, Operation::Start, request).await?;
    let options = auth::options_for(head, headers::idempotency(head, sent)?, acl);
    let Decide { comment, mut try_no } = json_body::read_or_default(sent)?;
    capstan_model::mutant!("named-try-ignored", try_no = None);
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let Ok(job_id) = job.parse::<JobId>() else {
        if view.state().requests.get(&request).is_some() {
            return Err(not_awaiting(view.state(), request, job).into());
        }
        return Err(not_live(view, request).await?.into());
    };
    // The command names a try, so apply refuses it if another try waits by then. A decision about a job that
    // does not wait is proposed too, because a repeat with the same idempotency key must get the first
    // response.
    let holder = view.state().requests.holder(request, job_id);
    let no_try = TryNo(0);
    let newest = holder.and_then(|live| live.job(job_id)).map_or(no_try, |(_, job)| job.try_no);
    let command = Command::DecideApproval(DecideApproval {
        request: holder.map_or(request, LiveRequest::id),
        job: job_id,
        try_no: try_no.map_or(newest, TryNo),
        approved,
        by: head.caller().name,
        comment: comment.into(),
    });
    change(api, options, request, command).await
}

pub(super) fn not_awaiting(state: &State, request: RequestId, job: &str) -> RequestRefusal {
    RequestRefusal::NotAwaiting { request, job: excerpt(job), awaiting: awaiting(state, request) }
}

pub(super) fn stale_try(state: &State, request: RequestId, job: JobId, named: TryNo) -> RequestRefusal {
    RequestRefusal::StaleTry { request, job, named, awaiting: awaiting(state, request) }
}

/// Describes each job of a request that waits for approval, as `ID (NAME, try N)`.
fn awaiting(state: &State, request: RequestId) -> Vec<String> {
    let awaiting = state.requests.family(request).flat_map(LiveRequest::awaiting);
    awaiting
        .map(|awaited| format!("{} ({}, try {})", awaited.spec.id, awaited.spec.name, awaited.try_no))
        .collect()
}
