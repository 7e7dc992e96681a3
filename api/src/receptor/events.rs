//! `GET /v1/events`: the events of LRPs, as server-sent events.

use capstan_model::history::{PublicEvent, RecordedEvent};

use crate::{
    context::Context,
    http::{error::ApiError, request::RequestHead, response::Response},
    ops::events::{self, lrps::to_wire},
};

/// Streams only events of LRPs, because the Go client fails at other names.
pub(crate) async fn stream(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let show = |recorded: &RecordedEvent| match &recorded.event {
        PublicEvent::Lrp(event) => to_wire(event, None),
        _ => None,
    };
    events::stream(api, head, show).await
}
