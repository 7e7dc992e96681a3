//! Reads the output of the tries of a job, through any node.
//!
//! While a try runs, its node has the last part of both streams in memory, with times. Afterwards the archive
//! has it as text. That part is its [`tail`]. If the try wrote more, its machine has a log in files. [`reader`] joins
//! both by their offsets, and [`lines`] splits the bytes into lines.

mod excerpts;
pub(crate) mod filter;
pub(crate) mod lines;
pub(crate) mod reader;
mod tail;
pub(crate) mod tries;

use capstan_model::ids::{JobId, RequestId, TryNo};
use capstan_raft_store::handle::View;
use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};
use tokio::time::Instant;

use crate::{
    context::Context,
    http::error::ApiError,
    ops::job_output::{
        filter::{LineFilter, SEARCH_TIME_MAX, TOO_LONG},
        reader::{PollOutcome, ReadRange, TryReader},
    },
};

/// The last lines of a try, from the node that runs it or from the archive. Without `try_no`, these are the
/// lines of the newest try.
pub(crate) async fn last_lines(
    api: &Context,
    view: &View,
    request: RequestId,
    job: JobId,
    try_no: Option<TryNo>,
    tail: usize,
) -> Result<Vec<JobOutputLine>, ApiError> {
    let try_no = tries::find(view, request, job, try_no).await?;
    let mut reader = TryReader::new(api, request, job, try_no, ReadRange::Tail);
    let mut lines = Vec::new();
    reader.poll_fresh(view, &mut lines).await?;
    reader.finish(&mut lines);
    lines.drain(..lines.len().saturating_sub(tail));
    Ok(lines)
}

/// The first `count` lines of a try's whole output that pass a filter.
pub(crate) async fn first_lines(
    api: &Context,
    view: &View,
    request: RequestId,
    job: JobId,
    try_no: Option<TryNo>,
    mut filter: LineFilter,
    count: usize,
) -> Result<Vec<JobOutputLine>, ApiError> {
    let try_no = tries::find(view, request, job, try_no).await?;
    let mut reader = TryReader::new(api, request, job, try_no, ReadRange::Whole);
    let mut found = Vec::new();
    let begun = Instant::now();
    loop {
        let mut page = Vec::new();
        let is_last = reader.poll_fresh(view, &mut page).await? != PollOutcome::Behind;
        if is_last {
            reader.finish(&mut page);
        }
        let matches = filter.apply(page).await?;
        found.extend(matches);
        if is_last || filter.is_exhausted() || found.len() >= count {
            found.truncate(count);
            return Ok(found);
        }
        if begun.elapsed() > SEARCH_TIME_MAX {
            found.push(JobOutputLine::note(OutputStream::Stdout, TOO_LONG.to_owned()));
            return Ok(found);
        }
    }
}
