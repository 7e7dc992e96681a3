//! `GET /api/v1/request-list`: the types of requests, with their args.

use http::StatusCode;

use super::json;
use crate::{
    context::{Context, VisibleObjects},
    http::{error::ApiError, request::RequestHead, response::Response},
    ops::requests::types::entries,
};

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = api.parts.cluster.view();
    let in_use = api.specs_in_use(view.state()).await?;
    Ok(json::response(
        StatusCode::OK,
        &entries(&in_use.specs, &VisibleObjects::requests(&view, head)),
        json::JsonLayout::of(head),
    ))
}
