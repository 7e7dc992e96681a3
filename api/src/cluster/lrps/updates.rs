//! `GET /cluster/v1/updates`: the updates of all LRPs that need a person.

use capstan_types::{attention::FAILED_WITHIN, cluster::OpenUpdateList};
use http::StatusCode;

use crate::{
    context::{Context, VisibleObjects, read},
    http::{
        error::ApiError,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::lrps::updates::waiting_or_failed,
};

/// The most updates in the list.
const UPDATES_MAX: usize = 1_000;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let mut open = waiting_or_failed(view.state(), &visible, api.parts.clock.wall().before(FAILED_WITHIN));
    let updates = open.by_ref().take(UPDATES_MAX).collect();
    let list = OpenUpdateList { updates, has_more: open.next().is_some() };
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}
