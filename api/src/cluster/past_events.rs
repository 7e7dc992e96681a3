//! `/cluster/v1/events` with `Accept: application/json`: past events, the newest first.

pub(crate) use capstan_model::history::EventPlace;
use capstan_model::{
    history::{self, Causes, EventId, PublicEvent, Recorded},
    rows::LoadError,
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{EventPage, PastEvent};
use http::StatusCode;
use serde_json::Value;

use super::events;
pub(crate) use crate::ops::events::filter::EventFilter;
use crate::{
    context::{archive, read},
    http::{
        answer::{self, Answer, at_index},
        call::Head,
        error::{ApiError, InputError},
        query,
    },
    ops::events::Frame,
    service::Inner,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(super) async fn list(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    let (filter, place) = (EventFilter::of(head.query)?, place(head.query)?);
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let index = view.index();
    let page = archive::read(view, move |view| past(view, &filter, place, limit)).await?;
    Ok(at_index(answer::json(StatusCode::OK, &page), index))
}

/// At most `limit` events that match a filter. Reads a bounded number of rows and bytes, so there may be
/// fewer although others follow.
pub(crate) fn past(
    view: &View,
    filter: &EventFilter,
    place: EventPlace,
    limit: usize,
) -> Result<EventPage, LoadError> {
    select(view, filter, place, limit, |_| true)
}

/// The same for events that `is_wanted` also selects.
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
    let is_found = |event: &PublicEvent| filter.matches(event) && is_wanted(event);
    let found = history::find_events(view, range, place, limit, is_found)?;
    let mut causes = Causes::new(view.state(), view);
    let events = found.events.iter().filter_map(|recorded| shown(&mut causes, recorded).transpose());
    Ok(EventPage {
        events: events.collect::<Result<_, _>>()?,
        next: found.older.map(|id| id.to_string()),
        newer: found.newer.map(|id| id.to_string()),
    })
}

fn shown(causes: &mut Causes<'_>, recorded: &Recorded) -> Result<Option<PastEvent>, LoadError> {
    let Some(Frame { name, data: json }) = events::shown(recorded) else { return Ok(None) };
    // The routes of an LRP may be nested more deeply than `serde_json` reads.
    let data: Value = serde_json::from_slice(&json).unwrap_or_else(|_| String::from_utf8_lossy(&json).into());
    let by = causes.caller_of(recorded)?.map(|by| by.to_string());
    Ok(Some(PastEvent { id: recorded.id.to_string(), event: name.to_owned(), data, by }))
}

/// Reads the parameters `before`, `after` and `at`, of which one may be given.
fn place(query: &str) -> Result<EventPlace, InputError> {
    let given = |name| query::first(query, name).filter(|value| !value.is_empty());
    match (given("before"), given("after"), given("at")) {
        (None, None, None) => Ok(EventPlace::Newest),
        (Some(id), None, None) => event_id("before", &id).map(EventPlace::Before),
        (None, Some(id), None) => event_id("after", &id).map(EventPlace::After),
        (None, None, Some(at)) => query::time("at", &at).map(EventPlace::Around),
        _ => {
            let reason = "the parameters before, after and at exclude each other: send one of them";
            Err(InputError::Query { reason: reason.to_owned() })
        }
    }
}

pub(crate) fn event_id(name: &str, text: &str) -> Result<EventId, InputError> {
    text.parse().map_err(|_| query::refused(name, text, "is not the id of an event, such as 1234-0"))
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;

    #[test]
    fn a_page_begins_at_one_place() {
        let id = EventId { index: 7, ordinal: 1 };
        let cases = [
            ("", EventPlace::Newest),
            ("before=&after=&at=", EventPlace::Newest),
            ("before=7-1", EventPlace::Before(id)),
            ("after=7-1", EventPlace::After(id)),
            ("at=1970-01-01T00:00:02.5Z", EventPlace::Around(Timestamp(2_500_000_000))),
        ];
        for (query, expected) in cases {
            assert_eq!(place(query).unwrap(), expected, "{query}");
        }
        for query in ["before=7", "after=x-1", "at=yesterday", "before=7-1&after=7-1", "at=x&after=7-1"] {
            assert!(matches!(place(query), Err(InputError::Query { .. })), "{query}");
        }
    }
}
