//! Reads the output of the tries of a job, through any node.
//!
//! While a try runs, its node has the last part of both streams in memory, with times. Afterwards the archive
//! has it as text. [`reader`] reads one try from both places, and [`lines`] splits the bytes into lines.

pub(crate) mod lines;
pub(crate) mod reader;
pub(crate) mod tries;

use capstan_model::ids::{JobId, RequestId, TryNo};
use capstan_raft_store::handle::{Consistency, View};
use capstan_types::cluster::JobOutputLine;

use crate::{
    context::Context,
    http::error::ApiError,
    ops::job_output::reader::{Looked, Reader},
};

pub(crate) fn keep_last(lines: &mut Vec<JobOutputLine>, count: usize) {
    lines.drain(..lines.len().saturating_sub(count));
}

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
    let mut reader = Reader::new(api, request, job, try_no);
    let mut lines = Vec::new();
    let mut view = view.clone();
    while let Looked::Outdated { index } = reader.look::<ApiError>(&view, &mut lines).await? {
        view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
    }
    reader.finish(&mut lines);
    keep_last(&mut lines, tail);
    Ok(lines)
}
