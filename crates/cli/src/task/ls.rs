//! `capstan task ls`.

use capstan_client::{receptor::Task, spin_cycle::UtcTime};

use super::state_of;
use crate::{
    console::Console,
    failure::Failure,
    machines::CellNames,
    options::{CallOptions, Output},
    text::{
        table::{Cell, Table},
        time::ago,
    },
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    /// Only tasks of this domain
    #[arg(long)]
    domain: Option<String>,
}

pub(super) async fn run(ls: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let tasks = client.tasks(ls.domain.as_deref()).await?;
    match options.output {
        Output::Json => console.json(&tasks)?,
        Output::Table if tasks.is_empty() => console.note_dim("no tasks")?,
        Output::Table => {
            let names = CellNames::read(&client, tasks.iter().map(|task| task.cell_id.as_str())).await;
            console.line(table(&tasks, &names, (console.now)()).render(console))?;
        }
    }
    Ok(())
}

fn table(tasks: &[Task], names: &CellNames, now: UtcTime) -> Table {
    let mut table = Table::new(&["GUID", "DOMAIN", "STATE", "NODE", "CREATED", "WHY"]);
    for task in tasks {
        let (state, shade) = state_of(task);
        let created = u64::try_from(task.created_at).ok().map(UtcTime::from_unix_nanos);
        let cells = [
            Cell::text(&task.manifest.task_guid),
            Cell::text(&task.manifest.domain),
            Cell::text(state).shaded(shade),
            Cell::text(names.get(&task.cell_id).unwrap_or(&task.cell_id)).or_dash(),
            Cell::maybe(created.map(|created| ago(created, now))),
            Cell::text(&task.failure_reason),
        ];
        table.row(cells);
    }
    table
}
