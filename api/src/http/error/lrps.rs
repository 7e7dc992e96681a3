//! Errors about LRPs and tasks. `receptor` replaces the messages that differ in Diego.

use capstan_model::processes::lrp::validate::Faults;

use super::{ApiError, InputError};

/// Why an API call about a long-running process (LRP) or a task is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LrpRefusal {
    /// The message of the decoder, or `EOF`.
    #[error("{0}")]
    Json(String),
    #[error(transparent)]
    Lrp(Faults),
    #[error(transparent)]
    Task(Faults),
    /// A malformed part of the path, or a malformed header.
    #[error("{0}")]
    Request(String),
    #[error("there is no LRP {guid}")]
    NoSuchLrp { guid: String },
    /// For a read: the Go client expects the body `null`.
    #[error("process-guid '{guid}' does not exist or has no instance at index {index}")]
    NothingAtIndex { guid: String, index: i64 },
    /// For a kill.
    #[error("process-guid '{guid}' does not exist or has no instance at index {index}")]
    NothingToKill { guid: String, index: i64 },
    /// For output and usage, which Diego's API does not have.
    #[error("LRP {guid} does not exist or has no instance at index {index}")]
    NoSuchIndex { guid: String, index: i64 },
    /// For output. Diego has no versions.
    #[error("LRP {guid} has not run version {version} at index {index}, or its events were deleted")]
    NothingOfVersion { guid: String, index: i64, version: u32 },
    #[error("there is no task {guid}")]
    NoSuchTask { guid: String },
    #[error("Unauthorized")]
    Unauthorized,
}

impl From<LrpRefusal> for ApiError {
    fn from(refusal: LrpRefusal) -> Self {
        InputError::from(refusal).into()
    }
}
