//! `POST /api/v1/requests`: creates a request.

use capstan_model::machine::reply::CommandOutput;
use capstan_raft_store::handle::{CommittedReply, Consistency};
use http::{HeaderValue, StatusCode, header::LOCATION};

use super::{archive, json};
use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        headers,
        request::RequestHead,
        response::{Response, at_index},
    },
    ops::{
        self,
        requests::{
            create::{build_and_store, location, type_and_args},
            shapes,
        },
    },
};

/// Creates a request from the type and args in the body, and responds with 201 and the stored request.
pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    ops::requests::create::check_accepts_requests(api).map_err(InputError::from)?;
    let (kind, args) = type_and_args(head, body)?;
    let idempotency = headers::idempotency(head, body)?;
    let (generated_id, CommittedReply { reply, index }) =
        build_and_store(api, head, (&kind, &args), None, idempotency).await?;
    // A repeat with the same idempotency key gets the request that the first call created.
    let CommandOutput::RequestCreated { mut id, .. } = reply? else {
        unreachable!("a creation is answered as one")
    };
    capstan_model::mutant!("answered-own-id", id = generated_id);

    // Read the request back from a state that includes its creation.
    let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    let found = archive::request(view.clone(), id).await?;
    let detail = found.ok_or_else(|| InputError::NoSuchRequest { id: id.to_string() })?;
    let body = shapes::created(&detail, &view.state().nodes);
    let mut response = json::response(StatusCode::CREATED, &body, json::JsonLayout::of(head));
    let location = HeaderValue::try_from(location(id)).expect("a path of ids is legal in a header");
    response.headers_mut().insert(LOCATION, location);
    headers::add_specs_header(response.headers_mut(), detail.created.specs);
    Ok(at_index(response, view.index()))
}
