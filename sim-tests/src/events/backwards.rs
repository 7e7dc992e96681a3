//! Pages of past events. Read backwards, they must be the same events as in a stream.

use std::time::Duration;

use bytes::Bytes;
use capstan_client::cluster::EventPage;
use capstan_model::{history::EventId, sometimes};
use http::{Request, StatusCode, header::ACCEPT};

use super::{EventLog, Tailers};
use crate::{calls::index_of, net::Place};

/// A reader waits this long for a page.
const PATIENCE: Duration = Duration::from_secs(6);
/// The most pages that a reader takes from one node, and the most events in a page.
const PAGES_MAX: usize = 5;
const PAGE_LEN: usize = 50;

impl Tailers {
    /// Reads the newest events at a node, page by page, and compares them with the log. Gives up if the node does not
    /// respond or is overloaded.
    pub(super) async fn read_past_events(&self, node: Place) {
        let mut before = String::new();
        let mut unread_count = None;
        for _ in 0..PAGES_MAX {
            let path = format!("/cluster/v1/events?consistency=stale&limit={PAGE_LEN}&before={before}");
            let request = Request::get(path).header(ACCEPT, "application/json").body(Bytes::new());
            let request = request.expect("its parts are legal");
            let Ok(response) = self.net.http(node, request, PATIENCE).await else { return };
            if matches!(response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
                return;
            }
            let violated = |found: String| {
                let found = format!("node {node} lists before {before:?}: {found}");
                self.oracle.violated("past events are those of the streams", found);
            };
            let page = serde_json::from_slice::<EventPage>(response.body()).ok();
            let Some((index, page)) = index_of(&response).zip(page) else {
                return violated(format!("{} {:?}", response.status(), response.body()));
            };

            let checked = self.oracle.with_event_log(|log| {
                // The first page starts at the newest event that the node has applied.
                let end = unread_count.unwrap_or_else(|| log.number_after_index(index));
                check_page(log, end, &page)
            });
            match (checked, page.next) {
                (Err(found), _) => return violated(found),
                (Ok(_), None) => return,
                (Ok(older_count), Some(next)) => {
                    unread_count = Some(older_count);
                    before = next;
                }
            }
            sometimes!("a list of past events has several pages");
        }
    }
}

/// Checks that a page lists the last of the first `end` events, newest first. Returns the number of older events.
fn check_page(log: &EventLog, end: usize, page: &EventPage) -> Result<usize, String> {
    let mut older_count = end;
    for event in &page.events {
        let is_newest_unread = |id: &EventId| log.behind(*id) == older_count;
        let id = event.id.parse::<EventId>().ok().filter(is_newest_unread);
        let expected = id.and_then(|id| log.find(id));
        if !expected.is_some_and(|told| told.matches_received(&event.event, &event.data)) {
            return Err(format!("{event:?} is not event {older_count}"));
        }
        older_count -= 1;
    }
    // Deleted events may be missing, also those that the cluster deleted after its response.
    if page.next.is_none() && older_count > log.deleted_count_at(u64::MAX) {
        return Err(format!("{older_count} older events are missing"));
    }
    Ok(older_count)
}

#[cfg(test)]
mod tests {
    use capstan_client::cluster::PastEvent;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_page_has_all_events_in_their_order() {
        let log = EventLog::of(&[(3, "a"), (3, "b"), (4, "a"), (7, "b")]).trimmed(8, 1);
        let event = |id: &str, name: &str, number: usize| PastEvent {
            id: id.to_owned(),
            event: name.to_owned(),
            data: json!({ "number": number }),
            by: None,
            node_name: None,
        };
        let page = |events: &[PastEvent], is_last: bool| {
            let next = (!is_last).then(|| "x".to_owned());
            EventPage { events: events.to_vec(), next, newer: None }
        };
        let [second, third, fourth] = [event("3-1", "b", 1), event("4-0", "a", 2), event("7-0", "b", 3)];
        let whole = [fourth.clone(), third.clone(), second.clone()];
        assert_eq!(check_page(&log, 4, &page(&whole, true)), Ok(1));
        assert_eq!(check_page(&log, 4, &page(&whole[..2], false)), Ok(2));
        assert_eq!(check_page(&log, 2, &page(std::slice::from_ref(&second), true)), Ok(1));
        for (end, events, is_last) in [
            (4, vec![fourth.clone(), second], false),
            (4, vec![third, fourth.clone()], false),
            (4, vec![fourth.clone()], true),
            (3, vec![fourth], false),
            (4, vec![event("7-0", "a", 3)], false),
        ] {
            assert!(check_page(&log, end, &page(&events, is_last)).is_err(), "{events:?}");
        }
    }
}
