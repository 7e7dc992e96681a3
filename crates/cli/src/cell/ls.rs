//! `capstan cell ls`.

use capstan_client::{ReadOptions, cluster::CellStatus, spin_cycle::UtcTime};

use super::{restart, shade_of, used};
use crate::{
    console::Console,
    failure::Failure,
    machines::{self, MachineFilter},
    options::CallOptions,
    text::table::{Cell, Table},
};

pub(super) async fn run(
    filter: &MachineFilter,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let query = filter.query();
    if !filter.selects_all() {
        // Fetch one machine to check that the filter matches any.
        // This call also fails at a node of an older release, which would ignore the filter.
        let first = client.machine_page(&query, None, 1, ReadOptions::default()).await?;
        machines::check_matched(first.unmatched.as_deref())?;
    }
    let cells = client.cells_of(&query).await?;
    let now = (console.now)();
    options.output.print_list(&cells, |cells| table(cells, now), "no nodes", console)
}

fn table(cells: &[CellStatus], now: UtcTime) -> Table {
    let has_images = cells.iter().any(CellStatus::runs_images);
    let mut header =
        vec!["CELL", "NODE", "ZONE", "STATE", "MEMORY", "DISK", "CONTAINERS", "INSTANCES", "TASKS"];
    if has_images {
        header.push("IMAGES");
    }
    header.push("RESTART");
    let has_names = cells.iter().any(|cell| cell.name.is_some());
    let mut table = Table::with(&header, &machines::COLUMNS, has_names);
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
        if has_images {
            row.push(Cell::text(if cell.runs_images() { "yes" } else { "no" }));
        }
        row.push(Cell::text(restart(cell, now)));
        let machine_columns = machines::columns(cell.name.as_deref(), cell.kind, &cell.labels, cell.reserved);
        table.row_with_extra_columns(row, has_names.then_some(machine_columns));
    }
    table
}
