//! The requests that can be started.

use capstan_types::spin_cycle::{ArgKind, RequestArg, RequestListEntry};
use maud::{Markup, html};

use crate::{
    page::{Block, Page, Section},
    pages::text::encoded,
    parts::{StatusStyle, command, empty, head, icon},
};

/// A request in the specs.
#[derive(Debug, Clone, PartialEq)]
pub struct StartableType {
    pub entry: RequestListEntry,
    /// Why the reader cannot start it; `None` if the reader can.
    pub refused: Option<String>,
}

/// The list behind the button "Start…", by name.
pub fn start_page(startable: &[StartableType]) -> Page {
    let same = command("capstan request start TYPE ARG=TEXT");
    let content = html! {
        (head("Start a request", html! {}, html! {}, &[same]))
        @if startable.is_empty() {
            (empty("The specs have no request that can be started.", Some("capstan spec push DIRECTORY")))
        } @else {
            ul.startable id="startable-rows" { @for startable in startable { (row(startable)) } }
        }
    };
    let blocks = vec![Block::new("startable", content)];
    Page { title: "Start a request".to_owned(), section: Section::Requests, blocks }
}

fn row(StartableType { entry, refused }: &StartableType) -> Markup {
    html! {
        li {
            div {
                @match refused {
                    None => a href={ "/ui/start/" (encoded(&entry.name)) } { (entry.name) },
                    Some(refused) => {
                        (icon(StatusStyle::Stopped, "not allowed")) " " b { (entry.name) } " "
                        small.refused { (refused) }
                    }
                }
            }
            @if !entry.args.is_empty() { dl { @for arg in &entry.args { div { (described(arg)) } } } }
        }
    }
}

fn described(arg: &RequestArg) -> Markup {
    let default = arg.default.as_str().filter(|default| !default.is_empty());
    html! {
        dt { code { (arg.name) } }
        dd {
            (arg.desc)
            @if arg.kind == ArgKind::Optional {
                " (optional" @if let Some(default) = default { ", usually " (default) } ")"
            }
        }
    }
}
