//! The cells, and whether each has room for one more instance.

use capstan_types::{
    Image,
    cluster::{CellStatus, CellVerdict, ExplainedDesire, OneMore, Verdict},
    words,
};
use maud::{Markup, html};

use super::{Process, waits_for_room};
use crate::{
    pages::amounts::{size, used},
    parts::{StatusStyle, icon},
};

/// The most cells on the page.
const CELLS_MAX: usize = 50;

/// Says where one more instance would run, with the verdict on each cell. That table is folded unless an instance waits
/// for room.
pub(super) fn room(shown: &Process) -> Markup {
    let (Some(desired), Some(one_more)) = (&shown.explanation.desired, &shown.explanation.one_more) else {
        return html! {};
    };
    let outcome = placement_headline(desired, one_more);
    html! {
        @if one_more.cells.is_empty() {
            h2 { (outcome) }
        } @else if waits_for_room(shown) {
            h2 { (outcome) }
            (cells(shown, desired, one_more))
        } @else {
            details { summary { (outcome) } (cells(shown, desired, one_more)) }
        }
    }
}

/// Renders the table that says for each cell whether it has room for one more instance.
fn cells(shown: &Process, desired: &ExplainedDesire, one_more: &OneMore) -> Markup {
    let verdicts = &one_more.cells;
    let more = verdicts.len().saturating_sub(CELLS_MAX) as u64 + one_more.more_cells;
    html! {
        table.sheet {
            thead {
                tr {
                    th { "Node" }
                    th { "Zone" }
                    th { "Instances here" }
                    th { "Memory reserved" }
                    th { "Room" }
                }
            }
            tbody { @for verdict in verdicts.iter().take(CELLS_MAX) { (row(shown, desired, verdict)) } }
        }
        @if more > 0 { p.dim { (more) " more nodes" } }
    }
}

/// Says on which node one more instance would run, or why on none.
fn placement_headline(desired: &ExplainedDesire, one_more: &OneMore) -> String {
    match &one_more.cell_id {
        Some(cell_id) => {
            let winner = one_more.cells.iter().find(|cell| cell.cell_id == *cell_id);
            let name = winner.and_then(|cell| cell.cell_name.as_deref());
            format!("One more instance would run on {}", words::machine(cell_id, name))
        }
        None if desired.unmatched.is_some() => {
            format!("No node can run it: {}", desired.unmatched.as_deref().unwrap_or_default())
        }
        None if one_more.cells.is_empty() => "No node has cell.enabled, so instances cannot run".to_owned(),
        None if desired.instances > 0 && desired.volumes.iter().any(|mount| !mount.name.is_empty()) => {
            "A process with a volume has only one instance".to_owned()
        }
        None => "No node has room for one more instance".to_owned(),
    }
}

fn row(shown: &Process, desired: &ExplainedDesire, verdict: &CellVerdict) -> Markup {
    let cell = shown.cells.iter().find(|cell| cell.cell_id == verdict.cell_id);
    let (style, word) = if verdict.verdict == Verdict::Fits {
        (StatusStyle::Good, "room")
    } else {
        (StatusStyle::Idle, "no room")
    };
    html! {
        tr {
            td {
                (icon(style, word)) " " (shown.cell_link(&verdict.cell_id))
            }
            td data-name="Zone" { (verdict.zone) }
            td data-name="Instances here" { (verdict.instances) }
            td data-name="Memory reserved" {
                @if let Some(cell) = cell { (used(cell.used.memory_mb, cell.capacity.memory_mb)) }
            }
            td data-name="Room" { (reason(desired, verdict, cell)) }
        }
    }
}

/// Why a cell would take one more instance, or not.
fn reason(desired: &ExplainedDesire, verdict: &CellVerdict, cell: Option<&CellStatus>) -> String {
    match verdict.verdict {
        Verdict::Fits => "enough".to_owned(),
        Verdict::Full => {
            let lacks = verdict.lacks.iter().map(|resource| describe_shortage(resource, desired, cell));
            lacks.collect::<Vec<_>>().join("; ")
        }
        Verdict::Rootfs if Image::from_rootfs(&desired.rootfs).is_some() => "runs no images".to_owned(),
        Verdict::Rootfs => format!("does not have {}", desired.rootfs),
        Verdict::Silent => "sends no heartbeats".to_owned(),
        Verdict::Evacuating => "its node is drained".to_owned(),
        Verdict::Pinned => "the process is pinned to another node".to_owned(),
        Verdict::Port => format!("an instance has {}", verdict.lacks.join(", ")),
        Verdict::Labels if cell.is_some_and(|cell| cell.reserved) => "is reserved for other work".to_owned(),
        Verdict::Labels => format!("does not match {}", desired.selector),
        Verdict::PerCell => "has as many instances as per_node allows".to_owned(),
        Verdict::Unknown => "takes no instance".to_owned(),
    }
}

/// Says how much of a resource a cell has free, and how much an instance needs. A resource other than memory and disk
/// is the number of containers.
fn describe_shortage(resource: &str, desired: &ExplainedDesire, cell: Option<&CellStatus>) -> String {
    let Some(CellStatus { capacity, used, .. }) = cell else { return format!("too little {resource}") };
    let short = |total: u64, used: u64, needed: u32| {
        format!("{resource}: {} free, {} needed", size(total.saturating_sub(used)), size(needed.into()))
    };
    match resource {
        "memory" => short(capacity.memory_mb, used.memory_mb, desired.memory_mb),
        "disk" => short(capacity.disk_mb, used.disk_mb, desired.disk_mb),
        _ => format!("{resource}: all {} in use", capacity.containers),
    }
}
