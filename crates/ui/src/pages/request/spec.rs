//! The args of a request, and the spec from which it was built.

use capstan_types::{
    spin_cycle::{ArgKind, RequestArg},
    words::plain,
};
use maud::{Markup, html};

use super::{RequestView, SpecFormat, panel::decision_line, steps::names};
use crate::{page::Block, pages::text::shortened, parts::at};

/// The most args, and the most decisions, that the page shows.
const ROWS_MAX: usize = 100;
/// The longest value of an arg, in characters.
const VALUE_CHARS_MAX: usize = 300;

pub(super) fn blocks(shown: &RequestView) -> Vec<Block> {
    vec![
        Block::new("args", html! { h2 { "Args" } (args(shown)) }),
        Block::new("spec", html! { h2 { "Spec" } (spec(shown)) }),
    ]
}

fn args(shown: &RequestView) -> Markup {
    let args = &shown.args;
    if args.is_empty() {
        return html! { p.dim { "This type of request has no args." } };
    }
    html! {
        table.args {
            thead { tr { th { "Arg" } th { "Value" } th { "Origin" } } }
            tbody {
                @for arg in args.iter().take(ROWS_MAX) {
                    tr {
                        td { b { (arg.name) } @if !arg.desc.is_empty() { br; small.dim { (arg.desc) } } }
                        td { code { (shortened(&plain(&arg.value), VALUE_CHARS_MAX)) } }
                        td { (origin(arg, &shown.request.user)) }
                    }
                }
            }
        }
        @if args.len() > ROWS_MAX { p.dim { "and " (args.len() - ROWS_MAX) " more" } }
    }
}

/// Where the value of an arg comes from. `user` created the request, and may be unknown.
fn origin(arg: &RequestArg, user: &str) -> Markup {
    html! {
        @match (arg.kind, arg.given) {
            (ArgKind::Static, _) => "fixed in the spec",
            (_, true) => { "given" @if !user.is_empty() { " by " (user) } }
            (_, false) => "default",
        }
    }
}

/// Renders the version of the specs that the request was built from, its creation, time limit, retries and decisions.
fn spec(shown: &RequestView) -> Markup {
    let request = &shown.request;
    let decisions = &request.decisions[..request.decisions.len().min(ROWS_MAX)];
    let job_names = names(&shown.outline.items, decisions.iter().map(|decision| &*decision.job_id));
    html! {
        dl.args {
            dt { "Version" }
            dd {
                @match &request.specs {
                    _ if shown.format == SpecFormat::AdHoc => {
                        "None: " code { "capstan run" } " sent the file with the request."
                    }
                    Some(version) => {
                        a href={ "/ui/specs?version=" (version) } {
                            code { (version.get(..12).unwrap_or(version)) }
                        }
                        ". Later versions do not change this request."
                    }
                    None => "The request was built from the files of a node: the cluster had no specs yet.",
                }
            }
            dt { "Created" }
            dd { (at(request.created_at)) @if !request.user.is_empty() { " by " b { (request.user) } } }
            @if let Some(limit) = &request.timeout { dt { "Time limit" } dd { (limit) } }
            @if !request.retried_by.is_empty() {
                dt { "Retried as" }
                dd {
                    @for id in &request.retried_by { a href={ "/ui/requests/" (id) } { code { (id) } } " " }
                }
            }
            @if !decisions.is_empty() {
                dt { "Decisions" }
                dd {
                    @for decision in decisions {
                        (decision_line(job_names.get(&decision.job_id).unwrap_or(&decision.job_id), decision))
                    }
                }
            }
        }
    }
}
