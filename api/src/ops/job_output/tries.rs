//! The tries of a job, as a view shows them.

use std::cmp::Ordering;

use capstan_model::{
    ids::{JobId, NodeId, RequestId, TryNo},
    machine::state::State,
    requests::{archive as model, job::JobPhase},
};
use capstan_raft_store::handle::View;

use crate::{
    context::archive,
    http::{
        error::{ApiError, InputError, requests::RequestRefusal},
        quote::excerpt,
        request::no_such_request,
    },
    ops::requests::outline::outline,
};

/// The stage of a try.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TryStage {
    /// It has not begun, or waits for a decision.
    ToCome,
    Running {
        node: NodeId,
        /// The request with the job: the named one, or a child of it.
        holder: RequestId,
    },
    /// The archive has it. If the request has ended, the try may never have begun.
    Ended,
    /// The job has ended without it.
    Never,
}

/// Finds the stage of try `try_no` by comparing it with the job's current try. If no live request holds the job, the
/// try counts as ended.
pub(crate) fn stage(state: &State, request: RequestId, job: JobId, try_no: TryNo) -> TryStage {
    let Some(live) = state.requests.holder(request, job) else { return TryStage::Ended };
    let Some(place) = live.chain().place(job) else { return TryStage::Never };
    let current = live.job_at(place);
    match (try_no.cmp(&current.try_no), current.phase) {
        (Ordering::Equal, phase) if phase.runs() => match live.runs_on(place) {
            Some(runner) => TryStage::Running { node: runner.node, holder: live.id() },
            None => TryStage::ToCome,
        },
        (Ordering::Equal, JobPhase::Awaiting { .. } | JobPhase::Delegated { .. }) => TryStage::ToCome,
        (Ordering::Less | Ordering::Equal, _) => TryStage::Ended,
        (Ordering::Greater, _) if live.has_ended(place) => TryStage::Never,
        (Ordering::Greater, _) => TryStage::ToCome,
    }
}

/// The job with this id, or else the only one with this name. Before a step starts, its job may not exist yet.
///
/// # Errors
/// There is no such request or job, the name is not that of one started job, or the archive cannot be read.
pub(crate) async fn find_job(view: &View, request: RequestId, text: &str) -> Result<JobId, ApiError> {
    // A name such as `test` also has the form of an id.
    if let Ok(id) = text.parse::<JobId>() {
        match newest(view, request, id).await {
            Err(ApiError::Input(InputError::NoSuchJobLog { .. })) => {}
            result => return result.map(|_| id),
        }
    }
    let outline = archive::read(view.clone(), move |view| outline(view, request)).await?.unwrap_or_default();
    let jobs_with_name = outline.jobs().filter(|job| job.name == text).collect::<Vec<_>>();
    let job = excerpt(text);
    let error = match jobs_with_name[..] {
        [] => InputError::NoSuchJobLog { id: request.to_string(), job },
        [only_match] => match only_match.id.parse::<JobId>() {
            Ok(id) if only_match.try_no > 0 => return Ok(id),
            _ => RequestRefusal::NotStarted { request, job }.into(),
        },
        _ => RequestRefusal::AmbiguousJob { request, job, count: jobs_with_name.len() }.into(),
    };
    Err(error.into())
}

/// Returns the try that the caller has `named`, or else the job's newest try, which is 0 if the job has not run yet.
///
/// # Errors
/// There is no such request, job or try; or the archive cannot be read.
pub(crate) async fn find(
    view: &View,
    request: RequestId,
    job: JobId,
    named: Option<TryNo>,
) -> Result<TryNo, ApiError> {
    let newest = newest(view, request, job).await?;
    match named {
        Some(named) if named > newest => {
            Err(RequestRefusal::NoSuchTry { request, job, named, newest }.into())
        }
        named => Ok(named.unwrap_or(newest)),
    }
}

/// Returns the number of a job's newest try, from the live request or else from the archive. Zero if it has not run.
async fn newest(view: &View, request: RequestId, job: JobId) -> Result<TryNo, ApiError> {
    let no_such_job = move || InputError::NoSuchJobLog { id: request.to_string(), job: job.to_string() };
    if let Some((_, current)) = view.state().requests.holder(request, job).and_then(|live| live.job(job)) {
        return Ok(current.try_no);
    }
    let lookup = archive::read(view.clone(), move |view| {
        if let Some(log) = model::newest_job_log(view, request, job)? {
            return Ok(Ok(log.try_no));
        }
        let holder = model::holder(view, request, job)?;
        let detail = model::request(view.state(), view, holder)?;
        Ok(match detail {
            // The job exists, but has not run yet.
            Some(detail) if detail.created.chain.place(job).is_some() => Ok(TryNo(0)),
            Some(_) => Err(no_such_job()),
            None => Err(no_such_request(&request.to_string())),
        })
    });
    // The outer error is a failed read, the inner one an unknown job or request.
    let try_no = lookup.await?;
    Ok(try_no?)
}
