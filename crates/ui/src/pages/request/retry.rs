//! The preview of a retry: the jobs that it keeps and runs.

use capstan_types::cluster::OutlineItem;
use maud::{Markup, html};

use super::{
    RequestView, SpecFormat,
    address::Address,
    choice::Choice,
    head::start_again_address,
    steps::is_group,
    table::{Columns, StepTable, size},
};
use crate::{
    page::Block,
    pages::amounts::count,
    parts::{Action, StatusStyle, failure},
};

struct KeptColumns;

impl Columns for KeptColumns {
    fn head(&self) -> Markup {
        html! { th { "In the retry" } }
    }

    /// Renders the cell that says what a retry does with a step. For a partly complete group, it counts the jobs that
    /// are kept and those that run.
    fn cells(&self, step: &OutlineItem) -> Markup {
        let complete = step.counts.get("COMPLETE").copied().unwrap_or(0);
        let total: u32 = step.counts.values().sum();
        html! {
            td {
                @if is_group(step) && complete > 0 && complete < total {
                    "keeps " (complete) ", runs " (total - complete)
                } @else {
                    (self.style(step).1)
                }
            }
        }
    }

    fn about(&self, group: &OutlineItem) -> Markup {
        size(group)
    }

    fn style(&self, step: &OutlineItem) -> (StatusStyle, &'static str) {
        match &*step.state {
            "COMPLETE" => (StatusStyle::Good, "kept"),
            _ if step.try_no > 0 => (StatusStyle::Again, "runs again"),
            _ => (StatusStyle::Idle, "runs"),
        }
    }
}

/// Renders the retry view: what a retry would do and its button, or why there can be none. For sequences, a table shows
/// which jobs it keeps.
pub(super) fn blocks(shown: &RequestView, address: &Address) -> Vec<Block> {
    let request = &shown.request;
    let counts = &shown.outline.counts;
    let kept = counts.get("COMPLETE").copied().unwrap_or(0);
    let runs = counts.values().sum::<u32>() - kept;
    let jobs = count(runs.into(), "job");
    // The outline does not show what a retry keeps of workspaces, `finally` and tolerated failures.
    let has_preview = shown.format == SpecFormat::Sequences;
    let effect = if has_preview {
        format!("It runs {jobs}, and keeps {kept}.")
    } else {
        "It continues at the steps that ended this one. Workspaces and finally run again in full.".to_owned()
    };
    let action = Action {
        refused: shown.start_refusal.clone(),
        is_main: true,
        // The script replaces `{id}` with the id of the new request.
        then: Some("/ui/requests/{id}".to_owned()),
        ..Action::post(
            "Retry",
            format!("/cluster/v1/requests/{}/retry", request.id),
            format!("Retry {} {}? {effect}", request.kind, request.id),
        )
    };
    let content = html! {
        h2 { "Retry" }
        @if let Some(reason) = &shown.retry_refused {
            (failure(reason))
            @if shown.format != SpecFormat::AdHoc {
                p { a href=(start_again_address(request)) { "Start a new request with these args" } }
            }
        } @else if !has_preview {
            p { "A retry is a new request. " (effect) }
            div.actions { (action.button()) }
        } @else {
            p {
                "A retry is a new request. It runs " b { (jobs) }
                @if kept > 0 { ", and keeps the results of the " b { (kept) } " that are complete" } "."
            }
            div.actions { (action.button()) }
        }
    };
    let choice = Choice::new(&shown.outline.items, address);
    let mut blocks = vec![Block::new("retry", content)];
    if shown.retry_refused.is_none() && has_preview {
        blocks.extend(StepTable { choice: &choice, address, columns: &KeptColumns }.blocks(Vec::new()));
    }
    blocks
}
