//! The events of a request, the newest first.

use std::collections::HashMap;

use capstan_types::{
    cluster::PastEvent,
    words::events::{Part, Sentence},
};
use maud::html;

use super::{RequestView, address::Address, steps::names};
use crate::{
    page::{Block, Row},
    pages::events::{Args, Types, fold::fold, list},
    parts::empty,
};

/// Renders the events of a request with repeats folded, and the links to older and to other events.
pub(super) fn blocks(shown: &RequestView, address: &Address) -> Vec<Block> {
    let events = &shown.events.events;
    let job_ids = events.iter().filter_map(|event| event.data.get("id")?.as_str());
    let names = names(&shown.outline.items, job_ids);
    let lines = fold(events.iter().filter_map(|event| Some((event, sentence(event, &names)?))));
    let rows: Vec<Row> = lines.iter().map(|line| list::row("e", line, &Types::new(), &Args::new())).collect();
    let older = shown.events.next.clone();
    let events = if rows.is_empty() && older.is_none() {
        let nothing = "No events of this request are kept. Events are deleted earlier than requests.";
        Block::new("events", empty(nothing, None))
    } else {
        Block::list("events", rows, |rows| html! { ol.sentences id="events-rows" { (rows) } })
    };
    let footer = html! {
        div.actions {
            @if older.is_some() { a.go href=(Address { before: older, ..address.clone() }) { "Older" } }
            a.go href={ "/ui/events?at=" (shown.request.created_at) "#at" } { "What else happened then" }
        }
    };
    vec![events, Block::new("others", footer)]
}

/// Describes an event for the page of its request: takes the name of a job from `names`, and does not name the request
/// again. `None` if `names` lacks the job, because no author wrote it.
fn sentence(event: &PastEvent, names: &HashMap<String, String>) -> Option<Sentence> {
    let mut sentence = Sentence::of_past(event);
    if let Some(Part::Job { id, name, .. }) = sentence.parts.first_mut() {
        name.clone_from(names.get(id.as_str())?);
        let is_of_request = |part: &Part| match part {
            Part::Text(text) => text == " of ",
            part => matches!(part, Part::Request { .. }),
        };
        sentence.parts.retain(|part| !is_of_request(part));
    }
    for part in &mut sentence.parts {
        if matches!(part, Part::Request { .. }) {
            *part = Part::Text("the request".to_owned());
        }
    }
    Some(sentence)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn told(kind: &str, data: &Value) -> Option<String> {
        let event = json!({ "id": "7-0", "event": kind, "data": data });
        let event: PastEvent = serde_json::from_value(event).unwrap();
        let names = HashMap::from([("izp2".to_owned(), "start-agent for web-03".to_owned())]);
        sentence(&event, &names).map(|sentence| sentence.to_string())
    }

    #[test]
    fn events_name_elements_and_not_the_request() {
        let at = "2026-11-21T02:14:07Z";
        let request = "dc05ckj8di16o61bq710";
        let ended = json!({ "at": at, "id": request, "state": "FAIL" });
        assert_eq!(told("request_ended", &ended).unwrap(), "the request failed");
        let changed = json!({ "at": at, "id": request, "state": "RUNNING", "node": 2 });
        assert_eq!(told("request_changed", &changed).unwrap(), "the request runs on node 2");
        let job = |id: &str| {
            let state = "RUNNING";
            json!({ "at": at, "request_id": request, "id": id, "name": "n", "try": 2, "state": state })
        };
        assert_eq!(told("job_started", &job("izp2")).unwrap(), "start-agent for web-03 started, try 2");
        assert_eq!(told("job_ended", &job("wrap")), None);
    }
}
