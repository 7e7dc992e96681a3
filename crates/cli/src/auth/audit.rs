//! `capstan audit`.

use capstan_client::{
    AuditQuery,
    cluster::{AuditPage, AuditRecord},
};

use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        table::{Cell, Table},
        time,
    },
};

#[derive(Debug, clap::Args)]
pub struct Audit {
    /// Only changes by this caller
    #[arg(long, value_name = "NAME")]
    caller: Option<String>,
    /// Only changes that need this permission: requests:start, requests:stop, variables:write, lrps:write,
    /// lrps:exec, secrets:write, cluster:write, specs:write or auth:admin; auth:sign-in for sign-ins
    #[arg(long)]
    operation: Option<String>,
    /// Only records older than this number
    #[arg(long, value_name = "NUMBER")]
    after: Option<u64>,
    /// Maximum number of records
    #[arg(long, default_value_t = 50, value_name = "COUNT")]
    limit: u64,
}

/// The most records in one page of the server.
const PAGE_MAX: u64 = 1_000;

/// Prints up to `--limit` records of the audit log, which may take several pages.
pub(crate) async fn run(audit: Audit, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let Audit { caller, operation, after, limit } = audit;
    let mut query = AuditQuery { caller, operation, after, limit: None };
    let mut merged = AuditPage { records: Vec::new(), next: after };
    while (merged.records.len() as u64) < limit {
        query.limit = Some((limit - merged.records.len() as u64).min(PAGE_MAX));
        let page = client.audit(&query).await?;
        merged.records.extend(page.records);
        merged.next = page.next;
        query.after = page.next;
        if page.next.is_none() {
            break;
        }
    }

    match options.output {
        Output::Json => console.json(&merged)?,
        Output::Table if merged.records.is_empty() => console.note_dim("no records")?,
        Output::Table => {
            console.line(table(&merged.records, console).render(console))?;
            if let Some(next) = merged.next {
                console.note(&format!("next: for older records add --after {next}"))?;
            }
        }
    }
    Ok(())
}

fn table(records: &[AuditRecord], console: &Console) -> Table {
    let now = (console.now)();
    let mut table = Table::new(&["NUMBER", "WHEN", "CALLER", "TOKEN", "OPERATION", "WHAT"]);
    for record in records {
        table.row([
            Cell::number(record.number),
            Cell::text(time::when(record.at, now)),
            Cell::text(&record.caller),
            Cell::maybe(record.token.as_ref()),
            Cell::text(&record.operation),
            Cell::text(&record.what),
        ]);
    }
    table
}
