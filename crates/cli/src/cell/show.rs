//! `capstan cell show ID`.

use std::time::Duration;

use capstan_client::{
    cluster::{CellDetail, CellIsolation, HostedInstance, Unlimited},
    receptor::ActualLrpState,
    spin_cycle::UtcTime,
};

use super::{restart, shade_of, suggest_cell_ls, used};
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        facts::{facts, or_dash},
        table::{Cell, Table},
        time::{ago, duration, labels, size},
    },
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Name or id of the machine
    #[arg(value_name = "NODE")]
    id: String,
}

pub(super) async fn run(show: &Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let cell = options.client()?.cell(&show.id).await.map_err(suggest_cell_ls)?;
    if options.output == Output::Json {
        return Ok(console.json(&cell)?);
    }
    console.line(format_cell(&cell, console))?;
    if !cell.hosted.is_empty() {
        console.line(format!("\n{}", instances(&cell.hosted, (console.now)()).render(console)))?;
    }
    Ok(())
}

/// Formats the facts of a cell, followed by the name, kind and labels of its machine if the status has them.
fn format_cell(cell: &CellDetail, console: &Console) -> String {
    let status = &cell.status;
    let state = console.painted(shade_of(status.state), status.state.name());
    let restart = restart(status, (console.now)());
    let [memory, disk, containers] = used(status);
    let mut rows = vec![
        ("cell", escape::line(&status.cell_id)),
        ("node", status.node.to_string()),
        ("zone", or_dash(&status.zone)),
        ("state", if restart.is_empty() { state } else { format!("{state}; {restart}") }),
        ("memory", memory),
        ("disk", disk),
        ("containers", containers),
        ("network", network(&status.isolation).to_owned()),
        ("not limited", unlimited(&status.isolation)),
        ("rootfs", or_dash(&format_rootfs_providers(cell))),
        ("instances", status.instances.to_string()),
        ("tasks", or_dash(&cell.task_guids.join(", "))),
    ];
    if let (Some(name), Some(kind)) = (&status.name, status.kind) {
        rows.push(("name", escape::line(name)));
        rows.push(("kind", kind.name().to_owned()));
        rows.push(("labels", or_dash(&labels(&status.labels, status.reserved))));
    }
    facts(rows)
}

/// Lists the root file systems that a cell offers. A scheme without names stands for all of its URLs.
fn format_rootfs_providers(cell: &CellDetail) -> String {
    let mut items = Vec::new();
    for (scheme, names) in &cell.status.rootfs_providers {
        match &names[..] {
            [] if scheme == "preloaded" => items.push("nothing preloaded".to_owned()),
            [] => items.push(format!("{scheme}:…")),
            names => items.extend(names.iter().map(|name| format!("{scheme}:{name}"))),
        }
    }
    items.join(", ")
}

fn network(isolation: &CellIsolation) -> &'static str {
    if isolation.own_network {
        "one for each instance, with loopback only"
    } else {
        "shared with the machine"
    }
}

/// The limits that the machine does not enforce, with reasons.
fn unlimited(isolation: &CellIsolation) -> String {
    let reason = |unlimited: &Unlimited| format!("{}: {}", unlimited.limit, unlimited.reason);
    or_dash(&isolation.unlimited.iter().map(reason).collect::<Vec<_>>().join("; "))
}

fn instances(hosted: &[HostedInstance], now: UtcTime) -> Table {
    let mut table = Table::new(&["GUID", "INDEX", "STATE", "SINCE", "MEMORY", "CPU TIME", "WHY"]);
    for instance in hosted {
        let state = match instance.state {
            _ if instance.stopping => "stopping",
            _ if instance.evacuating => "runs until another node runs it",
            ActualLrpState::Claimed => "starting",
            ActualLrpState::Running => "runs",
            ActualLrpState::Unclaimed | ActualLrpState::Crashed | ActualLrpState::Invalid => "unknown",
        };
        let since = u64::try_from(instance.since).ok().map(UtcTime::from_unix_nanos);
        table.row([
            Cell::text(&instance.process_guid),
            Cell::number(instance.index),
            Cell::text(state),
            Cell::maybe(since.map(|since| ago(since, now))),
            Cell::maybe(instance.usage.map(|usage| size(usage.memory_bytes))),
            Cell::maybe(instance.usage.map(|usage| duration(Duration::from_millis(usage.cpu_ms)))),
            Cell::text(why_it_stays(instance)),
        ]);
    }
    table
}

/// The reason why an instance does not leave.
fn why_it_stays(instance: &HostedInstance) -> String {
    match &*instance.replacement_error {
        _ if instance.pinned => "pinned to this node".to_owned(),
        "" => String::new(),
        error => format!("no other node: {error}"),
    }
}
