//! `GET /cluster/v1/requests/{id}/jobs/{job}/output`: the output of the tries of a job, through any node.
//! `follow` continues with new lines and new tries.

mod follow;
mod last;
mod wanted;

use bytes::Bytes;
use capstan_model::ids::TryNo;
use capstan_raft_store::handle::View;
use http::{
    HeaderValue, StatusCode,
    header::{CONTENT_DISPOSITION, X_CONTENT_TYPE_OPTIONS},
};
use percent_encoding::percent_decode_str;

use self::{follow::Follower, wanted::JobOutputQuery};
use crate::{
    context::{Context, read, streams::OpenStream},
    http::{
        error::{ApiError, InputError},
        headers,
        request::{Params, RequestHead, request_id},
        response::{self, Response, at_index},
    },
    ops::job_output::{
        reader::{PollOutcome, TryReader},
        tries,
    },
};

/// Responds with the lines of one try. With `follow`, the response continues until the try has ended. If the
/// call names no try, it continues with the next tries until the job has ended.
pub(crate) async fn get(
    api: &Context,
    head: &RequestHead<'_>,
    [id, job]: Params<'_>,
) -> Result<Response, ApiError> {
    let wanted = JobOutputQuery::of(head.query, api.memory.reservation(head.account()))?;
    let request = request_id(id)?;
    let open = if wanted.follow { Some(open_stream(api, head)?) } else { None };
    if let Some(open) = &open {
        open.may_begin()?;
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let job = tries::find_job(&view, request, &percent_decode_str(job).decode_utf8_lossy()).await?;
    let try_no = tries::find(&view, request, job, wanted.try_no).await?;
    let is_search = wanted.filter.is_search();
    let is_download = wanted.download;
    let mut response = if let Some(open) = open {
        // A job that has not run yet begins with its first try.
        let reader = TryReader::new(api, request, job, try_no.max(TryNo(1)), wanted.read_range())
            .tolerate_unreachable();
        response::in_pieces(response::LINES, Follower::new(open, reader, wanted, Bytes::new()).pieces())
    } else {
        let reader = TryReader::new(api, request, job, try_no, wanted.read_range());
        respond_without_follow(api, head, &view, reader, wanted).await?
    };
    if is_search {
        response.headers_mut().insert(headers::FILTERED, HeaderValue::from_static("grep"));
    }
    if is_download {
        let file = HeaderValue::try_from(format!("attachment; filename=\"{request}-{job}-{try_no}.log\""));
        response.headers_mut().insert(CONTENT_DISPOSITION, file.expect("ids are alphanumeric"));
        response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    }
    Ok(at_index(response, view.index()))
}

/// Responds with the lines so far. The response is streamed only if a log file has to be read page by page.
async fn respond_without_follow(
    api: &Context,
    head: &RequestHead<'_>,
    view: &View,
    mut reader: TryReader,
    mut wanted: JobOutputQuery,
) -> Result<Response, ApiError> {
    let content_type = if wanted.download { response::TEXT } else { response::LINES };
    let mut lines = Vec::new();
    if reader.poll_fresh(view, &mut lines).await? == PollOutcome::Behind {
        wanted.reserve().map_err(InputError::from)?;
        let has_caught_up = false;
        let first_chunk = wanted.select(lines, has_caught_up).await?;
        let follower = Follower::new(open_stream(api, head)?, reader, wanted, first_chunk);
        return Ok(response::in_pieces(content_type, follower.pieces()));
    }
    reader.finish(&mut lines);
    let has_caught_up = true;
    Ok(response::with_body(StatusCode::OK, content_type, wanted.select(lines, has_caught_up).await?))
}

fn open_stream(api: &Context, head: &RequestHead<'_>) -> Result<OpenStream, InputError> {
    api.open_stream(head).map(OpenStream::of_requests)
}
