//! The events of the cluster, the newest first or around a time.
//!
//! The address of the newest events names the first one, so later events do not move the rows of an open
//! page. The page counts them, and a link shows them.

pub(super) mod fold;
pub(super) mod list;

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::PagePosition as Place;

#[cfg(test)]
mod tests;

use capstan_types::{cluster::EventPage, input::search::quoted, spin_cycle::UtcTime};
use maud::{Markup, html};

pub use self::list::{Args, Types, block};
use super::text::address;
use crate::{
    page::{Block, Page, Section},
    parts::{Tab, clock, command, empty, failure, head, tabs},
};

/// The most events on a page.
pub const ROWS_MAX: usize = 50;

/// The kinds of events, with their names for readers.
const KINDS: [(&str, &str); 9] = [
    ("request", "Requests"),
    ("job", "Jobs"),
    ("lrp", "Processes"),
    ("lrp_update", "Updates"),
    ("task", "Tasks"),
    ("node", "Nodes"),
    ("trigger", "Triggers"),
    ("variable", "Variables"),
    ("secret", "Secrets"),
];

/// The filters, as the reader typed them. An empty filter has no effect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filters {
    /// With commas between them.
    pub kinds: String,
    pub request: String,
    pub process: String,
    pub node: String,
    /// The page lists the events around this time.
    pub at: String,
}

/// The data of the events page.
#[derive(Debug, Clone)]
pub struct Events {
    pub filters: Filters,
    /// The events, or the error in a filter.
    pub found: Result<EventResults, String>,
}

/// The events that the filters of the events page select, with the details needed to show them.
#[derive(Debug, Clone)]
pub struct EventResults {
    pub place: PagePosition,
    /// The names of its jobs include their elements, as in `start-agent for web-03`.
    pub page: EventPage,
    pub types: Types,
    pub args: Args,
}

/// The place of the page among all events that the filters select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PagePosition {
    /// It begins with the event that was the newest when the page was opened. `newer` counts those since
    /// then, up to one more than [`ROWS_MAX`].
    Newest {
        newer: usize,
    },
    Around(UtcTime),
    /// Before the event with this id.
    Before(String),
    /// After the event with this id.
    After(String),
}

impl Filters {
    /// Returns the address of the event list with these filters. `place` has the query parameters that select a
    /// position in the list, such as `before`.
    fn address(&self, place: &[(&str, &str)]) -> String {
        let Self { kinds, request, process, node, at: _ } = self;
        let filters: [(&str, &str); 4] =
            [("kind", kinds), ("request", request), ("process", process), ("node", node)];
        address("/ui/events", &[&filters[..], place].concat())
    }

    fn are_given(&self) -> bool {
        *self != Self::default()
    }
}

/// Renders the events page: the filters, and either the events that they select or the error in a filter.
pub fn page(shown: &Events) -> Page {
    let Events { filters, found: results } = shown;
    let blocks = match results {
        Err(message) => vec![Block::new("top", html! { (top(filters, &[])) (failure(message)) })],
        Ok(results) => {
            let mark = match results.place {
                PagePosition::Around(moment) => Some(moment),
                _ => None,
            };
            let events = &results.page.events;
            let events = if events.is_empty() {
                Block::new("events", empty_notice(filters, results))
            } else {
                list::marked_block("events", events, &results.types, &results.args, mark)
            };
            vec![
                Block::new("top", top(filters, &[position_line(filters, results)])),
                events,
                Block::new("others", footer(filters, results)),
            ]
        }
    };
    Page { title: "Events".to_owned(), section: Section::More, blocks }
}

/// Renders the title, a tab for each kind of event, and the form with the other filters.
fn top(filters: &Filters, facts: &[Markup]) -> Markup {
    let Filters { kinds, request, process, node, at } = filters;
    let tab = |name: &'static str, kind: &str| {
        let of_kind = Filters { kinds: kind.to_owned(), ..filters.clone() };
        Tab { name, address: of_kind.address(&[("at", at)]), key: None, is_open: kinds == kind }
    };
    let kind_tabs: Vec<Tab<'_>> =
        [tab("All", "")].into_iter().chain(KINDS.map(|(kind, name)| tab(name, kind))).collect();
    let fields = [
        ("at", at, "Time: 2h ago, or 2026-11-20 14:00 UTC"),
        ("request", request, "Request id"),
        ("process", process, "Process"),
        ("node", node, "Node"),
    ];
    html! {
        (head("Events", html! {}, html! {}, facts))
        (tabs(&kind_tabs))
        form.narrow action="/ui/events" role="search" {
            @if !kinds.is_empty() { input type="hidden" name="kind" value=(kinds); }
            @for (name, value, hint) in fields {
                input type="search" id={ "events-" (name) } name=(name) value=(value)
                    data-key=[(name == "at").then_some("/")] placeholder=(hint) aria-label=(hint);
            }
            button { "Show" }
        }
    }
}

/// Says where the page is among the events, and links to the newest ones. It also has a permalink if the address is
/// relative, such as "the newest" or "2h ago".
fn position_line(filters: &Filters, found: &EventResults) -> Markup {
    let newest = filters.address(&[]);
    // The script of the page puts this address into the address bar.
    let (permalink, position) = match &found.place {
        PagePosition::Newest { newer } => {
            let first = found.page.events.first().map(|first| filters.address(&[("first", &first.id)]));
            let position = match *newer {
                0 => html! { "newest first" },
                1..=ROWS_MAX => html! { a href=(newest) { (newer) " newer · show" } },
                _ => html! { a href=(newest) { "more than " (ROWS_MAX) " newer · show" } },
            };
            (first, position)
        }
        PagePosition::Around(moment) => {
            let moment_text = moment.to_string();
            let permalink = (filters.at != moment_text).then(|| filters.address(&[("at", &moment_text)]));
            let position = html! {
                "around " time datetime=(moment) { (clock(*moment)) } " · "
                a href=(newest) { "show the newest" }
            };
            (permalink, position)
        }
        PagePosition::Before(_) | PagePosition::After(_) => {
            (None, html! { a href=(newest) { "show the newest" } })
        }
    };
    html! { span data-address=[permalink] { (position) } }
}

/// Explains why the list has no events.
fn empty_notice(filters: &Filters, found: &EventResults) -> Markup {
    let words = if found.page.next.is_some() {
        "None of the events that were searched matches. Older ones may match."
    } else if filters.are_given() {
        "No event matches. Capstan removes events after some days."
    } else {
        "Changes of requests, processes, nodes and variables appear here."
    };
    let first_command = if filters.are_given() { None } else { Some("capstan request start TYPE ARG=TEXT") };
    empty(words, first_command)
}

/// Links to the other events, and the command that shows the same.
fn footer(filters: &Filters, found: &EventResults) -> Markup {
    let is_newest = matches!(found.place, PagePosition::Newest { .. });
    let newer = if is_newest { None } else { found.page.newer.as_ref() };
    html! {
        div.actions {
            @if let Some(newer) = newer { a.go href=(filters.address(&[("after", newer)])) { "Newer" } }
            @if let Some(older) = &found.page.next {
                a.go href=(filters.address(&[("before", older)])) { "Older" }
            }
            (command(&equivalent_command(filters, &found.place)))
            // The audit also has changes without an event, such as those of specs.
            a href="/ui/access?view=audit" { "Changes by users" }
        }
    }
}

/// Returns the command that lists the same events.
fn equivalent_command(filters: &Filters, place: &PagePosition) -> String {
    let Filters { kinds, request, process, node, at: _ } = filters;
    let (around, before) = match place {
        PagePosition::Around(moment) => (moment.to_string(), ""),
        PagePosition::Before(id) => (String::new(), &**id),
        // The command line has no page after an event.
        PagePosition::Newest { .. } | PagePosition::After(_) => (String::new(), ""),
    };
    let options: [(&str, &str); 6] = [
        ("kind", kinds),
        ("request", request),
        ("process", process),
        ("node", node),
        ("around", &around),
        ("before", before),
    ];
    let given = options.iter().filter(|(_, value)| !value.is_empty());
    let given: String = given.map(|(name, value)| format!(" --{name}={}", quoted(value))).collect();
    format!("capstan event ls{given}")
}
