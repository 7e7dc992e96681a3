//! Errors in Spin Cycle's two shapes. [`crate::http::error`] has their status codes.

use capstan_model::{cluster::labels::MachineNames, machine::rejection::Rejection};
use capstan_types::spin_cycle::{FrameworkError, HandlerError};
use http::StatusCode;

use super::json;
use crate::http::{
    error::{ApiError, InputError},
    request::ApiFamily,
    response::Response,
};

pub(crate) fn response(error: &ApiError, names: &MachineNames) -> Response {
    error.render(ApiFamily::SpinCycle, names, |status, _, message| write(error, status, message))
}

/// Spin Cycle has one shape for errors of its framework, and another for errors of its handlers.
fn write(error: &ApiError, status: StatusCode, message: String) -> Response {
    match error {
        ApiError::Input(InputError::UnknownRoute | InputError::MethodNotAllowed { .. }) => {
            framework_error(status, status.canonical_reason())
        }
        ApiError::Input(
            InputError::UriTooLong { .. }
            | InputError::Path { .. }
            | InputError::BodyTooLarge { .. }
            | InputError::BodyTimeout
            | InputError::BodyBroken
            | InputError::UnsupportedMediaType
            | InputError::UnsupportedEncoding { .. }
            | InputError::Browser(_)
            | InputError::Body { .. }
            | InputError::NotAuthenticated(_)
            | InputError::Credentials { .. }
            | InputError::Denied(_)
            | InputError::DeniedByAcl { .. }
            | InputError::TooManySignIns
            | InputError::MemoryFull(_)
            | InputError::TooManyCalls { .. },
        )
        | ApiError::Refused(Rejection::NotAuthenticated(_) | Rejection::Denied(_)) => {
            framework_error(status, Some(&message))
        }
        _ => {
            let body = HandlerError { message, request_id: String::new(), http_status: status.as_u16() };
            json::response(status, &body, json::JsonLayout::Compact)
        }
    }
}

fn framework_error(status: StatusCode, message: Option<&str>) -> Response {
    let body = FrameworkError { message: message.unwrap_or_default().to_owned() };
    json::response(status, &body, json::JsonLayout::Compact)
}
