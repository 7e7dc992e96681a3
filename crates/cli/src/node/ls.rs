//! `capstan node ls`.

use std::collections::BTreeSet;

use capstan_client::cluster::{ClusterStatus, MemberRole, MemberStatus, NodeStatus};
use serde::Serialize;

use crate::{
    cluster::view,
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::table::{Cell, Table},
};

/// A node as the leader sees it.
#[derive(Debug, Serialize)]
struct Listed {
    id: u64,
    /// For other nodes.
    address: String,
    /// Of the HTTP API; empty before the first start.
    http: String,
    state: &'static str,
    votes: bool,
    no_vote_reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication_error: Option<String>,
}

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let nodes = listed(&view::of_leader(options).await?);
    match options.output {
        Output::Json => console.json(&nodes)?,
        Output::Table => console.line(table(&nodes).draw(console))?,
    }
    Ok(())
}

/// All nodes by id. A new member has not reported yet, and a cluster of version 1 has no members.
fn listed(status: &ClusterStatus) -> Vec<Listed> {
    let nodes = status.nodes.iter().map(|node| node.id);
    let ids: BTreeSet<u64> = nodes.chain(status.members.iter().map(|member| member.id)).collect();
    let of = |id| {
        let node = status.nodes.iter().find(|node| node.id == id);
        let member = status.members.iter().find(|member| member.id == id);
        let address = member.map(|member| &member.address).or(node.map(|node| &node.address));
        Listed {
            id,
            address: address.cloned().unwrap_or_default(),
            http: node.map(|node| node.http.clone()).unwrap_or_default(),
            state: if status.leader_id == Some(id) { "leads" } else { state(node, member) },
            votes: status.voters.contains(&id),
            no_vote_reason: member.and_then(|member| member.no_vote_reason.clone()),
            replication_error: member.and_then(|member| member.replication_error.clone()),
        }
    };
    ids.into_iter().map(of).collect()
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

fn table(nodes: &[Listed]) -> Table {
    let mut table = Table::new(&["NODE", "ADDRESS", "HTTP", "STATE", "VOTES", "WHY"]);
    for node in nodes {
        let shade = match node.state {
            "leads" => Shade::Good,
            "lost" | "behind" => Shade::Bad,
            "up" => Shade::Plain,
            _ => Shade::Busy,
        };
        table.row([
            Cell::number(node.id),
            Cell::text(&node.address),
            Cell::maybe(Some(&node.http).filter(|http| !http.is_empty())),
            Cell::text(node.state).shaded(shade),
            Cell::text(if node.votes { "yes" } else { "no" }),
            Cell::text(
                node.replication_error.as_deref().or(node.no_vote_reason.as_deref()).unwrap_or_default(),
            ),
        ]);
    }
    table
}
