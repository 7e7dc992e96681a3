//! `capstan cluster status`: the view of every server, side by side.

use std::{collections::BTreeMap, iter};

use capstan_client::{
    CallError,
    cluster::{ClusterStatus, NextVersion, NodeStatus, Role},
    doctor,
};
use serde_json::{Value, json};

use super::answers::{self, NodeResponse, statuses_of};
use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
        time,
    },
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let responses = answers::statuses(options).await?;
    match options.output {
        Output::Json => {
            let nodes: Vec<Value> = responses.iter().map(as_json).collect();
            console.json(&json!({ "nodes": nodes }))?;
        }
        Output::Table => {
            render(&responses, console)?;
            if console.terminal.out {
                console.note_dim("this is the state of Raft; capstan status shows what needs attention")?;
            }
        }
    }
    if responses.iter().any(|response| response.result.is_ok()) {
        return Ok(());
    }
    Err(answers::no_status_failure(responses))
}

fn as_json(NodeResponse { address, node_id, result }: &NodeResponse) -> Value {
    match result {
        Ok(status) => json!({ "address": address, "node_id": node_id, "status": status }),
        Err(error) => json!({ "address": address, "node_id": node_id, "error": answers::reason(error) }),
    }
}

/// Prints the summary of the cluster as the node with the highest term sees it, then the table of servers and their
/// problems. Leaves out the summary if no node has sent its status.
fn render(responses: &[NodeResponse], console: &mut Console) -> Result<(), Failure> {
    let statuses = statuses_of(responses);
    let Some(newest) = statuses.iter().copied().max_by_key(|status| (status.term, status.leader_id)) else {
        let table = node_table(responses, None);
        console.line(table.render(console))?;
        return render_remarks(responses, console);
    };
    let leader = statuses
        .iter()
        .copied()
        .find(|status| status.state == Role::Leader && Some(status.node_id) == newest.leader_id);
    // The leader knows more about members and versions than the others.
    let best_status = leader.unwrap_or(newest);
    console.line(format!("cluster  {}", newest.cluster_id.as_deref().unwrap_or("not bootstrapped yet")))?;
    if let Some(version) = version_line(best_status, console) {
        console.line(format!("version  {version}"))?;
    }
    console.line(format!("leader   {}", leader_line(newest, console)))?;
    console.line(format!("voters   {}", voter_line(newest, &statuses, console)))?;
    if !newest.learners.is_empty() {
        console.line(format!("learners {}", learner_line(&newest.learners, best_status)))?;
    }
    if best_status.workers > 0 {
        console.line(format!("workers  {}", worker_line(best_status)))?;
    }
    console.line("")?;
    let table = node_table(responses, leader);
    console.line(table.render(console))?;
    render_remarks(responses, console)
}

fn render_remarks(responses: &[NodeResponse], console: &mut Console) -> Result<(), Failure> {
    for remark in remarks(responses) {
        console.line(format!("{} {remark}", console.painted(Shade::Bad, "!")))?;
    }
    Ok(())
}

fn leader_line(newest: &ClusterStatus, console: &Console) -> String {
    match newest.leader_id {
        Some(id) => format!("node {}, term {}", newest.name_of(id), newest.term),
        None => console.painted(Shade::Bad, &format!("none known in term {}", newest.term)),
    }
}

/// Lists the voters, and says whether a majority of them has responded.
fn voter_line(newest: &ClusterStatus, statuses: &[&ClusterStatus], console: &Console) -> String {
    let has_responded = |id: u64| statuses.iter().any(|status| status.node_id == id);
    let answered = newest.voters.iter().filter(|id| has_responded(**id)).count();
    let voter_count = newest.voters.len();
    let has_leader =
        |status: &&ClusterStatus| status.ready || status.diagnosis.as_ref().is_some_and(|facts| facts.led);
    let verdict = if answered * 2 > voter_count {
        console.painted(Shade::Good, "a majority")
    } else if statuses.iter().any(has_leader) {
        // A leader with a majority behind it has acknowledged a node within its lease.
        console.painted(Shade::Busy, "the others could not be checked")
    } else {
        console.painted(Shade::Bad, "no majority")
    };
    format!("{}; {answered} of {voter_count} responded, {verdict}", newest.names_of(&newest.voters))
}

/// Describes the cluster's version, and what the upgrade to the next one waits for. Returns `None` for a node of the
/// first release, which reports neither.
fn version_line(status: &ClusterStatus, console: &Console) -> Option<String> {
    let version = status.version?;
    let Some(NextVersion { to, at, missing, held_by }) = &status.next_version else {
        return Some(version.to_string());
    };
    let next = match at {
        _ if !missing.is_empty() => {
            format!("waits for nodes that do not run the new binary yet: {}", status.names_of(missing))
        }
        Some(at) => format!("becomes final {}", time::when(*at, (console.now)())),
        None if !held_by.is_empty() => {
            format!("is on hold at node {}: capstan cluster finalize", status.names_of(held_by))
        }
        None => "follows".to_owned(),
    };
    Some(format!("{version}; version {to} {next}"))
}

/// The learners, each with the reason why it does not vote.
fn learner_line(learners: &[u64], best_status: &ClusterStatus) -> String {
    let shown = learners.iter().map(|id| {
        let member = best_status.members.iter().find(|member| member.id == *id);
        match member.and_then(|member| member.no_vote_reason.as_deref()) {
            Some(reason) => format!("{} ({})", best_status.name_of(*id), escape::line(reason)),
            None => best_status.name_of(*id),
        }
    });
    shown.collect::<Vec<_>>().join(", ")
}

/// The number of workers, and of those that the leader does not hear.
fn worker_line(best_status: &ClusterStatus) -> String {
    let health = best_status.diagnosis.as_ref().and_then(|facts| facts.workers.as_ref());
    match health.map(|health| health.unreachable.count) {
        Some(unreachable @ 1..) => format!("{}; {unreachable} unreachable", best_status.workers),
        _ => best_status.workers.to_string(),
    }
}

/// One line for each server. SEEN and SKEW come from the leader, which alone receives heartbeats.
fn node_table(responses: &[NodeResponse], leader: Option<&ClusterStatus>) -> Table {
    let nodes = statuses_of(responses).into_iter().flat_map(|status| &status.nodes);
    let names: BTreeMap<u64, &str> =
        nodes.filter_map(|node| Some((node.id, node.name.as_deref()?))).collect();
    let header = [
        "NODE",
        "HTTP",
        "STATE",
        "TERM",
        "LOG",
        "COMMITTED",
        "APPLIED",
        "SNAPSHOT",
        "SEEN",
        "SKEW",
        "REQUESTS",
        "SPECS",
        "READY",
    ];
    let mut table = Table::with(&header, &["NAME"], !names.is_empty());
    for response in responses {
        let seen_by_leader =
            leader.and_then(|leader| leader.nodes.iter().find(|node| Some(node.id) == response.node_id));
        let id = Cell::maybe(response.node_id);
        let address = Cell::text(&response.address);
        let cells = match &response.result {
            Ok(status) => vec![
                id,
                address,
                Cell::text(role_text(status, seen_by_leader)).shaded(shade_of(status.state)),
                Cell::number(status.term),
                Cell::number(status.last_log),
                Cell::number(status.committed),
                Cell::number(status.applied),
                Cell::number(status.snapshot),
                seen_cell(seen_by_leader),
                skew_cell(seen_by_leader),
                Cell::maybe(seen_by_leader.map(|node| node.requests)),
                specs_cell(status),
                if status.ready { Cell::text("yes") } else { Cell::text("no").shaded(Shade::Bad) },
            ],
            Err(error) => vec![id, address, Cell::text(error_label(error)).shaded(Shade::Bad)],
        };
        // Pad the short row of an error, so that NAME stays in its column.
        let cells = cells.into_iter().chain(iter::repeat_with(|| Cell::text(""))).take(header.len());
        let name = response.node_id.and_then(|id| names.get(&id));
        table.row_with_extra_columns(cells, name.map(|name| [Cell::text(name)]));
    }
    table
}

/// The role of a node, and whether it takes work.
fn role_text(status: &ClusterStatus, seen: Option<&NodeStatus>) -> String {
    match seen {
        Some(node) if node.lost => format!("{}, lost", status.state),
        Some(node) if node.draining => format!("{}, draining", status.state),
        _ => status.state.to_string(),
    }
}

fn seen_cell(node: Option<&NodeStatus>) -> Cell {
    Cell::maybe(node.and_then(|node| node.last_seen_ms).map(|ms| format!("{ms} ms")))
}

fn skew_cell(node: Option<&NodeStatus>) -> Cell {
    Cell::maybe(node.and_then(|node| node.clock_skew_ms).map(|ms| format!("{ms:+} ms")))
}

fn specs_cell(status: &ClusterStatus) -> Cell {
    Cell::maybe(status.specs.as_ref().map(|hash| hash.chars().take(8).collect::<String>()))
}

/// Problems for the operator, each with its node.
fn remarks(responses: &[NodeResponse]) -> Vec<String> {
    let best = doctor::best(&statuses_of(responses));
    let node = |id: u64| format!("node {}", best.map_or_else(|| id.to_string(), |best| best.name_of(id)));
    let mut remarks = Vec::new();
    for response in responses {
        let who = response.node_id.map_or_else(|| response.address.clone(), node);
        match &response.result {
            Ok(status) => {
                remarks.extend(status.not_ready.iter().map(|reason| format!("{who}: not ready: {reason}")));
                for member in &status.members {
                    if let Some(error) = &member.replication_error {
                        remarks.push(format!("{}: does not replicate: {error}", node(member.id)));
                    }
                }
                remarks.extend(status.alarms.iter().map(|alarm| format!("{who}: {alarm}")));
            }
            Err(error) => remarks.push(format!("{who}: {}: {}", error_label(error), answers::reason(error))),
        }
    }
    remarks.iter().map(|remark| escape::line(remark)).collect()
}

fn error_label(error: &CallError) -> &'static str {
    if error.status().is_some() { "refused" } else { "no response" }
}

fn shade_of(role: Role) -> Shade {
    match role {
        Role::Leader => Shade::Good,
        Role::Follower | Role::Learner => Shade::Plain,
        Role::Candidate | Role::Stopped | Role::Unknown => Shade::Bad,
    }
}
