//! `capstan node drain ID` and `capstan node undrain ID`.

use std::time::Duration;

use capstan_client::{Client, StopSubject, StopWait, cluster::MachineState, words::count};
use capstan_model::{machine::versions::V7, requests::triggers::holds::ALERT_HOLD_MAX};
use tokio::time::{Instant, timeout};

use super::{machine, node_failure};
use crate::{
    cell::evacuation::{Evacuation, print_what_stays},
    console::Console,
    failure::{Exit, Failure, Message},
    machines::NamedNode,
    options::CallOptions,
    stopping::{self, StopResult},
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub struct Drain {
    /// Name or id of the node
    #[arg(value_name = "NODE")]
    node: String,
    /// Wait until the node has no requests, and its tasks and instances have ended, except pinned ones
    #[arg(short, long)]
    wait: bool,
    /// Time limit of --wait
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
    /// Hold back the alerts of the node for this time, such as 30m, or until its undrain; what still lasts then fires
    #[arg(long, value_name = "DURATION", value_parser = parse_hold)]
    hold_alerts: Option<Duration>,
}

fn parse_hold(text: &str) -> Result<Duration, String> {
    let hold = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let longest = humantime::format_duration(ALERT_HOLD_MAX);
    if hold <= ALERT_HOLD_MAX { Ok(hold) } else { Err(format!("the longest hold is {longest}")) }
}

#[derive(Debug, clap::Args)]
pub struct Undrain {
    /// Name or id of the node
    #[arg(value_name = "NODE")]
    node: String,
}

/// Starts to drain a node. With `--wait`, waits until its work has moved and its processes have ended.
pub(super) async fn drain(
    drain: &Drain,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let node = NamedNode::resolve(&client, &drain.node).await?;
    let response = match drain.hold_alerts {
        None => client.drain_node(node.id, true).await.map_err(node_failure)?,
        // An older server would drain the node, and ignore the hold.
        Some(_) if client.cluster_status().await?.version < Some(V7) => {
            let message = format!("--hold-alerts needs cluster version {V7}");
            return Err(Failure::new(Exit::Refused, message, "capstan cluster status"));
        }
        Some(hold) => {
            let response = client.drain_node_quietly(node.id, hold).await.map_err(node_failure)?;
            console.note(&format!(
                "the alerts of node {node} are held back for {}",
                humantime::format_duration(hold)
            ))?;
            response
        }
    };
    print_what_stays(&response, console)?;

    if drain.wait {
        let processes = StopWait::begin(&client, StopSubject::Node(node.id), drain.wait_max).await;
        wait_until_empty(&client, &node, drain.wait_max, console).await?;
        let line = match stopping::finish(processes, console).await? {
            StopResult::Ended => format!("node {node} is drained"),
            StopResult::NodeDown => format!("node {node} is drained, but unreachable"),
        };
        return options.output.print(&response, line, console);
    }
    options.output.print(&response, format!("node {node} is being drained"), console)?;
    options.output.suggest(&format!("capstan node drain {node} --wait to follow it"), console)
}

pub(super) async fn undrain(
    undrain: &Undrain,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let node = NamedNode::resolve(&client, &undrain.node).await?;
    let response = client.drain_node(node.id, false).await.map_err(node_failure)?;
    let result = match client.machine(&node.id.to_string()).await.map(|machine| machine.state) {
        Ok(MachineState::Up) => "takes work again",
        Ok(_) => "is undrained, but not up; it takes work once it is back",
        Err(_) => "is undrained",
    };
    options.output.print(&response, format!("node {node} {result}"), console)
}

/// Waits until the node has handed over its requests and jobs, and its cell, if it has one, has no records.
async fn wait_until_empty(
    client: &Client,
    node: &NamedNode,
    wait_max: Duration,
    console: &mut Console,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut reported = None;
    let handover = timeout(wait_max, until_handed_over(client, node, &mut reported, console)).await;
    let Ok(handed_over) = handover else {
        let work_kind = reported.map_or("request", |(_, work_kind)| work_kind);
        let waited = humantime::format_duration(wait_max);
        return Err(Failure::new(
            Exit::Unknown,
            format!("node {node} still has {work_kind}s after {waited}; the drain continues"),
            "capstan status shows what runs or waits for approval. A workspace keeps its node until it ends, and other \
             requests need a ready server",
        ));
    };
    handed_over?;

    let mut evacuation = Evacuation::new(node);
    let until_cell_is_empty = async {
        loop {
            match evacuation.poll(client, console).await {
                // The cell is not empty yet.
                Ok(false) => tokio::time::sleep(POLL_INTERVAL).await,
                // The node has no cell.
                Err(Failure::Message(Message { exit: Exit::NotFound, .. })) => return Ok(()),
                ended => return ended.map(drop),
            }
        }
    };
    let ended = timeout(wait_max.saturating_sub(started.elapsed()), until_cell_is_empty).await;
    ended.unwrap_or_else(|_| Err(evacuation.unfinished(wait_max)))
}

/// Waits until the node has no requests and jobs, and notes each change. `reported` has the number and the kind of
/// the work in the last note.
async fn until_handed_over(
    client: &Client,
    node: &NamedNode,
    reported: &mut Option<(u64, &'static str)>,
    console: &mut Console,
) -> Result<(), Failure> {
    loop {
        let status = client.cluster_status().await?;
        let remaining_work = match status.nodes.iter().find(|server| server.id == node.id) {
            // The node that responds may not have applied the drain yet.
            Some(server) if !server.draining => None,
            Some(server) if server.requests > 0 => Some((server.requests, "request")),
            // A worker, or a server without requests, may still run jobs.
            _ => {
                let jobs = machine(client, node.id).await?.map_or(0, |machine| machine.jobs);
                Some((jobs, "job"))
            }
        };
        match remaining_work {
            Some((0, _)) => return Ok(()),
            Some((number, work_kind)) if remaining_work != *reported => {
                console.note(&format!("node {node} has {} to hand over", count(number, work_kind)))?;
                *reported = remaining_work;
            }
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
