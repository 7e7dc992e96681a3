//! `capstan cell evacuate ID`.

use std::time::Duration;

use capstan_client::{Client, StopSubject, StopWait};
use serde_json::json;

use super::{
    evacuation::{Evacuation, print_what_stays},
    suggest_cell_ls,
};
use crate::{
    console::Console,
    failure::Failure,
    machines::NamedNode,
    options::{CallOptions, Output},
    stopping::{self, StopResult},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub struct Evacuate {
    /// Name or id of the machine
    #[arg(value_name = "NODE")]
    id: String,
    /// Wait until the node is empty, and report instances that no other node takes
    #[arg(short, long)]
    wait: bool,
    /// Time limit of --wait
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
}

/// Drains the node of a cell, and prints its state. With `--wait`, first waits until all movable work has left.
pub(super) async fn run(
    evacuate: &Evacuate,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let cell = client.cell(&evacuate.id).await.map_err(suggest_cell_ls)?.status;
    let node = &NamedNode { id: cell.node, name: cell.name };
    let name = node.cell();
    let drain = client.drain_node(node.id, true).await?;
    print_what_stays(&drain, console)?;
    let pinned = drain.pinned;

    let stop_result =
        if evacuate.wait { Some(wait_until_empty(&client, node, evacuate, console).await?) } else { None };
    let is_down = stop_result == Some(StopResult::NodeDown);
    let is_empty = stop_result == Some(StopResult::Ended) && pinned.is_empty();
    match options.output {
        Output::Json => {
            console.json(&json!({ "cell_id": cell.cell_id, "node": node.id, "empty": is_empty }))?;
        }
        Output::Table if is_down => console.line(format!("{name} is evacuated, but unreachable"))?,
        Output::Table if is_empty => console.line(format!("{name} is empty"))?,
        Output::Table if evacuate.wait => console.line(format!("{name} has only pinned instances left"))?,
        Output::Table => console.line(format!("evacuating {name}"))?,
    }

    let undrain = format!("capstan node undrain {node} to let it take work again");
    let wait = format!("capstan cell evacuate {name} --wait to see instances that no other node takes");
    let next = if evacuate.wait { undrain } else { format!("{wait}, or {undrain}") };
    options.output.suggest(&next, console)
}

/// Waits until all movable work has left the node, and then until its processes have stopped. Fails if the work has
/// not left within `--wait-max`.
async fn wait_until_empty(
    client: &Client,
    node: &NamedNode,
    evacuate: &Evacuate,
    console: &mut Console,
) -> Result<StopResult, Failure> {
    let stop_wait = StopWait::begin(client, StopSubject::Node(node.id), evacuate.wait_max).await;
    let mut evacuation = Evacuation::new(node);
    let poll_until_empty = async {
        while !evacuation.poll(client, console).await? {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    let outcome = tokio::time::timeout(evacuate.wait_max, poll_until_empty).await;
    outcome.unwrap_or_else(|_elapsed| Err(evacuation.unfinished(evacuate.wait_max)))?;
    stopping::finish(stop_wait, console).await
}
