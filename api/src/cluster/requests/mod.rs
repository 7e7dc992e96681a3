//! `/cluster/v1/requests`: outlines, previews, pauses, approvals, retries and the output of running jobs.
//! Spin Cycle has none of them.

pub(crate) mod approval;
pub(crate) mod artifact;
pub(crate) mod dry_run;
pub(crate) mod output;
pub(crate) mod pause;
pub(crate) mod retry;
pub(crate) mod run;
pub(crate) mod scheduled;

mod plan;

use capstan_model::{
    ids::RequestId,
    machine::{command::Command, rejection::Rejection, reply::CommandOutput, rows::LoadError},
    requests::archive,
};
use capstan_raft_store::handle::{CommittedReply, Consistency, ProposeOptions, View};
use http::{HeaderValue, StatusCode, header::LOCATION};
use serde::Serialize;

use crate::{
    context::{Context, archive::read as read_archive, read},
    http::{
        error::{ApiError, InputError, requests::RequestRefusal},
        request::{RequestHead, no_such_request, request_id},
        response::{self, Response, at_index},
    },
    ops::requests::detail,
};

/// Reads a part of a request; `None` for an unknown request.
type Find<T> = fn(&View, RequestId) -> Result<Option<T>, LoadError>;

/// Responds with a part of a request.
pub(crate) async fn get<T: Serialize + Send + 'static>(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    find: Find<T>,
) -> Result<Response, ApiError> {
    let request = request_id(id)?;
    let view = read::view(&api.parts.cluster, head).await?;
    respond_with(view, request, StatusCode::OK, find).await
}

/// Responds with the request that a command has created.
pub(super) async fn created(api: &Context, committed: CommittedReply) -> Result<Response, ApiError> {
    let CommandOutput::RequestCreated { id, .. } = committed.reply? else {
        unreachable!("a creation is answered as one")
    };
    let view = api.parts.cluster.read(Consistency::AtLeast(committed.index)).await?;
    let mut response = respond_with(view, id, StatusCode::CREATED, detail).await?;
    let location = HeaderValue::try_from(location(id)).expect("a path of ids is legal in a header");
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

pub(super) fn location(id: RequestId) -> String {
    format!("/cluster/v1/requests/{id}")
}

async fn respond_with<T: Serialize + Send + 'static>(
    view: View,
    request: RequestId,
    status: StatusCode,
    find: Find<T>,
) -> Result<Response, ApiError> {
    let index = view.index();
    let found = read_archive(view, move |view| find(view, request)).await?;
    let found = found.ok_or_else(|| no_such_request(&request.to_string()))?;
    Ok(at_index(response::json(status, &found), index))
}

/// Commits a change of a live request, and responds with the changed request.
async fn change(
    api: &Context,
    options: ProposeOptions,
    request: RequestId,
    command: Command,
) -> Result<Response, ApiError> {
    let committed = api.parts.cluster.propose(command, options).await?;
    let view = api.parts.cluster.read(Consistency::AtLeast(committed.index)).await?;
    match committed.reply {
        Ok(CommandOutput::Done | CommandOutput::RequestStopping { .. }) => {
            respond_with(view, request, StatusCode::OK, detail).await
        }
        Ok(other) => unreachable!("a change of a request is answered with nothing, not {other:?}"),
        Err(Rejection::NotAwaiting { job, .. } | Rejection::NoSuchJob { job, .. }) => {
            Err(approval::not_awaiting(view.state(), request, &job.to_string()).into())
        }
        Err(Rejection::StaleTry { job, named, .. }) => {
            Err(approval::stale_try(view.state(), request, job, named).into())
        }
        Err(Rejection::NotLive { .. }) => Err(not_live(view, request).await?.into()),
        Err(refusal) => Err(refusal.into()),
    }
}

/// Returns the error for a request that is not live: it has either ended, or does not exist.
async fn not_live(view: View, request: RequestId) -> Result<InputError, ApiError> {
    let finished = read_archive(view, move |view| archive::finished_request(view, request)).await?;
    Ok(match finished {
        Some(detail) => RequestRefusal::Ended { request, state: detail.summary.state }.into(),
        None => no_such_request(&request.to_string()),
    })
}
