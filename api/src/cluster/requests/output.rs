//! `GET /cluster/v1/requests/{id}/jobs/{job}/output`: the output of the tries of a job, through any node.
//!
//! While a try runs, its node has the last part of both streams in memory, with times. Afterwards the archive
//! has it as text. `reader` reads one try from both places, and `lines` makes lines of the bytes. `follow`
//! continues with new lines and new tries.

mod follow;
mod wanted;

use bytes::Bytes;
use capstan_model::ids::{JobId, RequestId, TryNo};
use capstan_raft_store::handle::{Consistency, View};
use capstan_types::cluster::JobOutputLine;
use http::StatusCode;

use self::{
    follow::Follower,
    wanted::{Wanted, keep_last},
};
use crate::{
    context::read,
    http::{
        answer::{self, Answer, at_index},
        call::{Head, Params, request_id},
        error::{ApiError, InputError},
        quote::excerpt,
    },
    ops::job_output::{
        reader::{Looked, Reader},
        tries,
    },
    service::Inner,
};

/// Answers with the lines of one try. With `follow`, the answer continues until the try has ended. If the
/// call names no try, it continues with the next tries until the job has ended.
pub(crate) async fn get(api: &Inner, head: &Head<'_>, [id, job]: Params<'_>) -> Result<Answer, ApiError> {
    let mut wanted = Wanted::of(head.query)?;
    let request = request_id(id)?;
    let no_such_job = |_| InputError::NoSuchJobLog { id: excerpt(id), job: excerpt(job) };
    let job: JobId = job.parse().map_err(no_such_job)?;
    if wanted.follow {
        let open = api.streams.open(&api.parts.cluster, &api.parts.health, head)?.of_requests();
        open.may_begin()?;
        let view = read::view(&api.parts.cluster, head).await?;
        // A job that has not run yet begins with its first try.
        let try_no = tries::find(&view, request, job, wanted.try_no).await?.max(TryNo(1));
        let reader = Reader::new(api, request, job, try_no).patient();
        let pieces = Follower::new(open, reader, wanted).pieces();
        return Ok(at_index(answer::in_pieces(answer::LINES, pieces), view.index()));
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let mut lines = last_lines(api, &view, request, job, wanted.try_no, usize::MAX).await?;
    wanted.select(&mut lines);
    Ok(at_index(answer::with_body(StatusCode::OK, answer::LINES, encode(&lines)), view.index()))
}

/// The last lines of a try, from the node that runs it or from the archive. Without `try_no`, these are the
/// lines of the newest try.
pub(crate) async fn last_lines(
    api: &Inner,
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

fn encode(lines: &[JobOutputLine]) -> Bytes {
    let mut encoded = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut encoded, line).expect("wire types are plain data");
        encoded.push(b'\n');
    }
    encoded.into()
}
