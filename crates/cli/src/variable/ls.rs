//! `capstan variable ls`.

use capstan_client::{VariableQuery, cluster::VariableEntry};

use super::Freshness;
use crate::{
    console::Console,
    failure::Failure,
    options::CallOptions,
    text::table::{Cell, Table},
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    /// Only names that start with this string
    #[arg(long, default_value = "")]
    prefix: String,
    #[command(flatten)]
    freshness: Freshness,
}

/// The most variables in one page of the server.
const PAGE_MAX: u64 = 1_000;

pub(super) async fn run(ls: Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let mut query = VariableQuery { prefix: ls.prefix, after: None, limit: Some(PAGE_MAX) };
    let mut variables = Vec::new();
    loop {
        let page = client.list_variables(&query, ls.freshness.into()).await?;
        variables.extend(page.variables);
        query.after = page.next;
        if query.after.is_none() {
            break;
        }
    }
    options.output.print_list(&variables, table, "no variables", console)
}

fn table(variables: &[VariableEntry]) -> Table {
    let mut table = Table::new(&["NAME", "REVISION", "BYTES"]);
    for variable in variables {
        table.row([Cell::text(&variable.name), Cell::number(variable.revision), Cell::number(variable.size)]);
    }
    table
}
