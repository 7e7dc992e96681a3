//! `PUT /api/v1/requests/{id}/stop`: commits the stop, then waits up to 3 s for the end of the request.

use std::time::Duration;

use capstan_model::{
    auth::Operation,
    machine::{command::Command, rejection::Rejection, reply::CommandOutput},
    requests::command::StopRequest,
};
use capstan_raft_store::handle::{CommittedReply, Consistency};
use http::StatusCode;
use tokio::time::{Instant, timeout_at};

use super::archive;
use crate::{
    context::{Context, auth, read},
    http::{
        error::ApiError,
        headers,
        request::{RequestHead, no_such_request, request_id},
        response::{self, Response},
    },
};

/// The longest time until the response. The command `spinc` waits five seconds for it.
const STOP_WAIT_MAX: Duration = Duration::from_secs(3);

/// Stops a request, and waits up to [`STOP_WAIT_MAX`] for it to end. Stopping a finished request succeeds and changes
/// nothing.
pub(crate) async fn stop(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let respond_by = Instant::now() + STOP_WAIT_MAX;
    let cluster = &api.parts.cluster;
    let request = request_id(id)?;
    let acl = auth::requests::may_change(api, head, Operation::Stop, request).await?;
    let options = auth::options_for(head, headers::idempotency(head, b"")?, acl);
    let CommittedReply { mut reply, index } =
        cluster.propose(Command::StopRequest(StopRequest { request, force: false }), options).await?;
    capstan_model::mutant!("stop-of-ended-refused", reply = Ok(reply?));
    match reply {
        Ok(CommandOutput::RequestStopping { ended: true }) => {}
        Ok(_) => {
            // Ignore a timeout: the stop is committed, so the response is the same if the request ends later.
            let ended = read::until(cluster, |state| state.requests.get(&request).is_none());
            let _ = timeout_at(respond_by, ended).await;
        }
        Err(Rejection::NotLive { .. }) => {
            // The request is finished or unknown. Only an unknown one is an error.
            let view = cluster.read(Consistency::AtLeast(index)).await?;
            archive::request(view, request).await?.ok_or_else(|| no_such_request(id))?;
        }
        Err(refusal) => return Err(refusal.into()),
    }
    Ok(response::empty(StatusCode::OK))
}
