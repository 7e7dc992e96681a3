//! Refused changes of requests.

use capstan_model::{
    blobs::BlobError,
    ids::{JobId, RequestId, TryNo},
    requests::{build::request_retry, request::RequestState},
};

use super::{ApiError, InputError};

/// Why an API call that changes a workflow request is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestRefusal {
    #[error("request {request} has ended as {}: only a request that has not ended can be changed", state.name())]
    Ended { request: RequestId, state: RequestState },
    #[error("request {request} has not ended: wait for it, or stop it, then retry")]
    NotEnded { request: RequestId },
    #[error(
        "request {running} of the same schedule has not ended, and its 'overlap' allows no second one: wait for it, or stop it, then retry"
    )]
    Overlap { running: RequestId },
    #[error("job {job} of request {request} does not wait for a decision; {}", waiting(.awaiting))]
    NotAwaiting {
        request: RequestId,
        /// As sent.
        job: String,
        /// The jobs that wait, by id, name and try.
        awaiting: Vec<String>,
    },
    #[error("try {named} of job {job} of request {request} does not wait for a decision; {}", waiting(.awaiting))]
    StaleTry {
        request: RequestId,
        job: JobId,
        /// As sent.
        named: TryNo,
        /// The jobs that wait, by id, name and try.
        awaiting: Vec<String>,
    },
    #[error("job {job} of request {request} has no try {named}: it has had {newest} so far")]
    NoSuchTry {
        request: RequestId,
        job: JobId,
        /// The try that the caller named.
        named: TryNo,
        newest: TryNo,
    },
    #[error("job {job} of request {request} has not started: capstan request show says why")]
    NotStarted { request: RequestId, job: String },
    #[error("request {request} has {count} jobs named {job}: use the id of one, from the request's outline")]
    AmbiguousJob { request: RequestId, job: String, count: usize },
    #[error("request {request} has no artifact {name}: capstan request show lists their names")]
    NoSuchArtifact { request: RequestId, name: String },
    #[error("cannot read the artifact {name}: {cause}")]
    ArtifactGone { name: String, cause: BlobError },
    #[error("this path only checks a request: add ?dry_run, or use POST /api/v1/requests to start it")]
    NotADryRun,
    /// The data of the finished request exceeds one command.
    #[error("request {request} cannot be retried: {reason}; start a new request")]
    RetryTooLarge {
        request: RequestId,
        /// The size and the bound.
        reason: String,
    },
    #[error(transparent)]
    Retry(#[from] request_retry::RetryRefusal),
    #[error("request {request} is a part of request {root}: name that one")]
    Child { request: RequestId, root: RequestId },
    #[error(
        "{what} needs cluster version {version}, because older nodes would ignore it: upgrade all nodes, and run capstan cluster finalize"
    )]
    NeedsVersion { what: String, version: u32 },
}

impl From<RequestRefusal> for ApiError {
    fn from(refusal: RequestRefusal) -> Self {
        InputError::from(refusal).into()
    }
}

/// Completes the message "job X does not wait for a decision; ..." with the jobs that do wait.
fn waiting(awaiting: &[String]) -> String {
    if awaiting.is_empty() {
        "no job of the request does".to_owned()
    } else {
        format!("these do: {}", awaiting.join(", "))
    }
}
