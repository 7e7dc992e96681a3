//! `GET /api/v1/request-list`: the types of requests, with their args.

use http::StatusCode;

use super::json;
use crate::{
    context::{Context, Visible},
    http::{error::ApiError, request::Head, response::Response},
    ops::requests::types::entries,
};

pub(crate) async fn list(api: &Context, head: &Head<'_>) -> Result<Response, ApiError> {
    let view = api.parts.cluster.view();
    let in_use = api.specs_in_use(view.state()).await?;
    Ok(json::response(
        StatusCode::OK,
        &entries(&in_use.specs, &Visible::requests(&view, head)),
        json::Layout::of(head),
    ))
}
