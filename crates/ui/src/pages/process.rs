//! One process: its problems, its instances, the room for one more, the output of an instance, and its
//! versions.
//!
//! The address names an index. The page shows the instances around it, and the output of all or of that one.

pub(super) mod container;
mod crashes;
pub(super) mod instances;
mod output;
mod past;
mod problems;
mod room;
#[cfg(test)]
mod tests;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use capstan_types::{
    Image,
    cluster::{CellStatus, ExplainedDesire, ExplainedRecord, LrpExplanation, UpdateStage, UsageHistory},
    receptor::{ActualLrp, ActualLrpState, DesiredLrp},
    spin_cycle::UtcTime,
    words,
};
use maud::{Markup, html};
use serde_json::Value;

pub use self::{
    output::Output,
    past::{InstanceHistory, InstanceNews, InstanceStep},
    versions::{VERSIONS_MAX, Version},
};
use super::{
    amounts::size,
    compose::{StackService, stack_or_domain_link},
    text::{address, shortened},
    updates,
};
use crate::{
    page::{Block, Page, Section},
    parts::{Action, Field, StatusStyle, badge, command, head},
};

/// The most instances on a page.
const INSTANCES_MAX: u32 = 50;

/// The data of the page of a process.
#[derive(Debug, Clone)]
pub struct Process {
    pub explanation: LrpExplanation,
    /// `None` after its deletion, while its last instances stop.
    pub desired: Option<DesiredLrp>,
    pub service: Option<StackService>,
    /// The index whose output the page shows.
    pub index: u32,
    /// The instances of [`indices_around`] that have an address.
    pub reachable: Vec<ActualLrp>,
    /// The cells that the page names.
    pub cells: Vec<CellStatus>,
    /// The names of their machines by node id, also of those that are down and have no cell.
    pub names: BTreeMap<u64, String>,
    /// Of the instance at `index`; `None` if there is no such index.
    pub usage: Option<UsageHistory>,
    pub past: InstanceHistory,
    /// Some of the instances that crash again and again.
    pub crashing: Vec<CrashingInstance>,
    /// The number of all such instances.
    pub crashing_count: usize,
    /// The last lines of the instance that made the last update fail; may be empty.
    pub failed_lines: String,
    pub output: Output,
    /// The longest time until the cluster tries again to find a cell for an index.
    pub again_after: Duration,
    /// The newest first. Empty if no manifest was applied yet.
    pub versions: Vec<Version>,
    /// Whether the cluster can replace all instances as in an update.
    pub can_restart: bool,
    /// Why the reader cannot change the process; `None` if the reader can.
    pub refused: Option<String>,
    pub now: UtcTime,
}

impl Process {
    /// Links to the node of a cell, under the name of its machine. Shows the plain cell id if the node does not exist.
    fn cell_link(&self, cell_id: &str) -> Markup {
        let exists =
            |node: &u64| self.names.contains_key(node) || self.cells.iter().any(|cell| cell.node == *node);
        match words::cell_node(cell_id).filter(exists) {
            Some(node) => html! {
                a href={ "/ui/nodes/" (node) } { (words::machine(cell_id, self.names.get(&node).map(String::as_str))) }
            },
            None => html! { (cell_id) },
        }
    }

    /// Whether it runs one instance on each matching cell. Then the indices are node ids.
    fn is_everywhere(&self) -> bool {
        self.explanation.desired.as_ref().is_some_and(|desired| desired.everywhere)
    }

    /// Whether the process should have this instance. For a process that runs on every cell, the indices are node ids,
    /// so they cannot be compared with the number of instances.
    fn is_desired(&self, record: &ExplainedRecord) -> bool {
        if self.is_everywhere() {
            return !record.stopping;
        }
        self.desired.as_ref().is_some_and(|desired| record.index < desired.instances())
    }
}

/// An instance that crashes again and again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrashingInstance {
    pub index: u32,
    /// The end of its output; may be empty.
    pub last_lines: String,
}

/// Returns the range of indices that share a page with `index`.
pub fn indices_around(index: u32) -> Range<u32> {
    let first = index - index % INSTANCES_MAX;
    first..first.saturating_add(INSTANCES_MAX)
}

pub fn page(shown: &Process) -> Page {
    let mut blocks = vec![Block::new("top", top(shown)), Block::new("problems", problems::problems(shown))];
    blocks.extend(container::block(shown));
    blocks.extend([
        instances::block(shown),
        crashes::block(shown),
        instances::usage(shown),
        Block::new("room", room::room(shown)),
        output::block(shown),
    ]);
    if let Some(update) = &shown.explanation.update {
        blocks.push(versions::block(shown, update));
    }
    blocks.push(Block::new("commands", commands(shown)));
    Page { title: shown.explanation.process_guid.clone(), section: Section::Processes, blocks }
}

/// Renders the title with the number of running instances, the buttons and the facts. A deleted process has only its
/// state.
fn top(shown: &Process) -> Markup {
    let guid = &shown.explanation.process_guid;
    let Some(desired) = &shown.desired else {
        let state = badge(StatusStyle::Stopped, "Deleted");
        return head(guid, state, html! {}, &[html! { "Its last instances stop." }]);
    };
    let running = count_running(shown);
    let wanted = desired.instances();
    let style = if running == wanted as usize {
        StatusStyle::Good
    } else if has_problems(shown) {
        StatusStyle::Bad
    } else {
        StatusStyle::Runs
    };
    let state = badge(style, &format!("{running} of {wanted} running"));
    head(guid, state, actions(shown, wanted), &facts(shown, desired))
}

/// The number of desired indices with a running instance.
fn count_running(shown: &Process) -> usize {
    let records = shown.explanation.records.iter();
    let running =
        records.filter(|record| record.state == ActualLrpState::Running && shown.is_desired(record));
    running.map(|record| record.index).collect::<BTreeSet<u32>>().len()
}

fn has_problems(shown: &Process) -> bool {
    shown.crashing_count > 0 || waits_for_room(shown)
}

/// Whether an index found no cell.
fn waits_for_room(shown: &Process) -> bool {
    shown.explanation.records.iter().any(|record| !record.placement_error.is_empty())
}

/// Why the present instance of an index is being replaced. It runs until the new one does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Move {
    /// Its cell is drained.
    Drain,
    /// The new instance has another version.
    Update,
}

/// Returns the indices whose instance is being replaced, each with the reason. The records of an index are adjacent,
/// and the evacuating one comes last.
fn moving_indices(shown: &Process) -> BTreeMap<u32, Move> {
    let by_index = shown.explanation.records.chunk_by(|one, next| one.index == next.index);
    let moving = by_index.filter_map(|records| {
        let new = records.first()?;
        let old = records.last().filter(|record| record.evacuating)?;
        Some((new.index, if new.version == old.version { Move::Drain } else { Move::Update }))
    });
    moving.collect()
}

/// Renders the buttons that scale, restart and delete a process. `wanted` is its desired number of instances.
fn actions(shown: &Process, wanted: u32) -> Markup {
    let guid = &shown.explanation.process_guid;
    let path = format!("/v1/desired_lrps/{guid}");
    let scale = Action {
        method: "PUT",
        fields: vec![Field {
            name: "instances".to_owned(),
            label: "Number of instances".to_owned(),
            value: wanted.to_string(),
            is_number: true,
        }],
        refused: shown.refused.clone(),
        ..Action::post(
            "Scale",
            path.clone(),
            format!("Change the number of instances of {guid}? A lower number stops the last ones."),
        )
    };

    // An empty reason only disables the button: "Scale" shows the real one. With `everywhere` there is no "Scale".
    let delete_refusal =
        shown.refused.clone().map(|reason| if shown.is_everywhere() { reason } else { String::new() });
    let ask = format!("Delete {guid}? All its instances stop, and nothing starts it again.");
    let delete = Action {
        method: "DELETE",
        refused: delete_refusal,
        then: Some("/ui/processes".to_owned()),
        ..Action::post("Delete", path, ask)
    };
    html! {
        @if !shown.is_everywhere() { (scale.button()) }
        @if let Some(restart) = restart_action(shown, wanted) { (restart.button()) }
        (delete.button())
    }
}

/// Returns the button that replaces all instances; `None` if there are none, or an update replaces them anyway.
fn restart_action(shown: &Process, wanted: u32) -> Option<Action> {
    let LrpExplanation { process_guid: guid, update, .. } = &shown.explanation;
    let is_updating = update.as_ref().is_some_and(|update| update.stage != UpdateStage::Complete);
    if !shown.can_restart || is_updating || wanted == 0 {
        return None;
    }
    Some(Action {
        // An empty reason disables the button. A neighbouring button shows the real one.
        refused: shown.refused.as_ref().map(|_| String::new()),
        ..updates::restart(guid, update.as_ref().map(|update| update.version))
    })
}

/// Returns the facts below the title: the URLs of a process, its version, placement, resources, ports and other routes.
fn facts(shown: &Process, desired: &DesiredLrp) -> Vec<Markup> {
    let lrp = &desired.manifest;
    let update = shown.explanation.update.as_ref();
    let per_instance = |mib: i64, what: &str| {
        let mib = u64::try_from(mib).ok().filter(|mib| *mib > 0)?;
        Some(html! { (size(mib)) " of " (what) " each" })
    };
    let ports: Vec<String> = lrp.ports.iter().map(ToString::to_string).collect();

    let ingress_routes = &shown.explanation.routes;
    let urls = ingress_routes.iter().map(|route| match &route.url {
        Some(url) => html! { a href=(url) rel="noreferrer" { (url) } },
        None => html! { "not routed: " (route.problem.as_deref().unwrap_or_default()) },
    });
    let is_shown_as_url = |name: &str| !ingress_routes.is_empty() && matches!(name, "hosts" | "cf-router");
    let routes = lrp
        .routes
        .iter()
        .filter(|(name, _)| !is_shown_as_url(name))
        .map(|(name, value)| route_label(name, value.get()));
    let routes: Vec<String> = routes.collect();

    let has_image = matches!(Image::from_rootfs(&lrp.rootfs), Some(Ok(_)));
    let version_link = match update {
        Some(update) if shown.service.is_none() => {
            let version = updates::version(update.version, update.label.as_deref());
            Some(html! { a href="#versions" { (version) } })
        }
        _ => None,
    };
    let facts = [
        version_link,
        Some(stack_or_domain_link(&lrp.domain, shown.service.as_ref())),
        shown.explanation.desired.as_ref().and_then(placement),
        per_instance(lrp.memory_mb, "memory"),
        per_instance(lrp.disk_mb, "disk"),
        (!has_image).then(|| html! { "root file system " (lrp.rootfs) }),
        (!ports.is_empty()).then(|| html! { "listens on " (ports.join(", ")) }),
        (!routes.is_empty()).then(|| html! { "routes: " (routes.join(", ")) }),
        Some(html! { a href="?manifest" { "manifest" } }),
    ];
    urls.chain(facts.into_iter().flatten()).collect()
}

/// Describes on which nodes the process may run, and how many instances each may have. Returns `None` if there is no
/// restriction.
fn placement(desired: &ExplainedDesire) -> Option<Markup> {
    let ExplainedDesire { selector, per_cell, everywhere, .. } = desired;
    let selector = selector.to_string();
    let count =
        if *everywhere { Some("one".to_owned()) } else { per_cell.map(|max| format!("at most {max}")) };
    if count.is_none() && selector.is_empty() {
        return None;
    }
    Some(html! {
        @if let Some(count) = &count { (count) " on each node" } @else { "on nodes" }
        @if !selector.is_empty() {
            " with " a href=(address("/ui/cluster", &[("where", &selector)])) { (selector) }
        }
    })
}

/// Lists the host names of a route in the format of Cloud Foundry's routers. Shows any other route as `NAME=JSON`.
fn route_label(name: &str, json: &str) -> String {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let entries = value.as_array().into_iter().flatten();
    let names = entries.filter_map(|entry| entry["hostnames"].as_array()).flatten();
    let names: Vec<&str> = names.filter_map(Value::as_str).collect();
    if names.is_empty() { format!("{name}={}", shortened(json, 100)) } else { names.join(", ") }
}

fn commands(shown: &Process) -> Markup {
    let guid = &shown.explanation.process_guid;
    html! {
        p.dim { "The same on the command line:" }
        div.actions {
            (command(&format!("capstan lrp explain {guid}")))
            @if shown.output.is_merged { (command(&format!("capstan lrp logs {guid} --all --follow"))) }
            @else { (command(&format!("capstan lrp logs {guid} --index {} --follow", shown.index))) }
            @if let Some(desired) = &shown.desired {
                @if !shown.is_everywhere() { (command(&format!("capstan lrp scale {guid} {}", desired.instances()))) }
            }
            @if shown.explanation.update.is_some() { (command(&format!("capstan lrp history {guid}"))) }
        }
    }
}

/// Times of LRPs are Unix nanoseconds.
pub(super) fn time_from_nanos(unix_nanos: i64) -> UtcTime {
    UtcTime::from_unix_nanos(u64::try_from(unix_nanos).unwrap_or_default())
}
