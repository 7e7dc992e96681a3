//! `GET /api/v1/requests/{id}/log`: the output of a request's jobs.

use capstan_model::{ids::JobId, requests::archive as model};
use http::StatusCode;

use super::{
    archive,
    json::{self, JsonLayout},
    requests,
};
use crate::{
    context::{Context, build::LOGS_BYTES, read},
    http::{
        error::{ApiError, ArchiveError, InputError},
        quote::excerpt,
        request::{RequestHead, no_such_request, request_id},
        response::{Response, at_index},
    },
    ops::requests::shapes,
};

/// The logs of all finished tries, by job and then by try.
pub(crate) async fn of_request(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
) -> Result<Response, ApiError> {
    let request = request_id(id)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let layout = JsonLayout::of(head);
    let build = move || -> Result<Option<Response>, ArchiveError> {
        let logs = model::job_logs(&view, request)?;
        // A request may exist without logs, so only an unknown one gives `None`.
        if logs.is_empty() && model::request(view.state(), &view, request)?.is_none() {
            return Ok(None);
        }
        let body: Vec<_> = logs.into_iter().map(|log| shapes::log(&log)).collect();
        Ok(Some(at_index(json::response(StatusCode::OK, &body, layout), view.index())))
    };
    let build_result = api.build(head, LOGS_BYTES, build).await?;
    let response = build_result?;
    Ok(response.ok_or_else(|| no_such_request(id))?)
}

/// The log of a job's last finished try.
pub(crate) async fn of_job(
    api: &Context,
    head: &RequestHead<'_>,
    id: &str,
    job: &str,
) -> Result<Response, ApiError> {
    let not_found = || InputError::NoSuchJobLog { id: excerpt(id), job: excerpt(job) };
    let request = request_id(id).map_err(|_| not_found())?;
    let job_id: JobId = job.parse().map_err(|_| not_found())?;
    let view = read::view(&api.parts.cluster, head).await?;
    let found = archive::read(view.clone(), move |view| model::newest_job_log(view, request, job_id)).await?;
    let log = found.ok_or_else(not_found)?;
    Ok(requests::response(head, &view, &shapes::log(&log)))
}
