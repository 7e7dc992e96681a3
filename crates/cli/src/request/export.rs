//! `capstan request export`: requests with their jobs, one JSON object a line.

use capstan_client::{CallError, ReadOptions, spin_cycle::RequestFilter, words};
use serde::Deserialize;

use super::filters::Filters;
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Export {
    #[command(flatten)]
    filters: Filters,
    /// Maximum number of requests, newest first; 0 exports all
    #[arg(long, default_value_t = 0)]
    limit: u64,
    /// Include the output of the jobs
    #[arg(long)]
    with_logs: bool,
}

pub(super) async fn run(export: Export, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let filter = RequestFilter { limit: export.limit, ..export.filters.at((console.now)()) };
    let client = options.client()?;
    let mut lines = client.export_requests(&filter, export.with_logs, ReadOptions::default()).await?;
    let mut last = None;
    let mut count = 0_u64;
    loop {
        match lines.next().await {
            Ok(Some(line)) => {
                console.line(String::from_utf8_lossy(&line))?;
                last = Some(line);
                count += 1;
            }
            Ok(None) => break,
            Err(error) => return Err(stream_failure(error, last.as_deref())),
        }
    }
    Ok(console.note(&words::count(count, "request"))?)
}

/// The failure of an export that broke off. It suggests how to continue.
fn stream_failure(error: CallError, last: Option<&[u8]>) -> Failure {
    #[derive(Deserialize)]
    struct ExportPosition {
        cursor: String,
    }
    let failure = Failure::from(error);
    match last.and_then(|line| serde_json::from_slice::<ExportPosition>(line).ok()) {
        Some(ExportPosition { cursor }) => failure.suggesting(format!(
            "repeat it with --after {cursor} for the rest; all lines so far are complete"
        )),
        None => failure,
    }
}
