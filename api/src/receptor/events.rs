//! `GET /v1/events`: the events of LRPs, as server-sent events.

use capstan_model::history::{PublicEvent, Recorded};

use crate::{
    context::Context,
    http::{error::ApiError, request::Head, response::Response},
    ops::events::{self, lrps::to_wire},
};

/// Streams only events of LRPs, because the Go client fails at other names.
pub(crate) async fn stream(api: &Context, head: &Head<'_>) -> Result<Response, ApiError> {
    let show = |recorded: &Recorded| match &recorded.event {
        PublicEvent::Lrp(event) => to_wire(event, None),
        _ => None,
    };
    events::stream(api, head, show).await
}
