//! `capstan request ls`.

use capstan_client::{
    ReadOptions,
    spin_cycle::{Request, RequestFilter, UtcTime},
};

use super::{filters::Filters, outline};
use crate::{
    console::{Console, shade_of},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        table::{Cell, Table},
        time::{ago, between, duration},
    },
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    filters: Filters,
    /// Maximum number of requests; 0 lists all
    #[arg(long, default_value_t = 20)]
    limit: u64,
    /// Number of newest requests to skip
    #[arg(long, default_value_t = 0)]
    offset: u64,
}

/// The most requests in one page of the server.
const PAGE_MAX: u64 = 1_000;

/// Lists requests, reading page after page up to `--limit`, and notes the cursor for the older ones.
pub(super) async fn run(ls: Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let now = (console.now)();
    let client = options.client()?;
    let mut filter = RequestFilter { offset: ls.offset, ..ls.filters.at(now) };
    let mut requests_left = if ls.limit == 0 { u64::MAX } else { ls.limit };
    let mut requests = Vec::new();
    let next_cursor = loop {
        filter.limit = requests_left.min(PAGE_MAX);
        let page = client.requests_page(&filter, ReadOptions::default()).await?;
        requests_left -= requests_left.min(page.requests.len() as u64);
        requests.extend(page.requests);
        if page.next.is_none() || requests_left == 0 {
            break page.next;
        }
        filter.after = page.next;
        // The offset applies only to the first page.
        filter.offset = 0;
    };

    match options.output {
        Output::Json => console.json(&requests)?,
        Output::Table if requests.is_empty() => console.note_dim("no requests")?,
        Output::Table => {
            outline::use_outline_counts_for_all(&client, requests.iter_mut().collect()).await?;
            console.line(table(&requests, now).render(console))?;
        }
    }
    if let Some(next_cursor) = next_cursor {
        let note = format!("for older requests add --after {next_cursor}");
        console.note_dim(&note)?;
    }
    Ok(())
}

fn table(requests: &[Request], now: UtcTime) -> Table {
    let has_titles = requests.iter().any(|request| request.title.is_some());
    let mut table =
        Table::with(&["ID", "REQUEST", "USER", "STATE", "JOBS", "CREATED", "TOOK"], &["TITLE"], has_titles);
    for request in requests {
        let end = request.finished_at.unwrap_or(now);
        let took = request.started_at.and_then(|start| between(start, end));
        let cells = [
            Cell::text(&request.id),
            Cell::text(&request.kind),
            Cell::text(&request.user).or_dash(),
            Cell::text(request.state).shaded(shade_of(request.state)),
            Cell::text(format!("{} of {}", request.finished_jobs, request.total_jobs)),
            Cell::text(ago(request.created_at, now)),
            Cell::maybe(took.map(duration)),
        ];
        table.row_with_extra_columns(cells, has_titles.then(|| [Cell::maybe(request.title.as_ref())]));
    }
    table
}
