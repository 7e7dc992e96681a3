//! The problems of a process, and the next step of the cluster for each.

use std::collections::{BTreeMap, BTreeSet};

use capstan_types::{cluster::ExplainedRecord, receptor::ActualLrpState};
use maud::{Markup, html};

use super::{
    CrashingInstance, Move, Process, container, instances::replace_button, moving_indices, time_from_nanos,
    versions,
};
use crate::{
    pages::updates,
    parts::{StatusStyle, problem, since, until},
};

/// Renders all notices about a process: its update, its container, the indices without a node, and the crash loops.
pub(super) fn problems(shown: &Process) -> Markup {
    let records = shown.explanation.records.iter();
    let moving = moving_indices(shown);
    // Grouped by move and reason. `None` sorts first, so indices without any instance precede the moving ones.
    let mut unplaced: BTreeMap<(Option<Move>, &str), Vec<&ExplainedRecord>> = BTreeMap::new();
    for record in records.filter(|record| !record.placement_error.is_empty()) {
        let kind = (moving.get(&record.index).copied(), &*record.placement_error);
        unplaced.entry(kind).or_default().push(record);
    }

    let unlisted_crashing = shown.crashing_count.saturating_sub(shown.crashing.len());
    let has_update_failed = shown.explanation.update.as_ref().and_then(updates::failure).is_some();
    // Skip the output of a crashing instance if it is empty, or already on the page.
    let mut shown_lines = BTreeSet::from([""]);
    if has_update_failed {
        shown_lines.insert(shown.failed_lines.as_str());
    }
    html! {
        (versions::notice(shown))
        (container::problems(shown))
        @for ((moves, reason), records) in unplaced { (unplaced_notice(shown, moves, reason, &records)) }
        @for CrashingInstance { index, last_lines } in &shown.crashing {
            @let are_lines_new = shown_lines.insert(last_lines.as_str());
            (crash_loop_notice(shown, *index, are_lines_new.then_some(last_lines.as_str())))
        }
        @if unlisted_crashing > 0 { p.dim { (unlisted_crashing) " more instances crash again and again." } }
    }
}

/// Renders the notice for indices that found no cell for the same reason, with the time of the next attempt. `moves` is
/// set if their old instances still run.
fn unplaced_notice(
    shown: &Process,
    moves: Option<Move>,
    reason: &str,
    records: &[&ExplainedRecord],
) -> Markup {
    let guid = &shown.explanation.process_guid;
    let [first, others @ ..] = records else { return html! {} };
    let retry_delay_nanos = i64::try_from(shown.again_after.as_nanos()).unwrap_or(i64::MAX);
    let again_at = records.iter().map(|record| record.since.saturating_add(retry_delay_nanos)).min();
    let (style, singular, plural) = match moves {
        Some(Move::Drain) => {
            (StatusStyle::Again, "cannot leave its drained node", "cannot leave their drained nodes")
        }
        Some(Move::Update) => {
            (StatusStyle::Again, "finds no node beside its old copy", "find no node beside their old copies")
        }
        None => (StatusStyle::Bad, "has no node", "have no node"),
    };
    let headline = html! {
        b { (guid) "/" (first.index) }
        @match others.len() {
            0 => { " " (singular) }
            more => { " and " (more) " more " (plural) }
        }
        ": " (reason) ". "
        @if let Some(again_at) = again_at {
            "Capstan tries again when a node gets more room, and at the latest in "
            (until(time_from_nanos(again_at), shown.now)) "."
        }
        @if moves == Some(Move::Update) {
            " With " code { "order: stop-first" } " under " code { "update" } ", it needs no extra room."
        }
    };
    problem(style, singular, headline, None, html! { a.go href="#room" { "Show the nodes" } })
}

/// Renders the notice for an index whose instance keeps crashing: how often, why, and what happens next.
fn crash_loop_notice(shown: &Process, index: u32, last_lines: Option<&str>) -> Markup {
    let guid = &shown.explanation.process_guid;
    let now = shown.now;
    let mut records = shown.explanation.records.iter();
    let Some(record) = records.find(|record| record.index == index && !record.evacuating) else {
        return html! {};
    };
    let (style, outlook) = match (record.state, record.restart_at) {
        (ActualLrpState::Running, _) => {
            (StatusStyle::Again, html! { "Runs again for " (since(time_from_nanos(record.since), now)) "." })
        }
        (ActualLrpState::Crashed, Some(at)) => {
            (StatusStyle::Bad, html! { "Starts again in " (until(time_from_nanos(at), now)) "." })
        }
        (ActualLrpState::Crashed, None) => (StatusStyle::Bad, html! { "Does not start again by itself." }),
        _ => (StatusStyle::Bad, html! { "Starts again now." }),
    };
    let headline = html! {
        b { (guid) "/" (index) } " crashed " (record.crash_count) " times in a row"
        @if !record.crash_reason.is_empty() { ": " (record.crash_reason) }
        ". " (outlook)
    };
    let may_start_now = record.state == ActualLrpState::Crashed && shown.refused.is_none();
    let ask = format!("Start {guid}/{index} now? Its crashes are counted from 0 again.");
    let actions = html! {
        a.go href={ "?index=" (index) "#output" } data-key="l" { "Output" }
        @if may_start_now { (replace_button("Start now", guid, index, ask)) }
    };
    problem(style, "crashes", headline, last_lines, actions)
}
