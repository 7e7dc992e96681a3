//! `capstan lrp explain NAME`: the reasons why instances are on their cells, or have none.

use capstan_client::{
    Client,
    cluster::{CellVerdict, LrpExplanation, MachineState, OneMore, VolumeState},
};
use capstan_model::processes::lrp::cell::parse_cell_id;

use super::{lrp_failure, words};
use crate::{
    console::{Console, Shade},
    failure::Failure,
    machines::CellNames,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Args)]
pub struct Explain {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// Only the instance with this index, from 0
    #[arg(short, long)]
    index: Option<u32>,
}

pub(super) async fn run(
    explain: &Explain,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let mut explanation = client.explain_index(&explain.guid, explain.index).await.map_err(lrp_failure)?;
    if let Some(index) = explain.index {
        explanation.records.retain(|record| record.index == index);
    }
    if options.output == Output::Json {
        return Ok(console.json(&explanation)?);
    }
    if let Some(desired) = &mut explanation.desired {
        CellNames::replace(&client, desired.pinned_to.as_mut_slice()).await;
    }
    show(&explanation, console)?;
    advise_on_volumes(&client, &explanation, console).await
}

/// Suggests a command for recovery if a named volume of the LRP is lost, or is on a lost machine.
async fn advise_on_volumes(
    client: &Client,
    explanation: &LrpExplanation,
    console: &mut Console,
) -> Result<(), Failure> {
    let mounts = explanation.desired.as_ref().map_or(&[][..], |desired| &desired.volumes[..]);
    let has_named_volume = mounts.iter().any(|mount| !mount.name.is_empty());
    if !has_named_volume {
        return Ok(());
    }
    // The explanation is complete without the advice.
    let mut volumes = client.volumes().await.unwrap_or_default();
    volumes.retain(|volume| volume.lrps.contains(&explanation.process_guid));
    let lost: Vec<&str> = volumes
        .iter()
        .filter(|volume| volume.state == VolumeState::Lost)
        .map(|volume| &*volume.name)
        .collect();
    let next = if !lost.is_empty() {
        format!(
            "capstan volume move {} --node NODE, if NODE has the data; otherwise add --empty, and restore a backup",
            lost.join(" ")
        )
    } else if let Some(node) = volumes.first().and_then(|volume| parse_cell_id(&volume.cell))
        && let Ok(Some(machine)) = crate::node::machine(client, node.0).await
        && machine.state == MachineState::Lost
    {
        format!(
            "start its machine; if that is gone for ever: capstan node remove {node} --lost --lose-volumes"
        )
    } else {
        return Ok(());
    };
    Ok(console.note(&escape::line(&format!("next: {next}")))?)
}

/// Prints what the LRP asks for, the state of each instance, and how each node would fit one more instance.
fn show(explanation: &LrpExplanation, console: &mut Console) -> Result<(), Failure> {
    let now = (console.now)();
    let guid = &explanation.process_guid;
    let update = explanation.update.as_ref();
    console.line(escape::line(&words::desire(explanation)))?;
    for line in explanation.desired.iter().flat_map(words::constraints) {
        console.line(escape::line(&line))?;
    }
    if let Some(update) = update {
        console.line(escape::line(&format!("update: {}", words::update(update, now))))?;
    }
    if !explanation.only_http.is_empty() {
        console.line(escape::line(&words::only_http(&explanation.only_http)))?;
    }
    for record in &explanation.records {
        console.line(escape::line(&words::record(guid, record, update.is_some(), now)))?;
    }

    if let Some(one_more) = &explanation.one_more {
        console.line(format!("\n{}", escape::line(&words::one_more(one_more))))?;
        if !one_more.cells.is_empty() {
            console.line(table(one_more).render(console))?;
        }
        if one_more.more_cells > 0 {
            console.line(format!("{} more nodes fit no better.", one_more.more_cells))?;
        }
        for line in words::isolation(&one_more.cells) {
            console.line(escape::line(&line))?;
        }
    }
    Ok(())
}

fn table(one_more: &OneMore) -> Table {
    let mut table = Table::new(&["NODE", "ZONE", "IN ZONE", "ON NODE", "VERDICT"]);
    for cell in &one_more.cells {
        let is_chosen = one_more.cell_id.as_ref() == Some(&cell.cell_id);
        let name_shade = if is_chosen { Shade::Good } else { Shade::Plain };
        let cells = [
            Cell::text(cell.cell_name.as_ref().unwrap_or(&cell.cell_id)).shaded(name_shade),
            Cell::text(&cell.zone),
            Cell::number(cell.zone_instances),
            Cell::number(cell.instances),
            verdict(cell),
        ];
        table.row(cells);
    }
    table
}

fn verdict(cell: &CellVerdict) -> Cell {
    let shade = if cell.score.is_some() { Shade::Plain } else { Shade::Dim };
    Cell::text(words::verdict(cell)).shaded(shade)
}
