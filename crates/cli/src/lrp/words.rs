//! The sentences of `capstan lrp explain`, and those about updates.

use std::{collections::BTreeMap, time::Duration};

pub(super) use capstan_client::words::version;
use capstan_client::{
    Image, Mount, Selector,
    cluster::{
        CellVerdict, ExplainedDesire, ExplainedRecord, InstanceUse, LrpExplanation, LrpUpdate, OneMore,
        Unlimited, UpdateStage, Verdict,
    },
    receptor::ActualLrpState,
    spin_cycle::UtcTime,
    words::pull,
};

use super::instances::time_of_nanos;
use crate::text::{
    escape,
    time::{ago, duration, machine, size},
};

/// The score of a cell whose one resource is fully used.
const FULL: u64 = 1 << 20;
/// `sha256:` and twelve digits.
const DIGEST_CHARS: usize = 19;

/// Describes the desired number of instances, their memory and disk, and their image in one sentence.
pub(super) fn desire(explanation: &LrpExplanation) -> String {
    let guid = &explanation.process_guid;
    let Some(desired) = &explanation.desired else {
        return format!("{guid} is no longer desired; its last instances are stopping");
    };
    let resources = match (desired.memory_mb, desired.disk_mb) {
        (0, 0) => String::new(),
        (memory, 0) => format!(" with {memory} MiB of memory"),
        (0, disk) => format!(" with {disk} MiB of disk"),
        (memory, disk) => format!(" with {memory} MiB of memory and {disk} MiB of disk"),
    };
    let count = match desired.instances {
        1 => "1 desired instance".to_owned(),
        count => format!("{count} desired instances{}", if resources.is_empty() { "" } else { ", each" }),
    };
    format!(
        "{guid} has {count}{resources}, from {}",
        image(&desired.rootfs).as_ref().unwrap_or(&desired.rootfs)
    )
}

/// The labels, the pin, the volumes and the fixed ports, which limit the choice of a cell.
pub(super) fn constraints(desired: &ExplainedDesire) -> Vec<String> {
    let pin =
        desired.pinned_to.iter().map(|cell| format!("it is pinned to {cell}, and no other node may run it"));
    let volumes = desired.volumes.iter().map(|volume| format!("it mounts {}", mount(volume)));
    let ports = desired.publish.iter().map(|port| format!("it publishes the fixed port {port}"));
    let labels = match (desired.everywhere, desired.selector.is_empty()) {
        (true, _) => {
            Some(format!("it runs on every {}; each index is a node id", cell_with(&desired.selector)))
        }
        (false, false) => Some(format!("it needs a {}", cell_with(&desired.selector))),
        (false, true) => None,
    };
    let per_cell = desired.per_cell.map(|count| format!("a node may run at most {count} of its instances"));
    labels
        .into_iter()
        .chain(desired.unmatched.clone())
        .chain(per_cell)
        .chain(pin)
        .chain(volumes)
        .chain(ports)
        .collect()
}

/// As in `cell with role=db`.
pub(super) fn cell_with(selector: &Selector) -> String {
    if selector.is_empty() { "node that is not reserved".to_owned() } else { format!("node with {selector}") }
}

/// Formats an image with its short digest, as in `postgres:16 (sha256:4f1d0c9a77b2)`. Returns `None` if the root file
/// system is not an image.
pub(crate) fn image(rootfs: &str) -> Option<String> {
    let image = Image::from_rootfs(rootfs)?.ok()?;
    let digest = image.digest.as_ref().map(|digest| format!(" ({digest:.DIGEST_CHARS$})"));
    Some(format!("{}{}", image.without_digest(), digest.unwrap_or_default()))
}

/// The line of `show` that names the image or the root file system.
pub(crate) fn root(rootfs: &str) -> (&'static str, String) {
    image(rootfs).map_or_else(|| ("rootfs", escape::line(rootfs)), |image| ("image", image))
}

pub(super) fn mount(mount: &Mount) -> String {
    let read_only = if mount.read_only { " (read-only)" } else { "" };
    format!("{}{} at {}{read_only}", mount.name, mount.host, mount.path)
}

/// Explains that DNS cannot express these names, and how to fix that.
pub(super) fn only_http(names: &[String]) -> String {
    format!(
        "DNS cannot answer for {}: set routes.names to a name of at most 63 letters, digits, - and _",
        names.join(", ")
    )
}

/// The state of the last update, with the reasons for a wait and a failure.
pub(super) fn update(update: &LrpUpdate, now: UtcTime) -> String {
    let mut text = update.to_string();
    // In these stages `waits_for` would repeat the wait for a promotion, or the failure that is added below.
    let is_wait_redundant = matches!(update.stage, UpdateStage::Waiting | UpdateStage::Halted);
    if !update.waits_for.is_empty() && !is_wait_redundant {
        text = format!("{text}; {}", update.waits_for);
    }
    if let Some(at) = update.promoted_at {
        text = format!("{text}; it continues by itself {}", ago(at, now));
    }
    if let Some(failed) = &update.failed {
        let version = version(failed.version, failed.label.as_deref());
        text = format!("{text}; {version} failed {}: {}", ago(failed.at, now), failed.reason);
    }
    text
}

/// Describes the state of an instance in one sentence. `has_versions` adds its version.
pub(super) fn record(guid: &str, record: &ExplainedRecord, has_versions: bool, now: UtcTime) -> String {
    let version = if has_versions { format!(" (version {})", record.version) } else { String::new() };
    let index = format!("{}{version}", record.index);
    let since =
        time_of_nanos(record.since).map_or_else(|| "at an unknown time".to_owned(), |at| ago(at, now));
    let place = location(record);
    let mut text = match record.state {
        ActualLrpState::Running if record.evacuating => {
            format!("index {index} still runs {place}, until another node runs it")
        }
        ActualLrpState::Running if record.idle => {
            format!("index {index} {place} has exited with 0; it stays idle, because of restart: on-failure")
        }
        ActualLrpState::Running => format!("index {index} runs {place}; it became healthy {since}"),
        ActualLrpState::Claimed if record.stopping => format!("index {index} {place} gets no traffic"),
        ActualLrpState::Claimed => match &record.pull {
            Some(running) => {
                let colon = if running.progress.is_empty() { "" } else { ": " };
                let began = ago(running.since, now);
                let progress = &running.progress;
                format!("index {index} {place} {}; the pull began {began}{colon}{progress}", pull(running))
            }
            None => format!(
                "index {index} was placed {place} and is not healthy yet; capstan lrp logs {guid} --index {} shows why",
                record.index
            ),
        },
        ActualLrpState::Crashed => return crashed(guid, &index, record, now),
        ActualLrpState::Unclaimed if record.placement_error.is_empty() => {
            format!("index {index} began to wait for a node {since}; no auction has tried to place it yet")
        }
        ActualLrpState::Unclaimed => format!(
            "index {index} found no node {since}: {}; the next try follows when a node joins or has more room, at the \
             latest after 30 s",
            record.placement_error
        ),
        ActualLrpState::Invalid => {
            format!("index {index} is in a state that this version of capstan does not know")
        }
    };
    if record.stopping {
        text = format!("{text}; its node is stopping it");
    }
    if record.crash_count > 0 {
        text = format!("{text}; it has crashed {}{}", times(record.crash_count), last_crash_reason(record));
    }
    match &record.usage {
        Some(usage) => format!("{text}; it uses {}", describe_usage(usage)),
        None => text,
    }
}

fn describe_usage(usage: &InstanceUse) -> String {
    let spent = duration(Duration::from_millis(usage.cpu_ms));
    format!("{} of memory, and has used {spent} of CPU time", size(usage.memory_bytes))
}

/// Says which node one more instance would go to and why, or why it would find none.
pub(super) fn one_more(one_more: &OneMore) -> String {
    let winner = one_more.cells.iter().find(|cell| one_more.cell_id.as_ref() == Some(&cell.cell_id));
    let Some(winner) = winner else {
        return format!("One more instance would find no node: {}.", one_more.placement_error);
    };
    let fits = |cell: &&CellVerdict| cell.verdict == Verdict::Fits;
    let other_candidates =
        || one_more.cells.iter().filter(fits).filter(|cell| cell.cell_id != winner.cell_id);
    let why = if other_candidates().next().is_none() {
        "no other node would take it".to_owned()
    } else if other_candidates().all(|cell| cell.zone_instances > winner.zone_instances) {
        format!("zone {} has the fewest instances", winner.zone)
    } else {
        "of the zones with the fewest instances its score is the lowest".to_owned()
    };
    format!(
        "One more instance would go to {}: {why}. Running instances move only with capstan lrp rebalance.",
        machine(&winner.cell_id, winner.cell_name.as_deref())
    )
}

/// Describes whether a cell would take one more instance, or why it would not.
pub(super) fn verdict(cell: &CellVerdict) -> String {
    match cell.verdict {
        Verdict::Fits => match cell.score {
            Some(score) => {
                // The score is a fixed-point number in which `FULL` stands for 1.
                let whole = score / FULL;
                let hundredths = score % FULL * 100 / FULL;
                format!("would take it, score {whole}.{hundredths:02}")
            }
            None => "would take it".to_owned(),
        },
        Verdict::Full => format!("has too little {}", cell.lacks.join(", ")),
        Verdict::Rootfs => "does not provide the rootfs".to_owned(),
        Verdict::Labels => "lacks a required label, or is reserved".to_owned(),
        Verdict::PerCell => "has as many instances as per_node allows".to_owned(),
        Verdict::Pinned => "is not the node that the LRP is pinned to".to_owned(),
        Verdict::Port => format!("has other work on {}", cell.lacks.join(", ")),
        Verdict::Silent => "sends no heartbeats".to_owned(),
        Verdict::Evacuating => "takes nothing, because its node is drained".to_owned(),
        Verdict::Unknown => "gives a response that this version of capstan does not know".to_owned(),
    }
}

/// Lists the cells that give an instance its own network, and the limits that cells do not enforce.
pub(super) fn isolation(cells: &[CellVerdict]) -> Vec<String> {
    let name = |cell: &CellVerdict| machine(&cell.cell_id, cell.cell_name.as_deref());
    let own_networks = cells.iter().filter(|cell| cell.isolation.own_network);
    let own_networks: Vec<String> = own_networks.map(name).collect();
    let mut lines = Vec::new();
    if !own_networks.is_empty() {
        lines.push(format!(
            "It would have its own network on {}: callers reach it through its ports, and it cannot call others.",
            own_networks.join(", ")
        ));
    }

    let mut cells_by_unenforced_limit: BTreeMap<(&str, &str), Vec<String>> = BTreeMap::new();
    for cell in cells {
        for Unlimited { limit, reason } in &cell.isolation.unlimited {
            cells_by_unenforced_limit.entry((limit, reason)).or_default().push(name(cell));
        }
    }
    let limit_lines = cells_by_unenforced_limit.into_iter().map(|((limit, reason), cells)| {
        format!("Its {limit} would not be limited on {}: {reason}.", cells.join(", "))
    });
    lines.extend(limit_lines);
    lines
}

/// Describes where an instance runs. A record that has a cell but no zone belongs to a cell that no longer exists.
fn location(record: &ExplainedRecord) -> String {
    let cell = record.cell_id.as_ref().map(|cell| machine(cell, record.cell_name.as_deref()));
    match (cell, &record.zone) {
        (Some(cell), Some(zone)) => format!("on {cell} in zone {zone}"),
        (Some(cell), None) => format!("on {cell}, which is gone,"),
        (None, _) => "nowhere".to_owned(),
    }
}

fn crashed(guid: &str, index: &str, record: &ExplainedRecord, now: UtcTime) -> String {
    let then = match record.restart_at.and_then(time_of_nanos) {
        Some(at) => format!("it restarts {}", ago(at, now)),
        None => format!("it does not restart; capstan lrp kill {guid} {} replaces it", record.index),
    };
    format!("index {index} has crashed {}{}; {then}", times(record.crash_count), last_crash_reason(record))
}

fn times(count: u32) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times in a row") }
}

fn last_crash_reason(record: &ExplainedRecord) -> String {
    if record.crash_reason.is_empty() { String::new() } else { format!(", last: {}", record.crash_reason) }
}
