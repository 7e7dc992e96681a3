//! A list of events in words. The page of an object uses it too.

use std::collections::BTreeMap;

use capstan_types::{
    cluster::PastEvent,
    spin_cycle::UtcTime,
    words::events::{Effect, Part, Sentence},
};
use maud::{Markup, html};

use super::fold::{FoldedEvent, fold};
use crate::{
    page::{Block, Row},
    pages::text::{encoded, shortened},
    parts::{StatusStyle, at, clock, duration, icon, ms_between},
};

/// The types of requests, by id. A link to any other request shows its id.
pub type Types = BTreeMap<String, String>;
/// The args of requests, by id. They tell requests of the same type apart.
pub type Args = BTreeMap<String, String>;

/// The longest list of args, in characters.
const ARGS_CHARS_MAX: usize = 60;

/// The events from the newest to the oldest, each with links to its objects. `id` names the block.
pub fn block(id: &str, events: &[PastEvent], types: &Types) -> Block {
    marked_block(id, events, types, &Args::new(), None)
}

/// Renders events, the newest first, with the args of their requests. If `mark` is given, a row at that moment divides
/// them, and repeats are not folded across it.
pub(super) fn marked_block(
    id: &str,
    events: &[PastEvent],
    types: &Types,
    args: &Args,
    mark: Option<UtcTime>,
) -> Block {
    let mut newer: Vec<_> = events.iter().map(|event| (event, Sentence::of_past(event))).collect();
    let is_older = |sentence: &Sentence| sentence.at.zip(mark).is_some_and(|(at, mark)| at < mark);
    let first_older = newer.iter().position(|(_, sentence)| is_older(sentence));
    let older = newer.split_off(first_older.unwrap_or(newer.len()));
    let row = |line: &FoldedEvent<'_>| row(id, line, types, args);
    let mut rows: Vec<Row> = fold(newer).iter().map(row).collect();
    rows.extend(mark.map(mark_at));
    rows.extend(fold(older).iter().map(row));
    Block::list(id, rows, |rows| html! { ol.sentences id={ (id) "-rows" } { (rows) } })
}

/// The row between the events before a moment and those from then on.
fn mark_at(moment: UtcTime) -> Row {
    Row::new("at", html! { li.mark id="at" { time datetime=(moment) { (clock(moment)) } } })
}

/// The row of an event and its repeats. `prefix` makes the id of the row unique in the page.
pub(in crate::pages) fn row(prefix: &str, line: &FoldedEvent<'_>, types: &Types, args: &Args) -> Row {
    let FoldedEvent { event, sentence, count, first_at, .. } = line;
    let id = format!("{prefix}-{}", event.id);
    let args = match sentence.parts.first() {
        Some(Part::Request { id, .. }) => args.get(id),
        _ => None,
    };
    let (style, word) = style(sentence.effect);
    let repeat_period = if *count > 1 { first_at.zip(sentence.at) } else { None };
    let markup = html! {
        li id=(id) {
            (icon(style, word))
            p {
                @for part in &sentence.parts { (shown(part, types)) }
                @if let Some(args) = args.filter(|args| !args.is_empty()) {
                    span.dim { " · " (shortened(args, ARGS_CHARS_MAX)) }
                }
                @if let Some(by) = &event.by { span.dim { " · by " (by) } }
                @if let Some((first, last)) = repeat_period {
                    span.dim { " · " (count) " such events in " (duration(ms_between(first, last))) }
                }
            }
            @if let Some(moment) = sentence.at { (at(moment)) }
        }
    };
    Row::new(id, markup)
}

fn style(effect: Effect) -> (StatusStyle, &'static str) {
    match effect {
        Effect::Good => (StatusStyle::Good, "good"),
        Effect::Bad => (StatusStyle::Bad, "failure"),
        Effect::Waits => (StatusStyle::Again, "waits"),
        Effect::Runs => (StatusStyle::Runs, "runs"),
        Effect::Stopped => (StatusStyle::Stopped, "stopped"),
        Effect::Other => (StatusStyle::Idle, "change"),
    }
}

/// A part of a sentence. Objects are links to their pages.
fn shown(part: &Part, types: &Types) -> Markup {
    match part {
        Part::Text(text) => html! { (text) },
        Part::Request { id, request_type } => {
            let known = request_type.as_ref().or_else(|| types.get(id));
            html! {
                a href={ "/ui/requests/" (id) } title=(id) {
                    @if let Some(name) = known { (name) } @else { "request " (id) }
                }
            }
        }
        Part::Job { request, id, name, try_no } => html! {
            a href={ "/ui/requests/" (request) "?job=" (id) "&try=" (try_no) "#job" } { (name) }
        },
        Part::Process { guid, index } => html! {
            a href={ "/ui/processes/" (encoded(guid)) @if let Some(index) = index { "?index=" (index) } } {
                (part)
            }
        },
        Part::Node(id) => html! { a href={ "/ui/nodes/" (id) } { (part) } },
        Part::Cell(cell) => {
            let node =
                capstan_types::words::cell_node(cell).map_or_else(|| cell.clone(), |id| id.to_string());
            html! { a href={ "/ui/nodes/" (encoded(&node)) } { (cell) } }
        }
        Part::Variable(name) => html! { a href={ "/ui/variables?name=" (encoded(name)) } { (name) } },
        Part::Task(guid) => html! { a href={ "/ui/tasks/" (encoded(guid)) } { (guid) } },
    }
}
