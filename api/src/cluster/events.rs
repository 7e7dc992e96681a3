//! `/cluster/v1/events`: all events in one order, as server-sent events. `past_events` lists past ones.

use http::{HeaderMap, header::ACCEPT};

use super::past_events;
use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        query,
        request::RequestHead,
        response::Response,
    },
    ops::events::{self, filter::EventFilter, shapes::to_wire},
};

/// Streams events, or lists past ones.
pub(crate) async fn get(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    if wants_page(head.headers, head.query)? {
        past_events::list(api, head).await
    } else {
        stream(api, head).await
    }
}

/// Whether the caller wants a page of past events instead of a stream. The header `Accept` decides. If it
/// names both forms or neither, as with `*/*`, any parameter of a page selects the page.
fn wants_page(headers: &HeaderMap, query: &str) -> Result<bool, InputError> {
    let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let types = accepted.flat_map(|value| value.split(',')).map(|range| {
        let (media_type, _) = range.split_once(';').unwrap_or((range, ""));
        media_type.trim().to_ascii_lowercase()
    });
    let types: Vec<String> = types.collect();
    let accepts = |name: &str| types.iter().any(|media_type| media_type == name);
    let is_given = |name: &&str| query::non_empty(query, name).is_some();
    let page_parameter = ["limit", "before", "at", "after", "since"].into_iter().find(is_given);

    let accepts_page = accepts("application/json");
    let accepts_stream = accepts("text/event-stream");
    if accepts_page == accepts_stream {
        return Ok(page_parameter.is_some());
    }
    if accepts_stream && let Some(name @ ("limit" | "before" | "at")) = page_parameter {
        let reason = format!("parameter {name} is only for past events: send Accept: application/json");
        return Err(InputError::Query { reason });
    }
    Ok(accepts_page)
}

async fn stream(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let filter = EventFilter::of(api.parts.cluster.view().state(), head.query)?;
    events::stream(
        api,
        head,
        move |recorded| if filter.matches(&recorded.event) { to_wire(recorded) } else { None },
    )
    .await
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn only_callers_that_name_json_get_a_page() {
        let cases: [(&[&str], bool); 7] = [
            (&[], false),
            (&["*/*"], false),
            (&["text/event-stream"], false),
            (&["text/event-stream, application/json"], false),
            (&["application/json"], true),
            (&["text/html", "Application/JSON; q=0.9, */*"], true),
            (&["application/jsonp"], false),
        ];
        for (accepted, expected) in cases {
            let accept = |value: &&str| (ACCEPT, HeaderValue::from_str(value).unwrap());
            let headers = HeaderMap::from_iter(accepted.iter().map(accept));
            assert_eq!(wants_page(&headers, "").unwrap(), expected, "{accepted:?}");
        }
    }

    #[test]
    fn a_call_with_a_limit_never_gets_a_stream() {
        let cases = [
            ("*/*", "limit=5", Some(true)),
            ("*/*", "since=2026-11-20T14:00:00Z", Some(true)),
            ("*/*", "kind=node&limit=", Some(false)),
            ("text/event-stream, application/json", "before=7-1", Some(true)),
            ("text/event-stream", "limit=5", None),
        ];
        for (accepted, query, expected) in cases {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accepted))]);
            assert_eq!(wants_page(&headers, query).ok(), expected, "{accepted} {query}");
        }
    }
}
