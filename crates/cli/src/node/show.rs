//! `capstan node show`: one machine, and what fills its disks.

use std::cmp::Reverse;

use capstan_client::{cluster::DiskUsage, words::size};
use serde_json::json;

use super::about_node;
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{escape, facts::facts},
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Name or id of the machine
    node: String,
}

pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let machine = client.machine(&show.node).await.map_err(about_node)?;
    let disks = client.machine_disks(&show.node).await.map_err(about_node)?;
    if options.output == Output::Json {
        return Ok(console.json(&json!({ "machine": machine, "disks": disks }))?);
    }
    let labels: Vec<_> = machine.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let mut parts = vec![facts([
        ("name", machine.name),
        ("kind", machine.kind.name().to_owned()),
        ("state", machine.state.name().to_owned()),
        ("labels", if labels.is_empty() { "none".to_owned() } else { labels.join(", ") }),
        ("instances", machine.instances.to_string()),
        ("tasks", machine.tasks.to_string()),
        ("jobs", machine.jobs.to_string()),
    ])];
    parts.extend(disks.iter().map(describe));
    Ok(console.line(parts.join("\n\n"))?)
}

fn describe(DiskUsage { space, contents, is_partial, .. }: &DiskUsage) -> String {
    let used = space.total_bytes.saturating_sub(space.free_bytes);
    let rest = contents.values().fold(used, |rest, bytes| rest.saturating_sub(*bytes));
    let mut rows: Vec<_> = contents.iter().map(|(name, bytes)| (escape::line(name), *bytes)).collect();
    rows.push((
        if *is_partial { "not counted in time, or not Capstan's" } else { "not Capstan's" }.to_owned(),
        rest,
    ));
    rows.sort_by_key(|(_, bytes)| Reverse(*bytes));
    let [free, total, reserve] = [space.free_bytes, space.total_bytes, space.reserve_bytes].map(size);
    let head = format!(
        "the disk of {}: {free} of {total} are free, and {reserve} must stay free",
        escape::line(&space.path)
    );
    rows.iter().fold(head, |text, (name, bytes)| format!("{text}\n{:>10}  {name}", size(*bytes)))
}
