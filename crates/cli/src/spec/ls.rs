//! `capstan spec ls`.

use capstan_client::{ReadOptions, cluster::SpecsList};

use super::{cluster::read_failure, project::InProject};
use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        table::{Cell, Table},
        time::ago,
        version::short,
    },
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    scope: InProject,
}

pub(super) async fn run(ls: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let list = ls.scope.client(options).await?.specs(ReadOptions::default()).await.map_err(read_failure)?;
    match options.output {
        Output::Json => console.json(&list)?,
        Output::Table if list.versions.is_empty() => console.note_dim("no specs yet")?,
        Output::Table => console.line(table(&list, console).render(console))?,
    }
    Ok(())
}

fn table(list: &SpecsList, console: &Console) -> Table {
    let mut table = Table::new(&["NUMBER", "VERSION", "PUSHED", "BY", "FILES", "BYTES", "BEFORE"]);
    let now = (console.now)();
    for (index, version) in list.versions.iter().enumerate() {
        let is_newest = index == 0;
        let shade = if is_newest { Shade::Good } else { Shade::Plain };
        table.row([
            Cell::number(version.number),
            Cell::text(short(&version.version)).shaded(shade),
            Cell::text(ago(version.pushed_at, now)),
            Cell::text(&version.pushed_by).or_dash(),
            Cell::number(version.file_count),
            Cell::number(version.bytes),
            Cell::maybe(version.parent.as_deref().map(short)),
        ]);
    }
    table
}
