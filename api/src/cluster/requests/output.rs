//! `GET /cluster/v1/requests/{id}/jobs/{job}/output`: the output of the tries of a job, through any node.
//! `follow` continues with new lines and new tries.

mod follow;
mod wanted;

use bytes::Bytes;
use capstan_model::ids::{JobId, TryNo};
use capstan_types::cluster::JobOutputLine;
use http::StatusCode;

use self::{follow::Follower, wanted::JobOutputQuery};
use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError},
        quote::excerpt,
        request::{Head, Params, request_id},
        response::{self, Response, at_index},
    },
    ops::job_output::{last_lines, reader::Reader, tries},
};

/// Responds with the lines of one try. With `follow`, the response continues until the try has ended. If the
/// call names no try, it continues with the next tries until the job has ended.
pub(crate) async fn get(api: &Context, head: &Head<'_>, [id, job]: Params<'_>) -> Result<Response, ApiError> {
    let mut wanted = JobOutputQuery::of(head.query)?;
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
        return Ok(at_index(response::in_pieces(response::LINES, pieces), view.index()));
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let mut lines = last_lines(api, &view, request, job, wanted.try_no, usize::MAX).await?;
    wanted.select(&mut lines);
    Ok(at_index(response::with_body(StatusCode::OK, response::LINES, encode(&lines)), view.index()))
}

fn encode(lines: &[JobOutputLine]) -> Bytes {
    let mut encoded = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut encoded, line).expect("wire types are plain data");
        encoded.push(b'\n');
    }
    encoded.into()
}
