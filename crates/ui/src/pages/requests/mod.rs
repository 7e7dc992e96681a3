//! The list of requests, with a field that finds them. It also finds processes, tasks and machines by name.
//!
//! The address of the list names its first row, so new requests do not move the rows of an open page. The
//! page counts them, and a link shows them.

mod names;
mod row;
mod runs;
#[cfg(test)]
pub(crate) mod samples;
mod startable;
#[cfg(test)]
mod tests;

use capstan_types::{
    input::search::{options, quoted, search_word},
    spin_cycle::UtcTime,
};
use maud::{Markup, html};

pub(crate) use self::row::table;
pub use self::{
    names::{FoundNames, NAMES_MAX, NameKind},
    row::{FailedJob, JobCounts, ListedRequest, RequestFailure},
    startable::{StartableType, start_page},
};
use super::text::encoded;
use crate::{
    page::{Block, Page, Section},
    parts::{at, command, empty, failure, find, head},
};

/// The most requests on a page.
pub const ROWS_MAX: usize = 50;

/// Filters that the page explains beside a wrong one, with an example of each.
const FILTERS: [(&str, &str); 8] = [
    ("type:stop-host", "the name of the request in the specs"),
    ("state:FAIL,STOPPED", "one of these states; the others are PENDING, RUNNING, SUSPENDED and COMPLETE"),
    ("user:ann", "the user who started it"),
    ("arg:host=db7", "an arg with exactly this value"),
    ("since:2h", "ended in the last two hours, or not yet"),
    ("until:yesterday", "created before this time"),
    ("dc05ck", "the first characters of an id, without any filter"),
    ("web", "a part of the name of a process, a task or a machine, without any filter"),
];

/// The data of the list of requests.
#[derive(Debug, Clone)]
pub struct Requests {
    /// The text in the field.
    pub find: String,
    /// The list, or the error in the text.
    pub list: Result<List, String>,
    /// Other objects with the text in their names.
    pub names: FoundNames,
    /// Whether the reader may start any type of request.
    pub may_start: bool,
    /// The days for which the cluster keeps finished requests.
    pub kept_days: u64,
    pub now: UtcTime,
}

/// One page of the list of requests, newest first. Its cursors are those of the API.
#[derive(Debug, Clone, Default)]
pub struct List {
    /// At most [`ROWS_MAX`].
    pub requests: Vec<ListedRequest>,
    /// Whether the text asks for one type.
    pub is_of_one_type: bool,
    /// The cursor of the first row; `None` in later parts, and in an empty list.
    pub first: Option<String>,
    /// The requests before the first row; more than [`ROWS_MAX`] are not counted.
    pub newer: usize,
    /// The cursor behind which this part begins; `None` for the newest requests.
    pub after: Option<String>,
    /// The cursor behind which the next part begins; `None` at the end.
    pub older: Option<String>,
    /// How far back the search has come, if matches are so rare that it stopped before this part was full.
    pub searched_to: Option<UtcTime>,
}

/// The address of the list of requests that a search finds.
pub fn address(find: &str) -> String {
    if find.is_empty() { "/ui/requests".to_owned() } else { format!("/ui/requests?find={}", encoded(find)) }
}

/// Returns the address of the request list for the search `find`, with `cursor` as the parameter `name`, such as
/// `after`.
fn address_at(find: &str, name: &str, cursor: &str) -> String {
    let address = address(find);
    let separator = if find.is_empty() { '?' } else { '&' };
    format!("{address}{separator}{name}={cursor}")
}

/// Renders the result of a search: only the matching names if no request matches, or else the error with help on the
/// filters, or the list of requests.
pub fn page(shown: &Requests) -> Page {
    let title: &str = if shown.find.is_empty() { "Requests" } else { &shown.find };
    let has_requests = shown.list.as_ref().is_ok_and(|list| !list.requests.is_empty());
    let only_names_match = !has_requests && !shown.names.first.is_empty();
    let blocks = match &shown.list {
        _ if only_names_match => vec![
            Block::new("top", top(shown, &[])),
            names::block(&shown.names),
            Block::new("requests", html! { p { (type_search_link(&shown.find)) } }),
        ],
        Err(message) => vec![Block::new(
            "top",
            html! {
                (top(shown, &[]))
                (failure(message))
                @if has_no_filter(&shown.find) { p { (type_search_link(&shown.find)) } }
                (filter_help())
            },
        )],
        Ok(list) => {
            let shows_chart = list.is_of_one_type && list.requests.len() > 1;
            let runs = if shows_chart {
                runs::runs(&list.requests)
            } else {
                html! {}
            };
            let rows = if list.requests.is_empty() {
                Block::new("requests", empty_state(shown, list))
            } else {
                table("requests", &list.requests, shown.now, |table| table)
            };
            vec![
                Block::new("top", top(shown, &facts(&shown.find, list))),
                names::block(&shown.names),
                Block::new("runs", runs),
                rows,
                Block::new("older", bottom(shown, list)),
            ]
        }
    };
    Page { title: title.to_owned(), section: Section::Requests, blocks }
}

fn top(shown: &Requests, facts: &[Markup]) -> Markup {
    let field = find("/ui/requests", "find", &shown.find, "Find: type:stop-host since:2h, an id, or a name");
    head(
        "Requests",
        field,
        html! { @if shown.may_start { a.go href="/ui/requests?start" { "Start…" } } },
        facts,
    )
}

/// Returns the notes under the heading: the order or a link to newer requests, and the page size if there are several
/// pages.
fn facts(find: &str, list: &List) -> Vec<Markup> {
    let has_other_pages = list.older.is_some() || list.after.is_some();
    if list.requests.is_empty() && list.newer == 0 && !has_other_pages {
        return Vec::new();
    }
    let order = match list.newer {
        0 if list.after.is_none() => html! { "newest first" },
        0 => html! { a href=(address(find)) { "show the newest" } },
        1..=ROWS_MAX => html! { a href=(address(find)) { (list.newer) " newer · show" } },
        _ => html! { a href=(address(find)) { "more than " (ROWS_MAX) " newer · show" } },
    };
    // The script of the page puts this address into the address bar.
    let first = list.first.as_ref().map(|first| address_at(find, "first", first));
    let mut facts = vec![html! { span data-address=[first] { (order) } }];
    if has_other_pages {
        facts.push(html! { (ROWS_MAX) " on a page" });
    }
    facts
}

/// Lists the filters that the search field accepts.
fn filter_help() -> Markup {
    html! {
        p { "The field takes these filters. A request must match all of them." }
        table.filters {
            @for (example, meaning) in FILTERS {
                tr { th scope="row" { code { (example) } } td { (meaning) } }
            }
        }
    }
}

/// Whether the cluster has no request at all.
fn cluster_has_no_requests(shown: &Requests, list: &List) -> bool {
    shown.find.is_empty() && list.after.is_none() && list.requests.is_empty()
}

/// Explains why the list is empty: the search stopped early, the cluster has no requests, or none matches.
fn empty_state(shown: &Requests, list: &List) -> Markup {
    let find = &shown.find;
    if list.searched_to.is_some() {
        return empty("No request matches so far. Search older ones.", None);
    }
    if cluster_has_no_requests(shown, list) {
        return empty("No request has been started yet.", Some("capstan request start TYPE ARG=TEXT"));
    }
    let message =
        format!("No request matches. Finished requests are removed after {} days.", shown.kept_days);
    html! {
        (empty(&message, None))
        p {
            @if has_no_filter(find) { (type_search_link(find)) " · " }
            a href="/ui/requests" { "All requests" }
        }
    }
}

/// Whether a search is plain text, without a filter such as `type:`. A valid one is the beginning of an id.
fn has_no_filter(find: &str) -> bool {
    !find.is_empty() && !find.contains(':')
}

/// A link to the requests of this type, in case the reader typed the name of a type.
fn type_search_link(find: &str) -> Markup {
    html! { a href=(address(&format!("type:{}", search_word(find)))) { "Requests of type " (find) } }
}

/// Renders the footer of the list: the link to older requests, how far the search got, and the equivalent command.
fn bottom(shown: &Requests, list: &List) -> Markup {
    let find = &*shown.find;
    if cluster_has_no_requests(shown, list) {
        return html! {};
    }
    let command_line = match &list.after {
        // The search is an id prefix, but `request show` needs a whole id. So use that of the first match.
        _ if has_no_filter(find) => {
            format!("capstan request show {}", quoted(list.requests.first().map_or(find, id)))
        }
        Some(after) => format!("capstan request ls{} --after={}", options(find), quoted(after)),
        None => format!("capstan request ls{}", options(find)),
    };
    html! {
        div.actions {
            @if let Some(older) = &list.older {
                a.go href=(address_at(find, "after", older)) { "Older" }
            }
            @if let Some(moment) = list.searched_to { span { "Searched back to " (at(moment)) "." } }
            (command(&command_line))
        }
    }
}

fn id(listed: &ListedRequest) -> &str {
    &listed.request.id
}
