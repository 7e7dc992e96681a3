use capstan_types::cluster::{ALL_EVENT_KINDS, PastEvent};
use serde_json::{Value, json};

use super::*;
use crate::pages::requests::samples::{ODD, at, compare};

const REQUEST: &str = "dc05ckj8di16o61bq710";

pub(super) fn event(number: u64, name: &str, mut data: Value, by: Option<&str>) -> PastEvent {
    data["at"] = json!(at(10 * number));
    PastEvent {
        id: format!("{number}-0"),
        event: name.to_owned(),
        data,
        by: by.map(str::to_owned),
        node_name: None,
    }
}

/// Events of all kinds, the newest first.
fn events() -> Vec<PastEvent> {
    let job = |name: &str, comment: &str| {
        let decision = json!({ "approved": true, "by": "ann", "comment": comment });
        json!({
            "request_id": REQUEST, "id": "aB3x", "name": name, "try": 1, "state": "RUNNING",
            "decision": decision,
        })
    };
    let instance = json!({
        "process_guid": ODD, "instance_guid": "", "cell_id": "", "domain": "d", "index": 1, "address": "",
        "ports": null, "state": "CRASHED", "crash_count": 1, "crash_reason": "exit 137", "since": 0,
        "evacuating": false, "modification_tag": { "epoch": "e", "index": 0 },
    });
    let task = json!({
        "task_guid": ODD, "domain": "d", "state": "RUNNING", "cell_id": "cell-2", "failed": false,
    });
    let paused = json!({ "id": "dc05ckj8di16o61bq711", "by": ODD });
    vec![
        event(9, "moon_rose", json!({}), None),
        event(8, "node_lost", json!({ "id": 3, "incarnation": 1 }), None),
        event(7, "actual_lrp_created", json!({ "actual_lrp": instance }), None),
        event(6, "job_decided", job("release-it", "looks good"), Some("ann")),
        event(5, "job_decided", job(ODD, ODD), Some(ODD)),
        event(4, "task_changed", task, None),
        event(3, "variable_set", json!({ "name": "greeting", "revision": 4 }), Some("bob")),
        event(2, "request_paused", paused, Some(ODD)),
        event(1, "request_ended", json!({ "id": REQUEST, "state": "COMPLETE" }), None),
    ]
}

fn found(place: PagePosition, events: Vec<PastEvent>) -> EventResults {
    let page = EventPage { events, next: Some("1-0".to_owned()), newer: Some("9-0".to_owned()) };
    let of_request = |text: &str| [(REQUEST.to_owned(), text.to_owned())];
    let types = of_request("upgrade-fleet").into();
    let args = of_request("hosts=[\"web-01\"]").into();
    EventResults { place, page, types, args }
}

fn shown(filters: Filters, found: EventResults) -> Page {
    page(&Events { filters, found: Ok(found) })
}

#[test]
fn each_event_is_a_sentence_with_links() {
    let page = shown(Filters::default(), found(PagePosition::Newest { newer: 3 }, events()));
    compare(&page, "events.html");
    let args = " · hosts=[&quot;web-01&quot;]</span>";
    assert_eq!(page.content().into_string().matches(args).count(), 1, "events of jobs have no args");
}

#[test]
fn a_moment_is_marked_between_the_events_around_it() {
    let filters = Filters { at: "yesterday".to_owned(), kinds: "node".to_owned(), ..Filters::default() };
    let page = shown(filters, found(PagePosition::Around(at(85)), events()));
    compare(&page, "events-around.html");
    let rows = page.content().into_string();
    let place = |id: &str| rows.find(&format!("id=\"{id}\"")).unwrap();
    assert!(place("events-9-0") < place("at") && place("at") < place("events-8-0"));
}

#[test]
fn repeated_events_fold_on_each_side_of_a_moment() {
    let lost =
        (1..=5).rev().map(|number| event(number, "node_lost", json!({ "id": 3, "incarnation": 1 }), None));
    let page = shown(Filters::default(), found(PagePosition::Around(at(25)), lost.collect()));
    compare(&page, "events-folded.html");
    let html = page.content().0;
    assert!(html.contains("3 such events in 20.0 s") && html.contains("2 such events in 10.0 s"), "{html}");
}

#[test]
fn a_moment_before_all_events_is_marked_too() {
    let page = shown(Filters::default(), found(PagePosition::Around(at(0)), events()));
    let rows = page.content().into_string();
    assert!(rows.find("id=\"events-1-0\"").unwrap() < rows.find("id=\"at\"").unwrap());
}

#[test]
fn an_empty_list_says_what_belongs_there() {
    let nothing = |next: Option<&str>| {
        let page = EventPage { next: next.map(str::to_owned), ..EventPage::default() };
        EventResults {
            place: PagePosition::Newest { newer: 0 },
            page,
            types: Types::new(),
            args: Args::new(),
        }
    };
    compare(&shown(Filters::default(), nothing(None)), "events-none.html");
    let filters = Filters { process: ODD.to_owned(), ..Filters::default() };
    compare(&shown(filters.clone(), nothing(None)), "events-no-match.html");
    compare(&shown(filters, nothing(Some("7-0"))), "events-searched.html");
}

#[test]
fn a_wrong_filter_is_explained_below_the_fields() {
    let filters = Filters { node: ODD.to_owned(), ..Filters::default() };
    let message = format!("parameter node: {ODD} is not the id of a node");
    compare(&page(&Events { filters, found: Err(message) }), "events-error.html");
}

#[test]
fn all_kinds_can_be_chosen() {
    let mut kinds = KINDS.map(|(kind, _)| kind);
    let mut known = ALL_EVENT_KINDS.to_vec();
    kinds.sort_unstable();
    known.sort_unstable();
    assert_eq!(kinds[..], known);
}

#[test]
fn the_command_has_the_same_filters() {
    let filters = Filters { kinds: "node,job".to_owned(), process: "a b".to_owned(), ..Filters::default() };
    let options = "capstan event ls --kind=node,job --process='a b'";
    assert_eq!(equivalent_command(&filters, &PagePosition::Newest { newer: 0 }), options);
    assert_eq!(
        equivalent_command(&filters, &PagePosition::Around(at(7))),
        format!("{options} --around=2026-11-21T02:00:07Z")
    );
    assert_eq!(
        equivalent_command(&filters, &PagePosition::Before("7-0".to_owned())),
        format!("{options} --before=7-0")
    );
}
