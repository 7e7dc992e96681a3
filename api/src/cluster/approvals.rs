//! `/cluster/v1/approvals`: the jobs of all requests that wait for an approval.

use capstan_model::requests::run::approval::ApprovalPlace;
use http::StatusCode;

use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::ApiError,
        query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::requests::approvals::pending,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let after = query::first(head.query, "after");
    let limit = query::limit(head.query, PAGE_MAX)?;
    if let Some(after) = after.as_deref().filter(|after| after.parse::<ApprovalPlace>().is_err()) {
        return Err(query::refused("after", after, "is not `next` of a page of approvals").into());
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let page = pending(view.state(), &VisibleObjects::requests(&view, head), after.as_deref(), limit);
    Ok(at_index(response::json(StatusCode::OK, &page), view.index()))
}
