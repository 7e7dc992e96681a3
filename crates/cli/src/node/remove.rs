//! `capstan node remove ID`.

use std::{
    io::{self, Read, Write},
    time::Duration,
};

use capstan_client::{
    CallError, Client, StopSubject, StopWait,
    cluster::{ClusterStatus, MachineKind, NodeRemoval},
    words::count,
};
use capstan_model::{ids::NodeId, processes::lrp::cell::cell_id};
use futures::future::OptionFuture;
use tokio::time::timeout;

use super::{drain::POLL_INTERVAL, machine, node_failure};
use crate::{
    backup::RestoreChoice,
    cluster::view,
    confirm::Consent,
    console::Console,
    failure::{Exit, Failure},
    machines::NamedNode,
    options::{CallOptions, Output},
    stopping,
    text::escape,
};

/// How long the command waits for the list of LRPs after a removal.
const PINS_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct Remove {
    /// Name or id of the node
    #[arg(value_name = "NODE")]
    node: String,
    /// Remove the node at once, because it will never return
    #[arg(long)]
    lost: bool,
    /// Revoke the key of a worker at once, without waiting for its work to move
    #[arg(long, conflicts_with = "lost")]
    now: bool,
    /// Remove the node although it has volumes; their LRPs stop, and wait for `capstan volume move`
    #[arg(long)]
    lose_volumes: bool,
    /// With --lost: give its volumes up, and restore them on other nodes from their newest backups
    #[arg(long, requires = "lost")]
    restore: bool,
    /// Wait until the node has handed over its work and its vote
    #[arg(short, long)]
    wait: bool,
    /// Time limit of --wait
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Removes a node after a confirmation. As the flags say, waits for the removal and restores the node's volumes.
/// Finally reports the LRPs that are still pinned to the node.
pub(super) async fn run(
    remove: &Remove,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let status = view::of_leader(options).await?;
    let node = &NamedNode::resolve(&client, &remove.node).await?;
    let is_member = status.members.iter().any(|member| member.id == node.id);
    let is_worker = !is_member
        && machine(&client, node.id).await?.is_some_and(|machine| machine.kind == MachineKind::Worker);
    let restores = remove.lost && will_restore(node, remove, &client, console).await?;
    let loses_volumes = remove.lose_volumes || restores;
    // There is no question for an unknown node, or for a server with `--now`: the cluster refuses both.
    if is_member && !remove.now {
        note_remaining(&status, node, console)?;
        confirm(node, remove, loses_volumes, console)?;
    } else if is_worker {
        confirm(node, remove, loses_volumes, console)?;
    }

    // With these flags the user has given up the processes of the node.
    let awaits_processes = remove.wait && !remove.lost && !remove.now;
    let mut stop_wait = None;
    if awaits_processes {
        stop_wait = Some(StopWait::begin(&client, StopSubject::Node(node.id), remove.wait_max).await);
    }
    let removal = if remove.now {
        client.revoke_worker(node.id, remove.lose_volumes).await
    } else if loses_volumes {
        client.remove_node_losing_volumes(node.id, remove.lost, status.members_revision).await
    } else {
        client.remove_node(node.id, remove.lost, status.members_revision).await
    };
    let NodeRemoval { mut removed, .. } = removal.map_err(|error| removal_failure(error, &status, node))?;

    // The volumes of a worker count as lost only when the leader has forgotten it.
    let awaits_removal = remove.wait || (remove.lost && loses_volumes);
    if !removed && awaits_removal {
        let gone = async {
            if is_worker {
                wait_until_forgotten(&client, node, remove.wait_max).await
            } else {
                wait_until_removed(node, remove, options, console).await
            }
        };
        // The leader removes the node when its processes have ended, or when it is down.
        tokio::select! {
            result = gone => result?,
            Some(never) = OptionFuture::from(stop_wait.as_mut().map(StopWait::watch)) => match never {},
        }
        removed = true;
    }
    if let Some(stop_wait) = stop_wait {
        let mut outcome = stop_wait.outcome();
        outcome.failure = outcome.failure.map(|text| format!("{text}; the node is removed"));
        stopping::conclude(outcome, console)?;
    }

    match options.output {
        Output::Json => console.json(&NodeRemoval { id: node.id, removed })?,
        Output::Table if removed => {
            console.line(format!("removed node {node}"))?;
            if loses_volumes && !restores {
                console.note(
                    "next: capstan backup restore --lost, or capstan volume move NAME --node NODE --empty",
                )?;
            }
            if is_member {
                console.note("next: capstan cluster ca rotate, if others may read the disk of the node")?;
            }
        }
        Output::Table => {
            console.line(format!("node {node} is being removed"))?;
            if remove.now {
                console.note("its key is revoked; its jobs move once it is declared lost")?;
            }
            // Suggest the id, not the name: the removal frees the name, and another machine may take it.
            console.note(&format!("next: capstan node remove {} --wait to follow it", node.id))?;
        }
    }

    let mut restore_result = Ok(());
    if restores {
        console.note(&format!("switch node {node} off: if it still runs, it may serve its old data"))?;
        let choice = RestoreChoice::newest(Consent { yes: remove.yes });
        restore_result = Box::pin(choice.restore_lost(&client, console)).await.map(drop);
    }

    // A restore gives the services of its stacks other nodes, so this comes last.
    let Some(problem) = still_pinned(node, &client).await else { return restore_result };
    let next = "change x-capstan.node or the manifest's node, and deploy again";
    if restores && restore_result.is_ok() {
        return Err(Failure::new(Exit::Refused, problem, next));
    }
    console.note(&format!("warning: {problem}\nnext: {next}"))?;
    restore_result
}

/// Returns a warning about the LRPs that cannot run because they are pinned to the removed node. Returns `None` if
/// there are none. It also does so if the cluster does not respond, since the removed node may have been the only
/// server that this command knows.
async fn still_pinned(node: &NamedNode, client: &Client) -> Option<String> {
    let cell = cell_id(NodeId(node.id));
    let lrps = timeout(PINS_WAIT_MAX, client.desired_lrps(None)).await.ok()?.ok()?;
    let pinned = lrps.iter().map(|lrp| &lrp.manifest).filter(|lrp| lrp.cell == cell && lrp.instances > 0);
    let guids = Vec::from_iter(pinned.map(|lrp| escape::line(&lrp.process_guid)));
    if guids.is_empty() {
        return None;
    }
    Some(format!("these LRPs stay down, because they are pinned to node {node}: {}", guids.join(", ")))
}

/// Decides whether to restore the volumes of a lost node from backups. Without `--restore`, it asks at a terminal.
async fn will_restore(
    node: &NamedNode,
    remove: &Remove,
    client: &Client,
    console: &mut Console,
) -> Result<bool, Failure> {
    let can_ask = !remove.yes && console.terminal.input && console.terminal.err;
    if !remove.restore && !can_ask {
        return Ok(false);
    }
    let has_repository = match client.backups().await {
        Ok(overview) => overview.repository.is_some(),
        // An older cluster lacks the route.
        Err(_) if !remove.restore => false,
        Err(error) => return Err(error.into()),
    };
    if remove.restore && !has_repository {
        let next = "remove the node with --lose-volumes instead of --restore";
        return Err(Failure::new(Exit::Refused, "the cluster has no repository of backups", next));
    }
    if remove.restore || !has_repository {
        return Ok(remove.restore);
    }
    let cell = cell_id(NodeId(node.id));
    let volumes = client.volumes().await?.into_iter().filter(|volume| volume.cell == cell);
    let names = Vec::from_iter(volumes.map(|volume| escape::line(&volume.name)));
    if names.is_empty() {
        return Ok(false);
    }
    let question = format!("Node {node} has the volumes {}. Restore them on other nodes?", names.join(", "));
    Ok(crate::confirm::ask(&question, Consent { yes: false }, console).is_ok())
}

/// Converts the error of a node removal to a failure with a next step. If too few voters would remain, the next step
/// names the lost voters to bring back.
fn removal_failure(error: CallError, status: &ClusterStatus, node: &NamedNode) -> Failure {
    if error.code() == Some("node_has_volumes") {
        let next =
            "move or delete them (capstan volume ls lists them), or add --lose-volumes, or --lost --restore";
        return Failure::from(error).suggesting(next);
    }
    let needs_vote = error.code() == Some("too_few_voters");
    let failure = node_failure(error);
    let is_lost = |id: u64| status.nodes.iter().any(|known| known.id == id && known.lost);
    let lost_voters = status.voters.iter().filter(|id| **id != node.id && is_lost(**id));
    let lost_voters: Vec<String> = lost_voters.map(|id| format!("node {}", status.name_of(*id))).collect();
    if !needs_vote || lost_voters.is_empty() {
        return failure;
    }
    let lost_voters = lost_voters.join(" and ");
    failure.suggesting(format!("bring {lost_voters} back, or add a machine first: capstan node invite"))
}

/// Shows the members that will remain.
fn note_remaining(status: &ClusterStatus, node: &NamedNode, console: &mut Console) -> Result<(), Failure> {
    let others = status.members.iter().filter(|member| member.id != node.id);
    let remaining: Vec<String> = others
        .map(|member| status.name_of(member.id) + if member.votes { "" } else { " (no vote)" })
        .collect();
    let remaining = if remaining.is_empty() { "none".to_owned() } else { remaining.join(", ") };
    Ok(console.note(&format!("remaining members: {remaining}"))?)
}

/// On a terminal, asks whether to continue.
fn confirm(
    node: &NamedNode,
    remove: &Remove,
    loses_volumes: bool,
    console: &mut Console,
) -> Result<(), Failure> {
    if remove.yes || !(console.terminal.input && console.terminal.err) {
        return Ok(());
    }
    let volumes = if loses_volumes { ", and lose its volumes" } else { "" };
    write!(console.err, "remove node {node} for ever{volumes}? [y/N] ")?;
    console.err.flush()?;
    if matches!(read_line(&mut console.input)?.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    let next = format!("capstan node remove {node} --yes removes it without a question");
    Err(Failure::new(Exit::Refused, format!("node {node} was not removed"), next))
}

/// Reads one line byte by byte, so that no input after the line is consumed.
fn read_line(input: &mut dyn Read) -> io::Result<String> {
    let mut line = Vec::new();
    let mut byte = [0];
    while input.read(&mut byte)? == 1 && byte[0] != b'\n' {
        line.push(byte[0]);
    }
    Ok(String::from_utf8_lossy(&line).into_owned())
}

/// Waits until the cluster does not list the worker any more.
async fn wait_until_forgotten(client: &Client, node: &NamedNode, wait_max: Duration) -> Result<(), Failure> {
    let forgotten = async {
        while machine(client, node.id).await?.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let ended = timeout(wait_max, forgotten).await;
    ended.unwrap_or_else(|_| Err(timeout_failure(node, "its work", wait_max)))
}

/// Waits until a server is not a member any more, and notes each change in what it still has to hand over.
async fn wait_until_removed(
    node: &NamedNode,
    remove: &Remove,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut last_reported: Option<String> = None;
    let is_removed = view::until(options, remove.wait_max, |status| {
        let Some(next_to_hand_over) = next_handover(status, node) else { return Ok(true) };
        if last_reported.as_ref() != Some(&next_to_hand_over) {
            console.note(&format!("node {node} has to hand over {next_to_hand_over}"))?;
            last_reported = Some(next_to_hand_over);
        }
        Ok(false)
    });
    if is_removed.await? {
        return Ok(());
    }
    Err(timeout_failure(node, last_reported.as_deref().unwrap_or("its work"), remove.wait_max))
}

fn timeout_failure(node: &NamedNode, left: &str, waited: Duration) -> Failure {
    let waited = humantime::format_duration(waited);
    Failure::new(
        Exit::Unknown,
        format!("node {node} still has to hand over {left} after {waited}; the removal continues"),
        format!("capstan node ls shows its state, and capstan cell show {} its instances", node.cell()),
    )
}

/// Describes what a leaving node has to hand over next. Returns `None` once the node is removed.
fn next_handover(status: &ClusterStatus, node: &NamedNode) -> Option<String> {
    let member = status.members.iter().find(|member| member.id == node.id)?;
    let requests =
        status.nodes.iter().find(|server| server.id == node.id).map_or(0, |server| server.requests);
    let blobs = status.diagnosis.as_ref().and_then(|facts| facts.blobs.clone()).unwrap_or_default();
    Some(match requests {
        0 if member.votes => "its vote".to_owned(),
        0 if blobs.underreplicated > 0 => "its instances, tasks and artifacts".to_owned(),
        0 => "its instances and tasks".to_owned(),
        _ => count(requests, "request"),
    })
}
