//! `capstan settings ls`.

use capstan_client::cluster::SettingEntry;

use crate::{
    console::Console,
    failure::Failure,
    options::CallOptions,
    text::table::{Cell, Table},
    variable::Freshness,
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    freshness: Freshness,
}

pub(super) async fn run(ls: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let list = options.client()?.settings(ls.freshness.into()).await?;
    options.output.print(&list.settings, table(&list.settings).render(console), console)
}

fn table(settings: &[SettingEntry]) -> Table {
    let mut table = Table::new(&["NAME", "VALUE", "DEFAULT"]);
    for setting in settings {
        table.row([Cell::text(&setting.name), Cell::text(&setting.value), Cell::text(&setting.default)]);
    }
    table
}
