//! `capstan node ls`.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Consistency, ReadOptions,
    cluster::{
        ClusterStatus, Machine, MachineKind, MachineList, MachineState, MemberRole, MemberStatus, NodeStatus,
    },
};
use serde::Serialize;

use crate::{
    cluster::view,
    console::{Console, Shade},
    failure::Failure,
    machines::{self, MachineFilter},
    options::CallOptions,
    text::table::{Cell, Table},
};

/// A server as the leader sees it, or a worker. Nodes of older releases report no names, kinds and labels.
#[derive(Debug, Default, Serialize)]
struct NodeRow {
    id: u64,
    /// For other servers; empty for a worker.
    address: String,
    /// Of the HTTP API; empty before the first start, and for a worker.
    http: String,
    state: &'static str,
    votes: bool,
    no_vote_reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_error: Option<String>,
    /// What its replacement, removal or drain waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<String>,
    name: Option<String>,
    kind: Option<MachineKind>,
    reserved: bool,
    labels: BTreeMap<String, String>,
}

pub(super) async fn run(
    filter: &MachineFilter,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let servers = servers(&view::of_leader(options).await?);
    // The list must also work without a majority.
    let stale = ReadOptions { consistency: Consistency::Stale, at_least: None };
    let list = match options.client()?.machines(&filter.query(), stale).await {
        // The node is of an older release.
        Err(error) if error.is_not_found() && filter.selects_all() => MachineList::default(),
        list => list?,
    };
    machines::check_matched(list.unmatched.as_deref())?;
    let nodes = merge_rows(servers, list.machines, filter.selects_all());
    options.output.print_list(&nodes, table, "no nodes", console)
}

/// Combines servers and machines into rows, by id. The leader decides which servers exist, because the node that
/// listed the machines may lag.
fn merge_rows(
    mut servers: BTreeMap<u64, NodeRow>,
    machines: Vec<Machine>,
    selects_all: bool,
) -> Vec<NodeRow> {
    let mut nodes = Vec::new();
    for machine in machines {
        let server = servers.remove(&machine.id);
        if server.is_some() || machine.kind == MachineKind::Worker {
            nodes.push(machine_row(server, machine));
        }
    }
    if selects_all {
        nodes.extend(servers.into_values());
    }
    nodes.sort_by_key(|node| node.id);
    nodes
}

/// Builds the row of a machine from its row as a server, if it is one. The state of the server wins, unless the machine
/// is unreachable.
fn machine_row(server: Option<NodeRow>, machine: Machine) -> NodeRow {
    let Machine { id, name, kind, state, reserved, labels, wait, .. } = machine;
    let wait = wait.map(|wait| wait.sentence());
    let state = match &server {
        Some(server) if state != MachineState::Unreachable => server.state,
        _ => state.name(),
    };
    NodeRow {
        id,
        state,
        name: Some(name),
        kind: Some(kind),
        reserved,
        labels,
        wait,
        ..server.unwrap_or_default()
    }
}

/// Builds a row for each server, by id. It combines `nodes` and `members`, because a new member is not among the nodes
/// until it reports, and a cluster of version 1 lists no members.
fn servers(status: &ClusterStatus) -> BTreeMap<u64, NodeRow> {
    let nodes = status.nodes.iter().map(|node| node.id);
    let ids: BTreeSet<u64> = nodes.chain(status.members.iter().map(|member| member.id)).collect();
    let row_of = |id| {
        let node = status.nodes.iter().find(|node| node.id == id);
        let member = status.members.iter().find(|member| member.id == id);
        let address = member.map(|member| &member.address).or(node.map(|node| &node.address));
        NodeRow {
            id,
            address: address.cloned().unwrap_or_default(),
            http: node.map(|node| node.http.clone()).unwrap_or_default(),
            state: if status.leader_id == Some(id) { "leads" } else { state(node, member) },
            votes: status.voters.contains(&id),
            no_vote_reason: member.and_then(|member| member.no_vote_reason.clone()),
            replication_error: member.and_then(|member| member.replication_error.clone()),
            ..NodeRow::default()
        }
    };
    ids.into_iter().map(|id| (id, row_of(id))).collect()
}

fn state(node: Option<&NodeStatus>, member: Option<&MemberStatus>) -> &'static str {
    match (node, member) {
        (_, Some(MemberStatus { role: MemberRole::Leaving, .. })) => "leaving",
        (None, _) => "joining",
        (Some(node), _) if node.lost => "lost",
        (_, Some(MemberStatus { replication_error: Some(_), .. })) => "behind",
        (Some(node), _) if node.draining => "draining",
        (Some(_), _) => "up",
    }
}

fn table(nodes: &[NodeRow]) -> Table {
    let has_names = nodes.iter().any(|node| node.name.is_some());
    let header = ["NODE", "ADDRESS", "HTTP", "STATE", "VOTES", "WHY"];
    let mut table = Table::with(&header, &machines::COLUMNS, has_names);
    for node in nodes {
        let shade = match node.state {
            "leads" => Shade::Good,
            "lost" | "behind" | "unreachable" => Shade::Bad,
            "up" => Shade::Plain,
            _ => Shade::Busy,
        };
        let why =
            node.replication_error.as_deref().or(node.wait.as_deref()).or(node.no_vote_reason.as_deref());
        let cells = [
            Cell::number(node.id),
            Cell::text(&node.address),
            Cell::text(&node.http).or_dash(),
            Cell::text(node.state).shaded(shade),
            Cell::text(if node.votes { "yes" } else { "no" }),
            Cell::text(why.unwrap_or_default()),
        ];
        let machine_cells = machines::columns(node.name.as_deref(), node.kind, &node.labels, node.reserved);
        table.row_with_extra_columns(cells, has_names.then_some(machine_cells));
    }
    table
}
