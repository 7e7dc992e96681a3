//! Errors in Diego's words. [`crate::http::error`] has their status codes.

use capstan_model::{cluster::labels::MachineNames, machine::rejection::Rejection};
use http::StatusCode;

use super::go_json::InvalidJson;
use crate::{
    http::{
        error::{ApiError, InputError, lrps::LrpRefusal},
        request::ApiFamily,
        response::Response,
    },
    receptor::response,
};

pub(crate) fn response(error: &ApiError, names: &MachineNames) -> Response {
    error.render(ApiFamily::Receptor, names, |status, _, message| write(error, status, message))
}

/// Renders an error as Diego's Receptor would, with its error name and wording. `message` is used for errors for which
/// Diego has no wording.
fn write(error: &ApiError, status: StatusCode, message: String) -> Response {
    match error {
        ApiError::Input(InputError::UnknownRoute) => response::no_route(),
        ApiError::Input(InputError::MethodNotAllowed { allow }) => response::method_not_allowed(allow),
        ApiError::Input(InputError::Receptor(LrpRefusal::NothingAtIndex { .. })) => {
            response::json(status, &serde_json::Value::Null)
        }
        ApiError::Input(
            InputError::NotAuthenticated(_)
            | InputError::Credentials { .. }
            | InputError::Denied(_)
            | InputError::DeniedByAcl { .. }
            | InputError::Browser(_),
        )
        | ApiError::Refused(Rejection::NotAuthenticated(_) | Rejection::Denied(_)) => {
            response::error(status, "Unauthorized", message)
        }
        ApiError::Input(InputError::Receptor(refusal)) => {
            let message = match refusal {
                LrpRefusal::NoSuchLrp { guid } => format!("Desired LRP with guid '{guid}' not found"),
                LrpRefusal::NoSuchTask { guid } => format!("task with guid '{guid}' not found"),
                _ => message,
            };
            response::error(status, name(refusal), message)
        }
        ApiError::Input(_) if status == StatusCode::BAD_REQUEST => {
            response::error(status, "InvalidRequest", message)
        }
        ApiError::Refused(rejection) => {
            let (name, message) = in_diegos_words(rejection).unwrap_or(("UnknownError", message));
            response::error(status, name, message)
        }
        _ => response::error(status, "UnknownError", message),
    }
}

fn name(refusal: &LrpRefusal) -> &'static str {
    match refusal {
        LrpRefusal::Json(_) => "InvalidJSON",
        LrpRefusal::Lrp(_) => "InvalidLRP",
        LrpRefusal::Task(_) => "InvalidTask",
        LrpRefusal::Request(_) => "InvalidRequest",
        LrpRefusal::NoSuchLrp { .. } => "DesiredLRPNotFound",
        LrpRefusal::NothingAtIndex { .. }
        | LrpRefusal::NothingToKill { .. }
        | LrpRefusal::NoSuchIndex { .. }
        | LrpRefusal::NothingOfVersion { .. } => "ActualLRPIndexNotFound",
        LrpRefusal::NoSuchTask { .. } => "TaskNotFound",
        LrpRefusal::Unauthorized => "Unauthorized",
    }
}

/// Returns Diego's error name and the message for a rejection. `None` if it has no counterpart in Diego.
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
        Rejection::Blobs(_) => ("InvalidRequest", rejection.to_string()),
        Rejection::SystemLrpScaled { .. } => ("ResourceConflict", rejection.to_string()),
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

impl From<InvalidJson> for ApiError {
    fn from(error: InvalidJson) -> Self {
        LrpRefusal::Json(error.to_string()).into()
    }
}
