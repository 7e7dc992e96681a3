//! `capstan cell ls`.

use capstan_client::{cluster::CellStatus, spin_cycle::UtcTime};

use super::{restart, shade_of, used};
use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::table::{Cell, Table},
};

#[derive(Debug, clap::Args)]
pub struct Ls {}

pub(super) async fn run(_: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let cells = options.client()?.cell_statuses().await?;
    match options.output {
        Output::Json => console.json(&cells)?,
        Output::Table if cells.is_empty() => {
            console.note(&console.painted_for_error(Shade::Dim, "no cells"))?;
        }
        Output::Table => console.line(table(&cells, (console.now)()).draw(console))?,
    }
    Ok(())
}

fn table(cells: &[CellStatus], now: UtcTime) -> Table {
    let has_images = cells.iter().any(CellStatus::runs_images);
    let mut header =
        vec!["CELL", "NODE", "ZONE", "STATE", "MEMORY", "DISK", "CONTAINERS", "INSTANCES", "TASKS"];
    header.extend(has_images.then_some("IMAGES"));
    header.push("RESTART");
    let mut table = Table::new(&header);
    for cell in cells {
        let [memory, disk, containers] = used(cell);
        let mut row = vec![
            Cell::text(&cell.cell_id),
            Cell::number(cell.node),
            Cell::text(&cell.zone),
            Cell::text(cell.state.name()).shaded(shade_of(cell.state)),
            Cell::number(memory),
            Cell::number(disk),
            Cell::number(containers),
            Cell::number(cell.instances),
            Cell::number(cell.tasks),
        ];
        row.extend(has_images.then(|| Cell::text(if cell.runs_images() { "yes" } else { "no" })));
        row.push(Cell::text(restart(cell, now)));
        table.row(row);
    }
    table
}
