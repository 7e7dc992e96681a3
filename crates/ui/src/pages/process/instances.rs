//! The instances of a process. An index has two rows while its instance moves to another cell.

use capstan_types::{
    cluster::{ExplainedRecord, InstanceUse, LrpExplanation},
    receptor::{ActualLrp, ActualLrpState},
};
use maud::{Markup, html};

use super::{
    Move, Process, container::progress, indices_around, moving_indices, past::lane, time_from_nanos,
};
use crate::{
    page::{Block, Row},
    pages::{
        amounts::{memory_mib, size, used},
        usage::graphs,
    },
    parts::{Action, StatusStyle, counted, empty, icon, since, until},
};

/// Renders the table of the instances that share a page with the selected index, or says why there are none.
pub(super) fn block(shown: &Process) -> Block {
    let LrpExplanation { process_guid: guid, records, .. } = &shown.explanation;
    let indices = indices_around(shown.index);
    let on_page = records.iter().filter(|record| indices.contains(&record.index));
    let moving = moving_indices(shown);
    let rows: Vec<Row> =
        on_page.map(|record| row(shown, record, moving.get(&record.index).copied())).collect();
    if rows.is_empty() {
        let nothing = html! {
            @if let Some(first) = records.first() {
                p {
                    "There is no instance " (shown.index) ". "
                    a href={ "?index=" (first.index) } { "Show the first ones" }
                }
            } @else if shown.is_everywhere() {
                @let unmatched = shown.explanation.desired.as_ref().and_then(|desired| desired.unmatched.as_deref());
                (empty(unmatched.unwrap_or("No matching node takes work."), Some("capstan cell ls")))
            } @else {
                (empty("No instance is wanted now.", Some(&format!("capstan lrp scale {guid} 1"))))
            }
        };
        return Block::new("instances", html! { h2 { "Instances" } (nothing) });
    }
    Block::list("instances", rows, |rows| {
        html! {
            h2 { "Instances" }
            div.scroll {
                table.sheet {
                    thead {
                        tr {
                            th { "Instance" }
                            @if shown.explanation.update.is_some() { th { "Version" } }
                            th { "Node" }
                            th { "Since" }
                            th { "Memory" }
                            th { "CPU time" }
                            th { "Crashes" }
                            th.day { "Last 24 hours" }
                            th {}
                        }
                    }
                    tbody id="instances-rows" { (rows) }
                }
            }
            (pagination(shown))
        }
    })
}

/// The graphs of one instance, with links to those of the others on the page.
pub(super) fn usage(shown: &Process) -> Block {
    let Some(history) = &shown.usage else { return Block::new("usage", html! {}) };
    let on_page = indices_around(shown.index);
    let all = shown.explanation.records.iter().map(|record| record.index);
    let mut indices: Vec<u32> = all.filter(|index| on_page.contains(index)).collect();
    indices.dedup();
    let content = html! {
        h2 { "CPU and memory of instance " (shown.index) }
        @if indices.len() > 1 {
            nav.tabs aria-label="Instance in the graphs" {
                @for index in indices {
                    a href={ "?index=" (index) "#usage" } aria-current=[(index == shown.index).then_some("page")] {
                        (index)
                    }
                }
            }
        }
        (graphs(history))
    };
    Block::new("usage", content)
}

/// Renders the table row of an instance. `moves` is the reason why its index has two records, if it does.
fn row(shown: &Process, record: &ExplainedRecord, moves: Option<Move>) -> Row {
    let index = record.index;
    let id = format!("i-{index}{}", if record.evacuating { "-old" } else { "" });
    let (style, word) = match moves {
        _ if record.idle && !record.stopping => (StatusStyle::Idle, "has exited with 0"),
        _ if record.placement_error.is_empty() => state(record.state, record.evacuating, record.stopping),
        Some(Move::Drain) => (StatusStyle::Again, "finds no other node"),
        Some(Move::Update) => (StatusStyle::Again, "finds no node beside its old copy"),
        None => (StatusStyle::Bad, "has no node"),
    };
    let crashes = shown.past.crashes(record);
    let crashes_of_other_versions = shown.past.all_crashes(index) - crashes;
    let markup = html! {
        tr id=(id) {
            td {
                (icon(style, word)) " "
                a href={ "?index=" (index) "#output" } data-key="l" title="Show its output" {
                    b { "Instance " (index) }
                }
                " " (word)
                @if let Some(pull) = &record.pull { " " (progress(pull, shown.now)) }
            }
            @if let Some(update) = &shown.explanation.update {
                td.usual[record.version == update.version] data-name="Version" { (record.version) }
            }
            td data-name="Node" { (node_and_ports(shown, record)) }
            td data-name="Since" { (time_in_state(shown, record)) }
            td data-name="Memory" { @if let Some(usage) = &record.usage { (memory(shown, usage)) } }
            td data-name="CPU time" {
                @if let Some(usage) = &record.usage { (counted(usage.cpu_ms)) }
            }
            td.usual[crashes == 0] data-name="Crashes" {
                (crashes)
                @if !record.crash_reason.is_empty() { " " small.dim { (record.crash_reason) } }
                @if crashes_of_other_versions > 0 {
                    " " small { a href="#crashes" { "+" (crashes_of_other_versions) " in other versions" } }
                }
            }
            td.day data-name="Last 24 hours" { (lane(&shown.past, record, shown.now)) }
            td { @if shown.refused.is_none() && !record.evacuating { (stop_button(shown, record)) } }
        }
    };
    Row::new(id, markup)
}

/// The state of an instance, also in words.
pub(crate) fn state(state: ActualLrpState, evacuating: bool, stopping: bool) -> (StatusStyle, &'static str) {
    match state {
        _ if stopping => (StatusStyle::Stopped, "stops"),
        ActualLrpState::Running if evacuating => (StatusStyle::Again, "runs until its replacement does"),
        ActualLrpState::Running => (StatusStyle::Good, "runs"),
        ActualLrpState::Claimed => (StatusStyle::Runs, "starts"),
        ActualLrpState::Crashed => (StatusStyle::Again, "has crashed"),
        ActualLrpState::Unclaimed => (StatusStyle::Again, "waits for a node"),
        ActualLrpState::Invalid => (StatusStyle::Idle, "is in an unknown state"),
    }
}

/// Where an instance runs, and how others reach it.
fn node_and_ports(shown: &Process, record: &ExplainedRecord) -> Markup {
    let Some(cell_id) = &record.cell_id else { return html! {} };
    let is_same_instance =
        |actual: &&ActualLrp| actual.index == record.index && actual.evacuating == record.evacuating;
    let reachable = shown.reachable.iter().find(is_same_instance);
    html! {
        (shown.cell_link(cell_id))
        @if let Some(zone) = &record.zone { ", zone " (zone) }
        @if let Some(actual) = reachable {
            @for port in &actual.ports {
                " " small.dim { (actual.address) ":" (port.host_port) " → " (port.container_port) }
            }
        }
    }
}

/// Says how long an instance has been in its state, and when a crashed one starts again.
fn time_in_state(shown: &Process, record: &ExplainedRecord) -> Markup {
    let began = time_from_nanos(record.since);
    let now = shown.now;
    match record.state {
        ActualLrpState::Crashed => html! {
            (since(began, now))
            @if let Some(at) = record.restart_at { ", starts again in " (until(time_from_nanos(at), now)) }
            @else { ", does not start again" }
        },
        ActualLrpState::Unclaimed => since(shown.past.down_since(record.index).unwrap_or(began), now),
        ActualLrpState::Claimed | ActualLrpState::Running | ActualLrpState::Invalid => since(began, now),
    }
}

fn memory(shown: &Process, usage: &InstanceUse) -> Markup {
    let mib = memory_mib(usage.memory_bytes);
    match shown.explanation.desired.as_ref().map_or(0, |desired| desired.memory_mb) {
        // There is no limit to compare with.
        0 => html! { (size(mib)) },
        limit => used(mib, limit.into()),
    }
}

fn stop_button(shown: &Process, record: &ExplainedRecord) -> Markup {
    let guid = &shown.explanation.process_guid;
    let index = record.index;
    let has_instance = matches!(record.state, ActualLrpState::Claimed | ActualLrpState::Running);
    if record.stopping || !shown.is_desired(record) || !has_instance {
        return html! {};
    }
    replace_button("Stop", guid, index, format!("Stop {guid}/{index}? Another instance takes its place."))
}

/// A button that ends the present instance of an index, and starts another one.
pub(super) fn replace_button(label: &str, guid: &str, index: u32, ask: String) -> Markup {
    let path = format!("/v1/actual_lrps/{guid}/index/{index}");
    Action { method: "DELETE", ..Action::post(label, path, ask) }.button()
}

/// Links to the instances that are not on this page.
fn pagination(shown: &Process) -> Markup {
    let all = || shown.explanation.records.iter().map(|record| record.index);
    let indices = indices_around(shown.index);
    let last = all().next_back().unwrap_or(0);
    let before = all().rfind(|index| *index < indices.start);
    let after = all().find(|index| *index >= indices.end);
    html! {
        @if before.or(after).is_some() {
            div.actions {
                "Instances " (indices.start) " to " (last.min(indices.end - 1)) ", the last is " (last)
                @if let Some(before) = before { a.go href={ "?index=" (before) } { "Earlier" } }
                @if let Some(after) = after { a.go href={ "?index=" (after) } { "Later" } }
            }
        }
    }
}
