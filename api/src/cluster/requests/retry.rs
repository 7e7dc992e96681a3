//! `POST /cluster/v1/requests/{id}/retry`: starts a new request that continues a finished one.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    archive,
    auth::{Acl, Operation},
    ids::RequestId,
    rejection::Rejection,
    reply::CommandOutput,
    workflow::{
        json::{JsonMap, JsonText},
        request_retry::{Finished, RequestRetry},
    },
};
use capstan_raft_store::handle::{CLIENT_DEADLINE, Consistency, ProposeError, ProposeOptions, View};
use capstan_types::cluster::RetryRequest;
use http::{HeaderValue, StatusCode, header::LOCATION};
use tokio::time::Instant;

use super::{plan, show};
use crate::{
    context::{Context, archive::read as read_archive, auth},
    http::{
        error::{ApiError, CreateError, InputError, requests::Refusal},
        headers, json_body,
        request::{Head, no_such_request, request_id},
        response::{self, Response},
    },
    ops::requests::create::{self, Rebuilds},
};

/// Stores the new request, or responds with its plan.
pub(crate) async fn retry(
    api: &Context,
    head: &Head<'_>,
    id: &str,
    sent: &[u8],
) -> Result<Response, ApiError> {
    let started = Instant::now();
    let request = request_id(id)?;
    let RetryRequest { args, preview } = json_body::read_or_default(sent)?;
    if !preview {
        create::check_open(api).map_err(InputError::from)?;
    }
    auth::requests::may_change(api, head, Operation::Start, request).await?;
    let idempotency = headers::idempotency(head, sent)?;
    let finished = find(api.parts.cluster.read(Consistency::Linearizable).await?, request).await?;
    let given: JsonMap =
        args.iter().map(|(name, value)| (Arc::from(name.as_str()), JsonText::from(value))).collect();
    let (mut drawn, mut rebuilds) = (None, Rebuilds::default());
    let committed = loop {
        let (retry, acl) = plan_retry(api, head, &finished, &given, started).await?;
        if preview {
            return Ok(response::json(StatusCode::OK, &plan::of_retry(&finished, &retry)));
        }
        let deadline = CLIENT_DEADLINE.saturating_sub(started.elapsed()).max(Duration::from_millis(1));
        let options = ProposeOptions { deadline, ..auth::options_for(head, idempotency.clone(), acl) };
        let id = *drawn.get_or_insert_with(|| create::draw_request_id(&api.parts));
        let committed = create::propose(api, head, retry.into_command(id, head.caller().name), options).await;
        let committed = committed.map_err(|source| not_stored(source, request, id))?;
        if !rebuilds.is_due(&committed) {
            break committed;
        }
    };
    let new = match committed.reply {
        Ok(CommandOutput::RequestCreated { id, .. }) => id,
        Ok(other) => unreachable!("a creation is answered as one, not {other:?}"),
        Err(Rejection::NotFinished { request }) => {
            return Err(InputError::from(Refusal::NotEnded { request }).into());
        }
        Err(refusal) => return Err(refusal.into()),
    };
    let view = api.parts.cluster.read(Consistency::AtLeast(committed.index)).await?;
    let mut response = show(view, new, StatusCode::CREATED).await?;
    let location = HeaderValue::try_from(location(new)).expect("a path of ids is legal in a header");
    response.headers_mut().insert(LOCATION, location);
    Ok(response)
}

async fn find(view: View, request: RequestId) -> Result<Finished, ApiError> {
    if view.state().requests.get(&request).is_some() {
        return Err(InputError::from(Refusal::NotEnded { request }).into());
    }
    let found = read_archive(view, move |view| archive::finished_for_retry(view, request)).await?;
    Ok(found.ok_or_else(|| no_such_request(&request.to_string()))?)
}

/// Plans the new request. With the same args it keeps the chain of the finished one. With other args it gets
/// a new chain from the current specs. Also returns the ACL of the request's spec.
async fn plan_retry(
    api: &Context,
    head: &Head<'_>,
    finished: &Finished,
    given: &JsonMap,
    started: Instant,
) -> Result<(RequestRetry, Option<Acl>), ApiError> {
    let (planned, acl) = if finished.has_args(given) {
        let acl = auth::requests::may_change(api, head, Operation::Start, finished.detail.summary.id).await?;
        (finished.retry(), acl)
    } else {
        let kind = &finished.detail.summary.request_type;
        let in_use = api.specs_in_use(api.parts.cluster.view().state()).await?;
        let acl = auth::requests::may_start(api, head, &in_use.specs, kind)?;
        let args = finished.args_with(given);
        let built = create::build_in_time(&api.parts, in_use, (kind, &args), started).await?;
        (finished.retry_with(built, given), acl)
    };
    Ok((planned.map_err(|refused| InputError::from(Refusal::from(refused)))?, acl))
}

/// The error of a request that was not stored. A smaller body does not help, because the data of the finished
/// request counts too.
fn not_stored(source: ProposeError, finished: RequestId, drawn: RequestId) -> ApiError {
    match source {
        ProposeError::TooLarge { reason } => {
            InputError::from(Refusal::RetryTooLarge { request: finished, reason }).into()
        }
        source => CreateError { source, location: location(drawn) }.into(),
    }
}

fn location(id: RequestId) -> String {
    format!("/cluster/v1/requests/{id}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_too_large_for_a_command_asks_for_a_new_request() {
        let (finished, drawn) = (RequestId([1; 12]), RequestId([2; 12]));
        let reason = "a command of 9000000 bytes; the most is 8388608".to_owned();
        let message = not_stored(ProposeError::TooLarge { reason }, finished, drawn).to_string();
        assert!(message.starts_with(&format!("request {finished} cannot be retried")), "{message}");
        assert!(message.ends_with("start a new request"), "{message}");
        assert!(matches!(not_stored(ProposeError::ShuttingDown, finished, drawn), ApiError::Create(_)));
    }
}
