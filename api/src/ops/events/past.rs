//! Finds past events.

use capstan_model::{
    history::{self, Causes, EventId, EventPlace, PublicEvent, RecordedEvent},
    machine::rows::LoadError,
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{EventPage, PastEvent};
use serde_json::Value;

use crate::{
    http::{error::InputError, query},
    ops::{
        self,
        events::{
            EventFrame,
            filter::{EventFilter, node_of},
        },
    },
};

/// Returns a page of at most `limit` events that match a filter. The rows and bytes that it reads are bounded, so a
/// short page does not mean that no more events follow.
pub(crate) fn past(
    view: &View,
    filter: &EventFilter,
    place: EventPlace,
    limit: usize,
) -> Result<EventPage, LoadError> {
    select(view, filter, place, limit, |_| true)
}

/// Returns a page of at most `limit` past events, starting at `place`, that both `filter` and `is_wanted` select.
pub(crate) fn select(
    view: &View,
    filter: &EventFilter,
    place: EventPlace,
    limit: usize,
    is_wanted: impl Fn(&PublicEvent) -> bool,
) -> Result<EventPage, LoadError> {
    let mut range = match filter.request {
        Some(request) => history::range_of_request(view.state(), view, request)?,
        None => view.state().history.range(),
    };
    if let Some(since) = filter.since {
        range.start = history::first_since(view, &range, since)?;
    }
    let is_match = |event: &PublicEvent| filter.matches(event) && is_wanted(event);
    let page = history::find_events(view, range, place, limit, is_match)?;
    let mut causes = Causes::new(view.state(), view);
    let events = page.events.iter().filter_map(|recorded| to_wire(view, &mut causes, recorded).transpose());
    Ok(EventPage {
        events: events.collect::<Result<_, _>>()?,
        next: page.older.map(|id| id.to_string()),
        newer: page.newer.map(|id| id.to_string()),
    })
}

/// Converts an event for a list, and adds who caused it and the name of its node. `None` if the API does not show such
/// events.
fn to_wire(
    view: &View,
    causes: &mut Causes<'_>,
    recorded: &RecordedEvent,
) -> Result<Option<PastEvent>, LoadError> {
    let Some(EventFrame { name, data: json }) = ops::events::shapes::to_wire(recorded) else {
        return Ok(None);
    };
    // The routes of an LRP may be nested more deeply than `serde_json` reads.
    let data: Value = serde_json::from_slice(&json).unwrap_or_else(|_| String::from_utf8_lossy(&json).into());
    let by = causes.caller_of(recorded)?.map(|by| by.to_string());
    let node_name = node_of(&recorded.event).and_then(|node| ops::machines::name(view.state(), node));
    Ok(Some(PastEvent { id: recorded.id.to_string(), event: name.to_owned(), data, by, node_name }))
}

pub(crate) fn event_id(name: &str, text: &str) -> Result<EventId, InputError> {
    text.parse().map_err(|_| query::refused(name, text, "is not the id of an event, such as 1234-0"))
}
