use capstan_types::spin_cycle::{ArgKind, RequestArg, RequestListEntry, State};
use serde_json::Value;

use super::{
    samples::{ODD, at, compare, listed, odd},
    *,
};
use crate::changes::SentPage;

fn shown(find: &str, list: Result<List, String>) -> Requests {
    Requests {
        find: find.to_owned(),
        list,
        names: FoundNames::default(),
        may_start: true,
        kept_days: 30,
        now: at(1_020),
    }
}

fn newest(requests: Vec<ListedRequest>) -> List {
    let first = requests.first().map(|first| format!("7-{}", first.request.id));
    List { requests, first, ..List::default() }
}

/// A request in each state.
fn mixed() -> Vec<ListedRequest> {
    let mut paused = listed(1, State::Running);
    paused.is_paused = true;
    let mut asking = listed(2, State::Running);
    asking.needs_approval = true;
    let states = [State::Running, State::Complete, State::Fail, State::Stopped, State::Suspended];
    let others = (3..).zip(states).map(|(number, state)| listed(number, state));
    [listed(0, State::Pending), paused, asking].into_iter().chain(others).chain([odd(8)]).collect()
}

#[test]
fn the_list_has_a_row_for_each_request() {
    compare(&page(&shown("", Ok(newest(mixed())))), "requests.html");
}

#[test]
fn runs_of_one_type_are_bars_too() {
    let list = List { is_of_one_type: true, ..newest(mixed()) };
    compare(&page(&shown("type:stop-host since:2h", Ok(list))), "requests-of-one-type.html");
}

#[test]
fn later_parts_lead_on_and_back() {
    let cursor = |number: u8| Some(format!("7-dc05ckj8di16o61bq7{number:02}"));
    let list = List {
        requests: vec![listed(7, State::Complete)],
        after: cursor(6),
        older: cursor(7),
        searched_to: Some(at(0)),
        ..List::default()
    };
    compare(&page(&shown(&format!("user:'{ODD}'"), Ok(list))), "requests-older.html");
}

#[test]
fn an_empty_list_says_what_belongs_there() {
    compare(&page(&shown("", Ok(List::default()))), "requests-none.html");
    compare(&page(&shown("dc05", Ok(List::default()))), "requests-no-match.html");
}

#[test]
fn a_wrong_filter_is_explained_beside_the_field() {
    let error = format!("{ODD}: not a filter; use type:, state:, user:, arg:, since: or until:");
    compare(&page(&shown(ODD, Err(error))), "requests-wrong-filter.html");
}

#[test]
fn a_word_also_finds_names() {
    let first = [(NameKind::Process, "db"), (NameKind::Machine, "db-7"), (NameKind::Task, ODD)];
    let names = FoundNames { first: first.map(|(kind, name)| (kind, name.to_owned())).into(), more: 4 };
    let with_names = |list| page(&Requests { names: names.clone(), ..shown("db", list) });
    compare(&with_names(Err("db does not begin an id".to_owned())), "requests-names.html");
    let both = with_names(Ok(newest(mixed()))).content().0;
    assert!(both.contains("id=\"names-rows\"") && both.contains("id=\"requests-rows\""), "{both}");
}

#[test]
fn startable_requests_have_their_args() {
    let arg = |name: &str, desc: &str, kind: ArgKind| RequestArg {
        pos: 0,
        name: name.to_owned(),
        desc: desc.to_owned(),
        kind,
        given: false,
        default: Value::Null,
        value: Value::Null,
    };
    let args = vec![arg("host", "The host to stop", ArgKind::Required), arg(ODD, ODD, ArgKind::Optional)];
    let startable = [
        StartableType { entry: RequestListEntry { name: "stop-host".to_owned(), args }, refused: None },
        StartableType {
            entry: RequestListEntry { name: ODD.to_owned(), args: vec![] },
            refused: Some("needs the role deploy".to_owned()),
        },
        StartableType { entry: RequestListEntry { name: ODD.to_owned(), args: vec![] }, refused: None },
    ];
    compare(&start_page(&startable), "requests-startable.html");
    compare(&start_page(&[]), "requests-nothing-startable.html");
}

#[test]
fn new_requests_are_counted_and_move_no_row() {
    let before = page(&shown("", Ok(newest(mixed()))));
    let after = page(&shown("", Ok(List { newer: 3, ..newest(mixed()) })));
    let steps = SentPage::of(&before).steps_to(&after).unwrap();
    let replaced: Vec<&Value> = steps.as_array().unwrap().iter().filter(|step| step[0] == "set").collect();
    assert_eq!(replaced.len(), 1, "{steps}");
    assert!(replaced[0][2].as_str().unwrap().contains("3 newer · show"), "{steps}");
}

#[test]
fn the_address_of_a_list_keeps_its_filters_and_its_first_row() {
    assert_eq!(address(""), "/ui/requests");
    assert_eq!(address_at("", "first", "7-dc05"), "/ui/requests?first=7-dc05");
    assert_eq!(address_at("type:a b", "after", "7-dc05"), "/ui/requests?find=type%3Aa%20b&after=7-dc05");
}
