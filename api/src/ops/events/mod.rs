//! Streams of public events.
//!
//! A stream has no queue that could overflow: it reads the next rows when the connection takes more. An event
//! has the same id on every node, so a client can resume at any of them.

mod cursor;
pub(crate) mod filter;
mod frame;
pub(crate) mod lrps;
pub(crate) mod past;
mod position;
pub(crate) mod shapes;

use capstan_model::history::RecordedEvent;
use http::{
    HeaderValue,
    header::{CACHE_CONTROL, CONNECTION},
};

pub(crate) use self::frame::EventFrame;
use self::{cursor::Cursor, position::Position};
use crate::{
    context::{Context, VisibleObjects},
    http::{
        error::ApiError,
        request::RequestHead,
        response::{self, Response, at_index},
    },
};

const EVENT_STREAM: HeaderValue = HeaderValue::from_static("text/event-stream; charset=utf-8");
const NOT_CACHED: HeaderValue = HeaderValue::from_static("no-cache, no-store, must-revalidate");
const KEPT_ALIVE: HeaderValue = HeaderValue::from_static("keep-alive");

/// Streams the events that `show` selects, from the next one on or after `Last-Event-ID`.
pub(crate) async fn stream(
    api: &Context,
    head: &RequestHead<'_>,
    show: impl Fn(&RecordedEvent) -> Option<EventFrame> + Send + Sync + Clone + 'static,
) -> Result<Response, ApiError> {
    let open = api.open_stream(head)?;
    open.may_begin()?;
    let visible = VisibleObjects::objects(&api.parts.cluster.view(), head);
    let Position { next, index } = position::find(&api.parts.cluster, head).await?;
    let mut response = response::in_pieces(EVENT_STREAM, Cursor::new(open, next, show, visible).pieces());
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, NOT_CACHED);
    headers.insert(CONNECTION, KEPT_ALIVE);
    Ok(at_index(response, index))
}
