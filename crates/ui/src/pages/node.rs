//! One node: its state, its machine, its requests and instances, and its last events.

mod facts;
#[cfg(test)]
mod tests;
mod worker;

use capstan_types::{
    IMAGE_SCHEME,
    cluster::{
        CellDetail, CellRestart, CellStatus, ClusterStatus, HostedInstance, Machine, NodeView, PastEvent,
        UsageHistory,
    },
    spin_cycle::UtcTime,
    words,
};
use maud::{Markup, html};

use super::{
    amounts::{count, memory_mib, size, used},
    cluster::{
        machines::Host,
        seen::{ObservedNode, cannot_drain, restarts},
    },
    events,
    process::{instances::state, time_from_nanos},
    requests::{ListedRequest, table},
    usage,
};
use crate::{
    page::{Block, Page, Row, Section},
    parts::{StatusStyle, badge, command, failure, head, icon, problem, since},
};

/// The most requests, and the most instances, on the page.
pub const ROWS_MAX: usize = 50;

/// The data of the page of a node.
#[derive(Debug, Clone)]
pub struct Node {
    pub machine: Machine,
    pub host: Host,
    /// Of the whole machine.
    pub usage: UsageHistory,
    /// The view of a server, and the status of the server that knows most about the others; `None` for a
    /// worker.
    pub server: Option<(NodeView, ClusterStatus)>,
    /// The web UI of the node; `None` if it serves this page, or is a worker.
    pub address: Option<String>,
    /// `None` if the node hosts no instances.
    pub cell: Option<CellDetail>,
    /// Some of the requests that the node owns, or whose jobs it runs.
    pub requests: Vec<ListedRequest>,
    /// The newest first.
    pub events: Vec<PastEvent>,
    /// The names of requests in the events.
    pub types: events::Types,
    /// Why the reader cannot drain nodes; `None` if the reader can.
    pub refused: Option<String>,
    pub now: UtcTime,
}

/// Renders the page of a server or a worker.
pub fn page(shown: &Node) -> Page {
    let id = shown.machine.id;
    let name = words::machine(id, Some(&shown.machine.name));
    let title = format!("Node {name}");
    let mut blocks = match &shown.server {
        Some((view, best)) => {
            let seen = ObservedNode::of(view, best);
            vec![
                Block::new("top", top(shown, &seen, &title)),
                Block::new("problems", problems(shown, &seen)),
                Block::new("facts", facts::facts(&seen, shown.now)),
            ]
        }
        None => vec![
            Block::new("top", worker::top(shown, &title)),
            Block::new("problems", worker::problems(shown)),
        ],
    };

    blocks.push(Block::new(
        "usage",
        html! { h2 { "CPU and memory of the machine" } (usage::graphs(&shown.usage)) },
    ));
    if let Some(cell) = &shown.cell {
        blocks.push(Block::new("cell", cell_facts(cell, shown.now)));
        blocks.push(instances(shown, cell));
    }
    blocks.push(requests(shown));
    blocks.push(Block::new("events-head", events_head(shown, id)));
    blocks.push(events::block("events", &shown.events, &shown.types));
    blocks.push(Block::new("commands", commands(&name, shown.cell.is_some())));
    Page { title, section: Section::Cluster, blocks }
}

/// The first facts below the title.
fn identity_facts(shown: &Node) -> Vec<Markup> {
    let Node { machine, host, .. } = shown;
    let labels = words::labels(&machine.labels, machine.reserved);
    let mut facts = vec![html! { a href="/ui/cluster" { "All nodes" } }, html! { (machine.kind.name()) }];
    facts.push(html! { "id " (machine.id) });
    if !host.name.is_empty() {
        facts.push(html! { "host name " (host.name) });
    }
    if !labels.is_empty() {
        facts.push(html! { "labels " (labels) });
    }
    facts
}

/// Renders the title of a server with its state, its buttons and its addresses.
fn top(shown: &Node, seen: &ObservedNode<'_>, title: &str) -> Markup {
    let (style, word) = seen.state(shown.cell.as_ref().map(|cell| &cell.status));
    let actions = match &shown.refused {
        None => seen.actions(),
        Some(refused) => cannot_drain(refused),
    };
    let mut facts = identity_facts(shown);
    facts.extend(seen.known.map(|known| html! { "callers use " (known.http) }));
    let peer_address = seen.known.map(|known| &known.address).or(seen.member.map(|member| &member.address));
    facts.extend(peer_address.map(|address| html! { "other nodes use " (address) }));
    facts.push(match &shown.address {
        // The browser has another session at that address.
        Some(address) => {
            let page = format!("{address}/ui/nodes/{}", seen.id);
            html! { a href=(page) { "Open this page on node " (seen.name()) } }
        }
        None => html! { "it serves this page" },
    });
    head(title, badge(style, word), actions, &facts)
}

/// The problems that the node reports, or the reason why it does not respond.
fn problems(shown: &Node, seen: &ObservedNode<'_>) -> Markup {
    let restarting = shown.cell.as_ref().map(|cell| &cell.status).filter(|cell| restarts(cell));
    let alarms = seen.status.into_iter().flat_map(|status| &status.alarms);
    let not_ready = seen.status.map(|status| status.not_ready.join("; ")).unwrap_or_default();
    let drain_link =
        html! { @if seen.is_drained() { a.go href="/ui/cluster#drains" { "What is left here" } } };
    html! {
        @if let Some(cell) = restarting {
            (problem(StatusStyle::Again, "restarts", restart_effect(cell), None, html! {}))
        } @else if let Some(error) = seen.error() {
            (failure(&format!("Node {} does not respond: {error}", seen.name())))
        }
        @if !not_ready.is_empty() {
            (problem(StatusStyle::Again, "not ready", html! { "Not ready, because " (not_ready) }, None, drain_link))
        }
        @for alarm in alarms { (problem(StatusStyle::Asks, "alarm", html! { (alarm) }, None, html! {})) }
    }
}

/// The effect of a restart on the work of the node.
fn restart_effect(cell: &CellStatus) -> Markup {
    let work = [count(cell.instances, "instance"), count(cell.tasks, "task")].join(" and ");
    html! {
        "This node restarts. Its " (work) " continue. If it does not return soon, the cluster "
        "replaces them."
    }
}

/// The last restart of the node, and the instances and tasks that have continued.
fn last_restart(restart: &CellRestart, now: UtcTime) -> Markup {
    let CellRestart { at, kept, lost } = *restart;
    let all = kept.saturating_add(lost);
    html! {
        (since(at, now)) " ago"
        @if all == 0 { ", without instances and tasks" }
        @else if lost == 0 { ", kept all " (all) " instances and tasks" }
        @else { ", kept " (kept) " of " (all) " instances and tasks" }
    }
}

/// Renders the zone of a cell, its reserved resources, its last restart, its isolation and its tasks.
fn cell_facts(cell: &CellDetail, now: UtcTime) -> Markup {
    let status = &cell.status;
    let in_use = &status.used;
    let capacity = &status.capacity;
    // A scheme without names accepts any root file system, except `preloaded`, which then has none.
    let rootfs = status.rootfs_providers.iter().flat_map(|(scheme, names)| match &names[..] {
        [] if scheme == "preloaded" => vec![],
        [] if scheme == IMAGE_SCHEME => vec!["images".to_owned()],
        [] => vec![format!("{scheme}:…")],
        names => names.iter().map(|name| format!("{scheme}:{name}")).collect(),
    });
    let unlimited = &status.isolation.unlimited;
    html! {
        h2 { "Zone " (status.zone) }
        dl.sizes {
            div { dt { "Memory reserved" } dd { (used(in_use.memory_mb, capacity.memory_mb)) } }
            div { dt { "Disk reserved" } dd { (used(in_use.disk_mb, capacity.disk_mb)) } }
            div { dt { "Containers" } dd { (in_use.containers) " of " (capacity.containers) } }
            @if let Some(restart) = &status.restarted {
                div { dt { "Last restart" } dd { (last_restart(restart, now)) } }
            }
            div { dt { "Root file systems" } dd { (rootfs.collect::<Vec<_>>().join(", ")) } }
            div {
                dt { "Network" }
                dd {
                    @if status.isolation.own_network { "one for each instance" }
                    @else { "that of the machine" }
                }
            }
            @for limit in unlimited { div { dt { "Not limited" } dd { (limit.limit) ": " (limit.reason) } } }
            @if !cell.task_guids.is_empty() {
                @let named = cell.task_guids.iter().take(ROWS_MAX).map(String::as_str).collect::<Vec<_>>();
                div { dt { "Tasks" } dd { (named.join(", ")) } }
            }
        }
    }
}

fn instances(shown: &Node, cell: &CellDetail) -> Block {
    let rows = cell.hosted.iter().take(ROWS_MAX).map(|instance| instance_row(instance, shown.now)).collect();
    let more = cell.hosted.len().saturating_sub(ROWS_MAX);
    Block::list("instances", rows, |rows| {
        html! {
            h2 { "Instances" }
            @if cell.hosted.is_empty() {
                p.dim { "No instance runs here." }
            } @else {
                table.sheet {
                    thead { tr { th { "Instance" } th { "Since" } th { "Memory" } } }
                    tbody id="instances-rows" { (rows) }
                }
            }
            @if more > 0 { p.dim { (more) " more instances" } }
        }
    })
}

fn instance_row(instance: &HostedInstance, now: UtcTime) -> Row {
    let HostedInstance { process_guid: guid, index, .. } = instance;
    let (style, word) = state(instance.state, instance.evacuating, instance.stopping);
    // An index may have two instances on a node that was drained for a moment.
    let id = format!("i-{guid}-{index}{}", if instance.evacuating { "-old" } else { "" });
    let markup = html! {
        tr id=(id) {
            td {
                (icon(style, word)) " "
                a href={ "/ui/processes/" (guid) "?index=" (index) } { (guid) "/" (index) } " " (word)
                @if instance.pinned { " " small.dim { "pinned to this node" } }
                @if !instance.replacement_error.is_empty() {
                    " " small.dim { "no other node: " (instance.replacement_error) }
                }
            }
            td data-name="Since" { (since(time_from_nanos(instance.since), now)) }
            td data-name="Memory" {
                @if let Some(usage) = instance.usage { (size(memory_mib(usage.memory_bytes))) }
            }
        }
    };
    Row::new(id, markup)
}

fn requests(shown: &Node) -> Block {
    if shown.requests.is_empty() {
        return Block::new("requests", html! { h2 { "Requests" } p.dim { "It runs no request." } });
    }
    let more = shown.machine.requests.saturating_sub(shown.requests.len() as u64);
    table("requests", &shown.requests, shown.now, |table| {
        html! { h2 { "Requests" } (table) @if more > 0 { p.dim { (more) " more requests" } } }
    })
}

fn events_head(shown: &Node, id: u64) -> Markup {
    html! {
        h2 { "Events" }
        p {
            @if shown.events.is_empty() { "No recent event is about this node. " }
            a href={ "/ui/events?node=" (id) } { "All events of this node" }
        }
    }
}

fn commands(name: &str, has_cell: bool) -> Markup {
    html! {
        p.dim { "The same on the command line:" }
        div.actions {
            (command("capstan cluster status"))
            @if has_cell { (command(&format!("capstan cell show {name}"))) }
            (command(&format!("capstan event ls --node {name}")))
        }
    }
}
