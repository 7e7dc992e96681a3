//! `/ui/events`: the newest events, those around a time, or others before and after them.
//!
//! The filters are those of `/cluster/v1/events`. `at` also takes short forms, such as `2h`. `first` is the
//! id of the first event on a page that began with the newest.

mod steps;

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use capstan_model::{
    history::{EventId, EventPlace},
    ids::RequestId,
    machine::{rows::LoadError, state::State},
    requests::{archive as model, view::RequestSummary},
};
use capstan_raft_store::handle::View;
use capstan_types::{cluster::PastEvent, input::when, spin_cycle::UtcTime};
use capstan_ui::{
    page::Page,
    pages::events::{self as ui, Args, EventResults, Events, Filters, PagePosition, ROWS_MAX, Types},
};

use self::steps::Steps;
use super::{PageInput, listed::RequestCache};
use crate::{
    context::{VisibleObjects, archive},
    http::{
        error::{ApiError, InputError},
        query,
        times::timestamp,
    },
    ops::events::{
        filter::{EventFilter, is_visible},
        past::{event_id, select},
    },
};

/// # Errors
/// Failed reads. The page itself explains a wrong filter.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let query = &*input.query;
    let text = |name: &str| query::first(query, name).map(Cow::into_owned).unwrap_or_default();
    let kinds: Vec<_> =
        query::parameters(query).filter(|(name, _)| name == "kind").map(|(_, kind)| kind).collect();
    let filters = Filters {
        kinds: kinds.join(","),
        request: text("request"),
        process: text("process"),
        node: text("node"),
        at: text("at"),
    };
    let found = match EventsQuery::read(input.view.state(), query, input.now) {
        Ok(wanted) => {
            let ui = Arc::clone(&input.ui);
            let visible = input.objects.clone();
            Ok(archive::read(input.view.clone(), move |view| wanted.find(&ui.listed, view, &visible)).await?)
        }
        Err(message) => Err(message),
    };
    Ok(ui::page(&Events { filters, found }))
}

/// The events that an address names.
struct EventsQuery {
    filter: EventFilter,
    start: Start,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    /// The newest events, or those up to this one.
    Newest(Option<EventId>),
    Around(UtcTime),
    Before(EventId),
    After(EventId),
}

impl EventsQuery {
    /// Reads a query. The error is a message for its reader.
    fn read(state: &State, query: &str, now: UtcTime) -> Result<Self, String> {
        let filter = EventFilter::of(state, query).map_err(|error| error.to_string())?;
        Ok(Self { filter, start: Start::read(query, now)? })
    }

    /// Reads the page of visible events that this query selects, with the types and args of their requests.
    fn find(
        &self,
        cache: &RequestCache,
        view: &View,
        visible: &VisibleObjects,
    ) -> Result<EventResults, LoadError> {
        let steps = Steps::new(view);
        let find = |place, limit| {
            select(view, &self.filter, place, limit, |event| {
                is_visible(view, visible, event) && steps.should_show(event)
            })
        };
        let (place, mut page) = match self.start {
            Start::Newest(None) => (PagePosition::Newest { newer: 0 }, find(EventPlace::Newest, ROWS_MAX)?),
            Start::Newest(Some(first)) => {
                let newer = find(EventPlace::After(first), ROWS_MAX + 1)?.events.len();
                // Newer events are only counted. The page keeps `first` on top, so it reads before the next id.
                let successor = EventId { ordinal: first.ordinal.saturating_add(1), ..first };
                (PagePosition::Newest { newer }, find(EventPlace::Before(successor), ROWS_MAX)?)
            }
            Start::Around(at) => {
                (PagePosition::Around(at), find(EventPlace::Around(timestamp(at)), ROWS_MAX)?)
            }
            Start::Before(id) => {
                (PagePosition::Before(id.to_string()), find(EventPlace::Before(id), ROWS_MAX)?)
            }
            Start::After(id) => (PagePosition::After(id.to_string()), find(EventPlace::After(id), ROWS_MAX)?),
        };
        steps.name_elements(&mut page.events);
        let types = types(view, &page.events)?;
        let args = args(cache, view, &page.events)?;
        Ok(EventResults { place, page, types, args })
    }
}

impl Start {
    fn read(query: &str, now: UtcTime) -> Result<Self, String> {
        let given = |name: &str| query::non_empty(query, name);
        if let Some(at) = given("at") {
            return when::parse(&at).map(|when| Self::Around(when.from(now)));
        }
        let id = |name: &str| given(name).map(|id| event_id(name, &id)).transpose();
        let read = || -> Result<Self, InputError> {
            Ok(match (id("before")?, id("after")?) {
                (Some(before), _) => Self::Before(before),
                (None, Some(after)) => Self::After(after),
                (None, None) => Self::Newest(id("first")?),
            })
        };
        read().map_err(|error| error.to_string())
    }
}

/// The types of the requests that events are about.
pub(super) fn types(view: &View, events: &[PastEvent]) -> Result<Types, LoadError> {
    let requests = requests(view, events.iter())?.into_iter();
    Ok(requests.map(|request| (request.id.to_string(), request.request_type.to_string())).collect())
}

/// Returns the args of each request that one of the `request_*` events is about, by the id of the request.
fn args(cache: &RequestCache, view: &View, events: &[PastEvent]) -> Result<Args, LoadError> {
    let request_events = events.iter().filter(|event| event.event.starts_with("request_"));
    let listed = cache.list(view, &requests(view, request_events)?)?.into_iter();
    Ok(listed.map(|listed| (listed.request.id, listed.args)).collect())
}

/// The requests that events are about, each once.
fn requests<'a>(
    view: &View,
    events: impl Iterator<Item = &'a PastEvent>,
) -> Result<Vec<RequestSummary>, LoadError> {
    let ids: BTreeSet<RequestId> = events.filter_map(|event| request_of(event)?.parse().ok()).collect();
    let mut requests = Vec::new();
    for id in ids {
        requests.extend(model::requests_by_id(view.state(), view, id..=id, 1)?);
    }
    Ok(requests)
}

fn request_of(event: &PastEvent) -> Option<&str> {
    let field = match event.event.split_once('_')? {
        ("request", _) => "id",
        ("job", _) => "request_id",
        _ => return None,
    };
    event.data.get(field)?.as_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_begins_where_its_address_says() {
        let now = UtcTime::parse("2026-11-21T03:00:00Z").unwrap();
        let id = EventId { index: 7, ordinal: 1 };
        let around = Start::Around(UtcTime::parse("2026-11-21T02:50:00Z").unwrap());
        let cases = [
            ("", Start::Newest(None)),
            ("first=7-1&at=", Start::Newest(Some(id))),
            ("before=7-1", Start::Before(id)),
            ("after=7-1", Start::After(id)),
            ("at=2026-11-21T02:50Z", around),
            ("at=10m&before=7-1", around),
        ];
        for (query, expected) in cases {
            assert_eq!(Start::read(query, now), Ok(expected), "{query}");
        }
        for query in ["at=soon", "first=7", "before=x"] {
            assert!(Start::read(query, now).is_err(), "{query}");
        }
    }

    #[test]
    fn a_wrong_filter_is_a_message_for_the_reader() {
        let error = EventsQuery::read(&State::default(), "node=three", UtcTime::from_unix_nanos(0)).err();
        assert_eq!(error.as_deref(), Some("parameter node: \"three\" is not the name or id of a node"));
    }
}
