//! `POST /cluster/v1/requests/{id}/retry`: starts a new request that continues a finished one.

use std::time::Duration;

use capstan_model::{
    auth::{Acl, Operation},
    ids::RequestId,
    machine::rejection::Rejection,
    requests::{
        archive,
        build::request_retry::{ArchivedRequest, RequestRetry, RetryRefusal},
        json::JsonMap,
    },
};
use capstan_raft_store::handle::{CLIENT_DEADLINE, Consistency, ProposeError, ProposeOptions, View};
use capstan_types::cluster::RetryRequest;
use http::StatusCode;
use tokio::time::Instant;

use super::{location, plan};
use crate::{
    context::{Context, archive::read as read_archive, auth},
    http::{
        error::{ApiError, CreateError, InputError, requests::RequestRefusal},
        headers, json_body,
        request::{RequestHead, no_such_request, request_id},
        response::{self, Response},
    },
    ops::requests::create::{self, Rebuilds},
};

/// Starts a new request that continues a finished one. With `preview`, only responds with its plan.
pub(crate) async fn retry(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    sent: &[u8],
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let request = request_id(id)?;
    let RetryRequest { args, preview } = json_body::read_or_default(sent)?;
    if !preview {
        create::check_accepts_requests(api).map_err(InputError::from)?;
    }
    auth::requests::may_change(api, head, Operation::Start, request).await?;
    let idempotency = headers::idempotency(head, sent)?;
    let finished = find(api.parts.cluster.read(Consistency::Linearizable).await?, request).await?;
    if let Some(parent) = finished.policy.parent {
        return Err(RequestRefusal::Child { request, root: parent.root }.into());
    }

    // Plan and propose again if the specs change before the commit. The new request keeps its id.
    let given = create::args_of(&args);
    let mut new_id = None;
    let mut rebuilds = Rebuilds::default();
    let committed = loop {
        let (retry, acl) = plan_retry(api, head, &finished, &given, started).await?;
        if preview {
            let view = api.parts.cluster.view();
            let specs = api.specs_in_use(view.state()).await?.specs;
            let plan =
                read_archive(view, move |view| plan::of_retry(view, &specs, &finished, &retry)).await?;
            return Ok(response::json(StatusCode::OK, &plan));
        }
        let retry = retry.for_cluster(api.parts.cluster.view().state());
        let deadline = CLIENT_DEADLINE.saturating_sub(started.elapsed()).max(Duration::from_millis(1));
        let options = ProposeOptions { deadline, ..auth::options_for(head, idempotency.clone(), acl) };
        let id = *new_id
            .get_or_insert_with(|| create::generate_request_id(&*api.parts.clock, &*api.parts.entropy));
        let committed = create::propose(api, head, retry.into_command(id, head.caller().name), options).await;
        let committed = committed.map_err(|source| not_stored(source, request, id))?;
        if !rebuilds.should_rebuild(&committed) {
            break committed;
        }
    };

    if let Err(Rejection::NotFinished { request: running }) = committed.reply {
        let refusal = if running == request {
            RequestRefusal::NotEnded { request }
        } else {
            RequestRefusal::Overlap { running }
        };
        return Err(refusal.into());
    }
    super::created(api, committed).await
}

/// Loads the finished request to retry from the archive. Refuses a request that is still live.
async fn find(view: View, request: RequestId) -> Result<ArchivedRequest, ApiError> {
    if view.state().requests.get(&request).is_some() {
        return Err(RequestRefusal::NotEnded { request }.into());
    }
    let found = read_archive(view, move |view| archive::finished_for_retry(view, request)).await?;
    Ok(found.ok_or_else(|| no_such_request(&request.to_string()))?)
}

/// Plans the new request. With the same args it keeps the chain of the finished one. With other args it gets
/// a new chain from the current specs. Also returns the ACL of the request's spec.
async fn plan_retry(
    api: &Context,
    head: &RequestHead<'_>,
    finished: &ArchivedRequest,
    given: &JsonMap,
    started: Instant,
) -> Result<(RequestRetry, Option<Acl>), ApiError> {
    let (planned, acl) = if finished.has_args(given) || finished.policy.frame.is_some() {
        let acl = auth::requests::may_change(api, head, Operation::Start, finished.detail.summary.id).await?;
        // A request in the steps format, which has a frame, cannot be retried with other args.
        let refusal = RetryRefusal::ArgsOfSteps(finished.detail.summary.id);
        let planned = if finished.has_args(given) { finished.retry() } else { Err(refusal) };
        (planned, acl)
    } else {
        let kind = &finished.detail.summary.request_type;
        let in_use = api.specs_in_use(api.parts.cluster.view().state()).await?;
        let acl = auth::requests::may_start(api, head, &in_use.specs, kind)?;
        let args = finished.args_with(given);
        let built = create::build_in_time(&api.parts, in_use, (kind, &args), started).await?;
        (finished.retry_with(built, given), acl)
    };
    Ok((planned.map_err(RequestRefusal::from)?, acl))
}

/// Converts the error of proposing a retry. A retry that is too large gets its own error: it includes the data of the
/// `finished` request, so the caller cannot fix it by sending a smaller body.
fn not_stored(source: ProposeError, finished: RequestId, new_id: RequestId) -> ApiError {
    match source {
        ProposeError::TooLarge { reason } => {
            RequestRefusal::RetryTooLarge { request: finished, reason }.into()
        }
        source => CreateError { source, location: location(new_id) }.into(),
    }
}
