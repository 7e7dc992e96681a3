//! The cluster: whether another node may fail, its problems, its nodes and their work.

pub mod drain;
pub mod machines;
pub(super) mod seen;
#[cfg(test)]
pub(super) mod tests;
mod votes;

use std::{collections::BTreeMap, time::Duration};

use capstan_types::{
    cluster::{CellStatus, ClusterStatus, NextVersion, NodeView},
    doctor::{self, Finding, Problem},
    spin_cycle::UtcTime,
    words,
};
use maud::{Markup, html};

pub use self::seen::behind;
use self::{
    drain::Drain,
    machines::{Host, Machines, host_line},
    seen::{CORRECT, NOW, ObservedNode, cannot_drain},
    votes::Votes,
};
use super::{
    amounts::{count, free, number, used},
    now::{attention::finding, is_outage},
    requests,
    text::node_link,
};
use crate::{
    page::{Block, Page, Row, Section},
    parts::{StatusStyle, at, command, empty, failure, head, icon, until},
};

/// The data of the cluster page.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The servers, by id.
    pub views: Vec<NodeView>,
    pub machines: Machines,
    /// The cells of the servers and of `machines`.
    pub cells: Vec<CellStatus>,
    /// The same machines, by node id.
    pub hosts: BTreeMap<u64, Host>,
    /// The findings of the doctor, the worst first.
    pub findings: Vec<Finding>,
    /// Drained nodes, and the plan for which the reader asked.
    pub drains: Vec<Drain>,
    /// Why the reader cannot drain nodes; `None` if the reader can.
    pub refused: Option<String>,
    pub now: UtcTime,
}

pub fn page(shown: &Cluster) -> Page {
    let statuses: Vec<&ClusterStatus> = shown.views.iter().filter_map(|view| view.status.as_ref()).collect();
    let blocks = match doctor::best(&statuses) {
        Some(best) => blocks(shown, best),
        None => vec![Block::new("top", html! { h1 { "Cluster" } (failure("No node responds.")) })],
    };
    Page { title: "Cluster".to_owned(), section: Section::Cluster, blocks }
}

/// `best` is the status of the node that knows most about the others: the leader, if there is one.
fn blocks(shown: &Cluster, best: &ClusterStatus) -> Vec<Block> {
    let votes = Votes::of(best, &shown.views);
    let [filter, machines] = machines::blocks(shown, best.workers);
    vec![
        Block::new("top", top(shown, best, votes.as_ref())),
        Block::new("problems", problems(&shown.findings)),
        Block::new(
            "drains",
            html! { @for drain in &shown.drains { (drain.shown(votes.as_ref(), shown.refused.as_ref())) } },
        ),
        nodes(shown, best),
        filter,
        machines,
        Block::new("backups", backups(&shown.views, best)),
        Block::new("commands", commands()),
    ]
}

/// Renders the title with the effect of one more failure, and the leader, the workers and the version. `best` is the
/// status of the node that knows most about the others.
fn top(shown: &Cluster, best: &ClusterStatus, votes: Option<&Votes>) -> Markup {
    let (style, effect) = match votes {
        Some(votes) => votes.effect_of_a_failure(best.leader_id.is_some()),
        None => (StatusStyle::Idle, "Only the leader knows which nodes are reachable.".to_owned()),
    };
    let leader = match best.leader_id {
        Some(id) => html! { "leader " (node_link(id, Some(&best.name_of(id)))) ", term " (best.term) },
        None => html! { "no leader, term " (best.term) },
    };
    let mut facts = vec![leader];
    if best.workers > 0 {
        facts.push(html! { a href="#machines-head" { (count(best.workers, "worker")) } });
    }
    facts.extend(best.version.map(|version| html! { "version " (version) }));
    facts.extend(best.next_version.as_ref().map(|next| next_version(best, next, shown.now)));
    let state = html! { span.effect { (icon(style, "state")) " " (effect) } };
    head("Cluster", state, html! {}, &facts)
}

/// When the cluster gets its next version, or why it waits.
fn next_version(best: &ClusterStatus, next: &NextVersion, now: UtcTime) -> Markup {
    let NextVersion { to, at: final_at, missing, held_by } = next;
    html! {
        "version " (to) " "
        @if !missing.is_empty() {
            "waits for the new binary on " (best.names_of(missing))
        } @else if let Some(final_at) = final_at {
            "becomes final in " (until(*final_at, now))
        } @else if !held_by.is_empty() {
            "is on hold at " (best.names_of(held_by)) ": " (command("capstan cluster finalize"))
        } @else {
            "follows"
        }
    }
}

/// Lists the findings of the doctor. The navigation has their number on every page.
fn problems(findings: &[Finding]) -> Markup {
    html! {
        @if !findings.is_empty() { h2 { (count(findings.len() as u64, "problem")) } }
        @for found in findings {
            (finding(found, if is_outage(found) { StatusStyle::Bad } else { StatusStyle::Asks }))
            @if let Some((name, address)) = more_about(found.code) {
                p.more-about { a href=(address) { (name) } }
            }
        }
    }
}

/// Returns the text and the address of a link to the objects that a problem affects.
fn more_about(problem: Problem) -> Option<(&'static str, String)> {
    match problem {
        Problem::UnplacedInstances => {
            Some(("Processes with problems", "/ui/processes?problem=true".to_owned()))
        }
        Problem::UnreachableWorkers => Some((
            "Machines that are down",
            "/ui/cluster?state=unreachable&state=lost#machines-head".to_owned(),
        )),
        Problem::LostVolume => Some(("Volumes", "/ui/volumes".to_owned())),
        Problem::MissedSchedule => Some(("Triggers", "/ui/triggers".to_owned())),
        Problem::WaitingRequests => Some(("Waiting requests", requests::address("state:PENDING,SUSPENDED"))),
        _ => None,
    }
}

fn nodes(shown: &Cluster, best: &ClusterStatus) -> Block {
    let rows = shown.views.iter().map(|view| row(shown, &ObservedNode::of(view, best))).collect();
    Block::list("nodes", rows, |rows| {
        html! {
            h2 { "Servers" }
            div.scroll {
                table.sheet.nodes {
                    thead {
                        tr {
                            th { "Node" }
                            th { "Log" }
                            th { "Last seen" }
                            th { "Clock" }
                            th { "Requests" }
                            th { "Instances" }
                            th { "Memory reserved" }
                            th { "Disk" }
                            th { "Specs" }
                            th {}
                        }
                    }
                    tbody id="nodes-rows" { (rows) }
                }
            }
            @if let Some(refused) = &shown.refused { (cannot_drain(refused)) }
        }
    })
}

/// Renders a server in the table of nodes. The class `usual` marks unremarkable cells, which phones hide.
fn row(shown: &Cluster, server: &ObservedNode<'_>) -> Row {
    let id = server.id;
    let cell = shown.cells.iter().find(|cell| cell.node == id);
    let disk = server.status.and_then(|status| status.diagnosis.as_ref()?.disk.as_ref());
    let (style, word) = server.state(cell);
    let last_seen = server.last_seen();
    let clock = server.clock();
    let row_id = format!("n-{id}");
    let markup = html! {
        tr id=(row_id) {
            td {
                (icon(style, word)) " " a href={ "/ui/nodes/" (id) } { b { "Node " (server.name()) } } " " (word)
                @if let Some(reason) = server.reason() { " " small.dim { (reason) } }
                (host_line(shown, id))
            }
            td.usual[server.behind == 0] data-name="Log" {
                @if let Some(status) = server.status {
                    (number(status.last_log))
                    @if server.behind > 0 { ", " (number(server.behind)) " behind" }
                }
            }
            td.usual[last_seen == NOW] data-name="Last seen" { (last_seen) }
            td.usual[clock == CORRECT] data-name="Clock" { (clock) }
            td data-name="Requests" { @if let Some(known) = server.known { (known.requests) } }
            td data-name="Instances" { @if let Some(cell) = cell { (cell.instances) } }
            td data-name="Memory reserved" {
                @if let Some(cell) = cell { (used(cell.used.memory_mb, cell.capacity.memory_mb)) }
            }
            td data-name="Disk" { @if let Some(disk) = disk { (free(disk)) } }
            td.usual[!server.has_other_specs] data-name="Specs" { (server.specs()) }
            td { @if shown.refused.is_none() { (server.actions()) } }
        }
    };
    Row::new(row_id, markup)
}

/// Describes the backups of the cluster: its repository, and each node that makes backups by itself.
fn backups(views: &[NodeView], best: &ClusterStatus) -> Markup {
    let diagnoses =
        views.iter().filter_map(|view| Some((view.id, view.status.as_ref()?.diagnosis.as_ref()?)));
    let backups_by_node: Vec<_> =
        diagnoses.filter_map(|(node, diagnosis)| Some((node, diagnosis.backups.as_ref()?))).collect();
    let repository = best.diagnosis.as_ref().and_then(|diagnosis| diagnosis.repository.as_ref());
    let has_repository = repository.is_some_and(|health| health.enabled);
    html! {
        h2 { "Backups" }
        @if has_repository {
            p { "The cluster saves its state, stacks and volumes in a repository. " code { "capstan backup ls" } " lists them." }
        } @else if backups_by_node.is_empty() {
            @let save = "capstan backup save capstan.backup";
            (empty("No node makes backups by itself. To make one now:", Some(save)))
        }
        @for (node, backups) in backups_by_node {
            p {
                a href={ "/ui/nodes/" (node) } { "Node " (best.name_of(node)) } " makes one every "
                (words::duration(Duration::from_secs(backups.every_seconds)))
                " in " code { (backups.directory) } ". "
                @match backups.newest_at {
                    Some(newest_at) => { "The newest one is from " (at(newest_at)) "." }
                    None => { "There is none yet." }
                }
                @if let Some(problem) = &backups.problem { " " span.bad { (problem) } }
            }
        }
    }
}

fn commands() -> Markup {
    html! {
        p.dim { "The same on the command line, and the command that adds a machine:" }
        div.actions {
            (command("capstan cluster status"))
            (command("capstan cluster doctor"))
            (command("capstan node invite"))
        }
    }
}
