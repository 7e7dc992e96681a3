//! `PUT /cluster/v1/requests/{id}/pause`, `/resume` and `/force-stop`. A repeated pause changes nothing.

use capstan_model::{
    auth::Operation,
    machine::command::Command,
    requests::command::{PauseRequest, ResumeRequest, StopRequest},
};

use super::change;
use crate::{
    context::{Context, auth},
    http::{
        error::ApiError,
        headers,
        request::{RequestHead, request_id},
        response::Response,
    },
};

/// Pauses or resumes a request for a caller who may stop it.
pub(crate) async fn pause(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    paused: bool,
) -> Result<Response, ApiError> {
    let request = request_id(id)?;
    let by = head.caller().name;
    let acl = auth::requests::may_change(api, head, Operation::Stop, request).await?;
    let command = if paused {
        Command::PauseRequest(PauseRequest { request, by })
    } else {
        Command::ResumeRequest(ResumeRequest { request, by })
    };
    let options = auth::options_for(head, headers::idempotency(head, b"")?, acl);
    change(api, options, request, command).await
}

/// Stops a request without its `finally`.
pub(crate) async fn force_stop(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
) -> Result<Response, ApiError> {
    let request = request_id(id)?;
    let acl = auth::requests::may_change(api, head, Operation::Stop, request).await?;
    let options = auth::options_for(head, headers::idempotency(head, b"")?, acl);
    change(api, options, request, Command::StopRequest(StopRequest { request, force: true })).await
}
