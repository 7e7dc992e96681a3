//! `GET /api/v1/requests/{id}`, its job chain, and `PUT …/start`.

use capstan_model::requests::view::RequestDetail;
use capstan_raft_store::handle::View;
use http::StatusCode;

use super::{archive, error, json};
use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError},
        headers,
        request::{RequestHead, no_such_request, request_id},
        response::{Response, at_index},
    },
    ops::requests::shapes,
};

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let (view, detail) = read_detail(api, head, id).await?;
    Ok(match detail {
        Some(detail) => {
            let mut response = response(head, &view, &shapes::detail(&detail, &view.state().nodes));
            headers::add_specs_header(response.headers_mut(), detail.created.specs);
            response
        }
        None => not_found(&view, id),
    })
}

pub(crate) async fn job_chain(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let (view, detail) = read_detail(api, head, id).await?;
    Ok(match detail {
        Some(detail) => response(head, &view, &shapes::chain(&detail)),
        None => not_found(&view, id),
    })
}

/// Always refused: the cluster starts requests by itself.
pub(crate) async fn start(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let (view, detail) = read_detail(api, head, id).await?;
    let Some(detail) = detail else { return Ok(not_found(&view, id)) };
    Err(InputError::NotStartable { state: detail.summary.state.name() }.into())
}

pub(super) fn response(head: &RequestHead<'_>, view: &View, body: &impl serde::Serialize) -> Response {
    at_index(json::response(StatusCode::OK, body, json::JsonLayout::of(head)), view.index())
}

async fn read_detail(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
) -> Result<(View, Option<RequestDetail>), ApiError> {
    let request = request_id(id)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let detail = archive::request(view.clone(), request).await?;
    Ok((view, detail))
}

/// A refusal with the index of the view. The node may have applied more since.
fn not_found(view: &View, id: &str) -> Response {
    at_index(error::response(&no_such_request(id).into(), &view.state().names()), view.index())
}
