//! `capstan node drain ID` and `capstan node undrain ID`.

use std::time::Duration;

use capstan_client::{Client, cluster::NodeDrain};
use tokio::time::Instant;

use super::about_node;
use crate::{
    cell::evacuation::{Evacuation, note_pinned},
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
};

const LOOK_EVERY: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub struct Drain {
    /// Id of the node
    #[arg(value_name = "ID")]
    node: u64,
    /// Wait until the node has no requests, tasks and instances, except pinned ones
    #[arg(short, long)]
    wait: bool,
    /// Time limit of --wait
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
}

#[derive(Debug, clap::Args)]
pub struct Undrain {
    /// Id of the node
    #[arg(value_name = "ID")]
    node: u64,
}

pub(super) async fn drain(
    drain: &Drain,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let answer = client.drain_node(drain.node, true).await.map_err(about_node)?;
    note_pinned(&answer.pinned, console)?;
    if drain.wait {
        wait_until_empty(&client, drain, console).await?;
    }
    print(&answer, options, console, if drain.wait { "is drained" } else { "is being drained" })?;
    if !drain.wait && options.output == Output::Table {
        console.note(&format!("next: capstan node drain {} --wait to follow it", drain.node))?;
    }
    Ok(())
}

pub(super) async fn undrain(
    undrain: &Undrain,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let answer = options.client()?.drain_node(undrain.node, false).await.map_err(about_node)?;
    print(&answer, options, console, "takes work again")
}

fn print(
    answer: &NodeDrain,
    options: &CallOptions,
    console: &mut Console,
    what: &str,
) -> Result<(), Failure> {
    match options.output {
        Output::Json => console.json(answer)?,
        Output::Table => console.line(format!("node {} {what}", answer.id))?,
    }
    Ok(())
}

/// Waits until the node has handed over its requests, and its cell, if it has one, is empty.
async fn wait_until_empty(client: &Client, drain: &Drain, console: &mut Console) -> Result<(), Failure> {
    let (node, started) = (drain.node, Instant::now());
    tokio::time::timeout(drain.wait_max, until_handed_over(client, node, console)).await.unwrap_or_else(
        |_| {
            Err(Failure::new(
                Exit::Unknown,
                format!(
                    "node {node} still has requests after {}; the drain continues",
                    humantime::format_duration(drain.wait_max)
                ),
                "capstan cluster status shows whether another node can take them",
            ))
        },
    )?;
    let cells = client.cell_statuses().await?;
    let Some(cell) = cells.iter().find(|cell| cell.node == node) else { return Ok(()) };
    let mut evacuation = Evacuation::new(node, &cell.cell_id);
    let empty = async {
        while !evacuation.look(client, console).await? {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    };
    let ended = tokio::time::timeout(drain.wait_max.saturating_sub(started.elapsed()), empty).await;
    ended.unwrap_or_else(|_| Err(evacuation.unfinished(drain.wait_max)))
}

async fn until_handed_over(client: &Client, node: u64, console: &mut Console) -> Result<(), Failure> {
    let mut reported = None;
    loop {
        let status = client.cluster_status().await?;
        let found = status.nodes.iter().find(|found| found.id == node);
        // The node that answers may not have applied the drain yet.
        let left = found.filter(|found| found.draining).map(|found| found.requests);
        if left == Some(0) {
            return Ok(());
        }
        if let Some(left) = left.filter(|left| reported != Some(*left)) {
            console.note(&format!("node {node} has {left} requests to hand over"))?;
            reported = Some(left);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
