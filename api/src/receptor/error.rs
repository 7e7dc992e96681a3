//! Errors in Diego's words. [`crate::http::error`] has their status codes.

use capstan_model::{lrp::validate::Faults, rejection::Rejection};
use http::StatusCode;

use super::{answer, go_json::InvalidJson};
use crate::http::{
    answer::Answer,
    error::{ApiError, CreateError, InputError},
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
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
    #[error("Desired LRP with guid '{guid}' not found")]
    NoSuchLrp { guid: String },
    /// For a read: the Go client expects the body `null`.
    #[error("process-guid '{guid}' does not exist or has no instance at index {index}")]
    NothingAtIndex { guid: String, index: i64 },
    /// For a kill.
    #[error("process-guid '{guid}' does not exist or has no instance at index {index}")]
    NoSuchIndex { guid: String, index: i64 },
    /// For output. Diego has no versions.
    #[error(
        "process-guid '{guid}' has not run version {version} at index {index}, or its events were deleted"
    )]
    NothingOfVersion { guid: String, index: i64, version: u32 },
    #[error("task with guid '{guid}' not found")]
    NoSuchTask { guid: String },
    #[error("Unauthorized")]
    Unauthorized,
}

/// `message` is used for errors that Diego does not have.
pub(crate) fn answered(error: &ApiError, status: StatusCode, message: String) -> Answer {
    match error {
        ApiError::Input(InputError::UnknownRoute) => answer::no_route(),
        ApiError::Input(InputError::MethodNotAllowed { allow }) => answer::method_not_allowed(allow),
        ApiError::Input(InputError::Receptor(Refusal::NothingAtIndex { .. })) => {
            answer::json(status, &serde_json::Value::Null)
        }
        ApiError::Input(
            InputError::NotAuthenticated(_)
            | InputError::Credentials { .. }
            | InputError::Denied(_)
            | InputError::Browser(_),
        )
        | ApiError::Refused(Rejection::NotAuthenticated(_) | Rejection::Denied(_)) => {
            answer::error(status, "Unauthorized", message)
        }
        ApiError::Input(InputError::Receptor(refusal)) => answer::error(status, refusal.name(), message),
        ApiError::Input(_) if status == StatusCode::BAD_REQUEST => {
            answer::error(status, "InvalidRequest", message)
        }
        ApiError::Refused(rejection) => {
            let (name, message) = in_diegos_words(rejection).unwrap_or(("UnknownError", message));
            answer::error(status, name, message)
        }
        ApiError::Input(_)
        | ApiError::Propose(_)
        | ApiError::Create(CreateError { .. })
        | ApiError::Read(_)
        | ApiError::Archive(_)
        | ApiError::Output(_)
        | ApiError::Backup(_) => answer::error(status, "UnknownError", message),
    }
}

fn in_diegos_words(rejection: &Rejection) -> Option<(&'static str, String)> {
    Some(match rejection {
        Rejection::LrpExists { guid } => {
            ("DesiredLRPAlreadyExists", format!("Desired LRP with guid '{guid}' already exists"))
        }
        Rejection::NoSuchLrp { guid } => {
            ("DesiredLRPNotFound", format!("Desired LRP with guid '{guid}' not found"))
        }
        Rejection::LrpTagMismatch { guid, .. } => {
            ("ResourceConflict", format!("Desired LRP with guid '{guid}' failed to update"))
        }
        Rejection::NoSuchIndex { guid, index } => (
            "ActualLRPIndexNotFound",
            format!("process-guid '{guid}' does not exist or has no instance at index {index}"),
        ),
        Rejection::TaskExists { .. } => ("TaskGuidAlreadyExists", "task already exists".to_owned()),
        Rejection::NoSuchTask { guid } => ("TaskNotFound", format!("task with guid '{guid}' not found")),
        Rejection::TaskOver { .. } => {
            ("UnknownError", "Cannot transition from Completed to Completed".to_owned())
        }
        Rejection::TaskNotDeletable { .. } => (
            "TaskNotDeletable",
            "This task has not been completed. Please retry when it is completed.".to_owned(),
        ),
        _ => return None,
    })
}

impl Refusal {
    fn name(&self) -> &'static str {
        match self {
            Self::Json(_) => "InvalidJSON",
            Self::Lrp(_) => "InvalidLRP",
            Self::Task(_) => "InvalidTask",
            Self::Request(_) => "InvalidRequest",
            Self::NoSuchLrp { .. } => "DesiredLRPNotFound",
            Self::NothingAtIndex { .. } | Self::NoSuchIndex { .. } | Self::NothingOfVersion { .. } => {
                "ActualLRPIndexNotFound"
            }
            Self::NoSuchTask { .. } => "TaskNotFound",
            Self::Unauthorized => "Unauthorized",
        }
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        InputError::from(refusal).into()
    }
}

impl From<InvalidJson> for ApiError {
    fn from(error: InvalidJson) -> Self {
        Refusal::Json(error.to_string()).into()
    }
}
