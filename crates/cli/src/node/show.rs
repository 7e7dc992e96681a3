//! `capstan node show`: one machine, and what fills its disks.

use std::cmp::Reverse;

use capstan_client::{cluster::DiskUsage, words::size};
use serde_json::json;

use super::node_failure;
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

/// Prints the facts of a machine, what it waits for, and the usage of its disks.
pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let machine = client.machine(&show.node).await.map_err(node_failure)?;
    let read_disks = async || client.machine_disks(&show.node).await.map_err(node_failure);
    if options.output == Output::Json {
        return Ok(console.json(&json!({ "machine": machine, "disks": read_disks().await? }))?);
    }
    let labels: Vec<_> = machine.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    // The servers know these facts even if the machine does not respond.
    console.line(facts([
        ("name", machine.name),
        ("kind", machine.kind.name().to_owned()),
        ("state", machine.state.name().to_owned()),
        ("labels", if labels.is_empty() { "none".to_owned() } else { labels.join(", ") }),
        ("instances", machine.instances.to_string()),
        ("tasks", machine.tasks.to_string()),
        ("jobs", machine.jobs.to_string()),
    ]))?;
    if let Some(wait) = machine.wait {
        console.line(format!("\n{}\nnext: {}", escape::line(&wait.sentence()), escape::line(&wait.next)))?;
    }
    let now = (console.now)();
    let hold_left = machine.alerts_held_until.and_then(|until| capstan_client::words::between(now, until));
    if let Some(hold_left) = hold_left {
        console.line(format!(
            "\nits alerts are held back for another {}",
            capstan_client::words::duration(hold_left)
        ))?;
    }
    for disk in read_disks().await? {
        console.line(format!("\n{}", describe(&disk)))?;
    }
    Ok(())
}

/// Describes the free space of a disk and what fills it, by size. If inodes are scarce, counts files instead.
fn describe(disk: &DiskUsage) -> String {
    let space = &disk.space;
    let path = escape::line(&disk.space.path);
    if let Some(inodes) = disk.scarce_inodes {
        let bound = if disk.is_partial { "at least " } else { "" };
        let rows = largest_first(disk.files.clone(), |files| files.to_string());
        return format!("the disk of {path}: {inodes} inodes are free; Capstan has {bound}these files{rows}");
    }

    let used = space.total_bytes.saturating_sub(space.free_bytes);
    let unaccounted = disk.contents.values().fold(used, |rest, bytes| rest.saturating_sub(*bytes));
    let unaccounted_label =
        if disk.is_partial { "not counted in time, or not Capstan's" } else { "not Capstan's" };
    let rows = largest_first(
        disk.contents.clone().into_iter().chain([(unaccounted_label.to_owned(), unaccounted)]),
        size,
    );
    let [free, total, reserve] = [space.free_bytes, space.total_bytes, space.reserve_bytes].map(size);
    format!("the disk of {path}: {free} of {total} are free, and {reserve} must stay free{rows}")
}

/// Formats one line for each name and amount, the largest amount first. `unit` formats an amount. Each line starts with
/// a line feed.
fn largest_first(rows: impl IntoIterator<Item = (String, u64)>, unit: fn(u64) -> String) -> String {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(_, amount)| Reverse(*amount));
    rows.iter().fold(String::new(), |text, (name, amount)| {
        format!("{text}\n{:>10}  {}", unit(*amount), escape::line(name))
    })
}
