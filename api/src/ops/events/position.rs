//! The start of a stream: after the event in `Last-Event-ID`, or at the next event.

use capstan_model::{
    history::{EventId, first_after},
    mutant, sometimes,
};
use capstan_raft_store::handle::{ClusterHandle, Consistency, View};
use http::{HeaderMap, HeaderName};

use crate::{
    context::{archive, read},
    http::{
        error::{ApiError, InputError},
        headers,
        request::RequestHead,
    },
};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The position between two cluster events at which a stream starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of the next event.
    pub(super) next: u64,
    /// The log index of the state that has this place.
    pub(super) index: u64,
}

/// Finds the start: after the event that the call names, or after all events that a read would show.
///
/// # Errors
/// [`InputError::Header`] for a malformed id, [`InputError::EventsGone`] when later events may be deleted,
/// [`InputError::NotOfThisLog`] for an id beyond the log, [`ApiError::Read`] when this node does not reach
/// the event in time.
pub(super) async fn find(cluster: &ClusterHandle, head: &RequestHead<'_>) -> Result<Position, ApiError> {
    let Some(id) = last_event_id(head.headers)? else {
        let end_of = |view: View| Position { next: view.state().history.next(), index: view.index() };
        mutant!("stream-begins-stale", return Ok(end_of(cluster.view())));
        return Ok(end_of(read::view(cluster, head).await?));
    };
    let mut view = view_including(cluster, id).await?;
    loop {
        let index = view.index();
        let history = view.state().history;
        let found = archive::read(view, move |view| first_after(history, view, id)).await;
        view = cluster.view();
        match found {
            // Old events were deleted during the read, which then fails as if the rows were damaged. Try again.
            Err(_) if view.state().history.first() > history.first() => {}
            Err(error) => return Err(error.into()),
            Ok(Some(next)) => return Ok(Position { next, index }),
            Ok(None) => return Err(InputError::EventsGone { id }.into()),
        }
    }
}

/// A view that includes the event's log entry. Nodes send only committed events, so a linearizable read
/// includes the entry unless the id is from another cluster.
async fn view_including(cluster: &ClusterHandle, id: EventId) -> Result<View, ApiError> {
    let view = cluster.view();
    mutant!("event-not-awaited", return Ok(view));
    if view.index() >= id.index {
        return Ok(view);
    }
    sometimes!("a stream resumes after an event that its node has not applied");
    let view = cluster.read(Consistency::Linearizable).await?;
    if view.index() >= id.index {
        return Ok(view);
    }
    Err(InputError::NotOfThisLog { id, index: view.index() }.into())
}

/// The last event that the client saw. The Go client sends an empty header before its first event.
fn last_event_id(headers: &HeaderMap) -> Result<Option<EventId>, InputError> {
    let fault = "it must be the id of an event as it was sent, such as 1234-0, or be left out";
    let sent = headers::single(headers, &LAST_EVENT_ID, "Last-Event-ID")?.filter(|text| !text.is_empty());
    sent.map(str::parse::<EventId>).transpose().map_err(|_| headers::refused("Last-Event-ID", fault))
}
