//! `capstan token ls`.

use capstan_client::{cluster::TokenEntry, spin_cycle::UtcTime};

use crate::{
    console::Console,
    failure::Failure,
    options::CallOptions,
    text::{
        table::{Cell, Table},
        time,
    },
};

pub(super) async fn run(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let tokens = options.client()?.tokens().await?;
    let now = (console.now)();
    options.output.print_list(&tokens, |tokens| table(tokens, now), "no tokens", console)
}

fn table(tokens: &[TokenEntry], now: UtcTime) -> Table {
    let mut table = Table::new(&["ID", "NAME", "ROLES", "EXPIRES", "CREATED", "BY"]);
    for token in tokens {
        let name = match &token.session_of {
            Some(parent) => format!("{}, session of {parent}", token.name),
            None => token.name.clone(),
        };
        let expires = token.expires_at.map_or_else(|| "never".to_owned(), |end| time::ago(end, now));
        table.row([
            Cell::text(&token.id),
            Cell::text(name),
            Cell::text(token.roles.join(",")),
            Cell::text(expires),
            Cell::text(time::ago(token.created_at, now)),
            Cell::text(&token.created_by).or_dash(),
        ]);
    }
    table
}
