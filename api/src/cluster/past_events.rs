//! `/cluster/v1/events` with `Accept: application/json`: past events, the newest first.

use capstan_model::history::EventPlace;
use http::StatusCode;

use crate::{
    context::{Context, VisibleObjects, archive, read},
    http::{
        error::{ApiError, InputError},
        query,
        request::RequestHead,
        response::{self, Response, at_index},
    },
    ops::events::{
        filter::{EventFilter, is_visible},
        past::{event_id, select},
    },
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(super) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let place = place(head.query)?;
    let limit = query::limit(head.query, PAGE_MAX)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let filter = EventFilter::of(view.state(), head.query)?;
    let index = view.index();
    let visible = VisibleObjects::objects(&view, head);
    let page = archive::read(view, move |view| {
        select(view, &filter, place, limit, |event| is_visible(view, &visible, event))
    })
    .await?;
    Ok(at_index(response::json(StatusCode::OK, &page), index))
}

/// Reads the parameters `before`, `after` and `at`, of which one may be given.
fn place(query: &str) -> Result<EventPlace, InputError> {
    let given = |name| query::non_empty(query, name);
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

#[cfg(test)]
mod tests {
    use capstan_model::history::EventId;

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
