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
    let by_framework = match error {
        ApiError::Input(e) => match e {
            InputError::UnknownRoute | InputError::MethodNotAllowed { .. } => {
                return framework(status, status.canonical_reason());
            }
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
            | InputError::BuffersFull(_)
            | InputError::TooManyCalls { .. } => true,
            InputError::Name(_)
            | InputError::VolumeName(_)
            | InputError::Query { .. }
            | InputError::Header { .. }
            | InputError::UnknownProject { .. }
            | InputError::Build(_)
            | InputError::CreateTimeout { .. }
            | InputError::NoSuchVariable { .. }
            | InputError::NoSuchHost { .. }
            | InputError::NoInternalCa
            | InputError::NoSuchChallenge
            | InputError::NoSuchSpecs { .. }
            | InputError::SpecsUnusable { .. }
            | InputError::NoSuchNode { .. }
            | InputError::NoSuchCell { .. }
            | InputError::NoLrpVersions { .. }
            | InputError::NoSuchImage { .. }
            | InputError::AmbiguousPort(_)
            | InputError::RegistryUnreachable { .. }
            | InputError::NoSuchName { .. }
            | InputError::TooStale { .. }
            | InputError::NoSuchRequest { .. }
            | InputError::NoSuchJobLog { .. }
            | InputError::NotStartable { .. }
            | InputError::JobRunnerOnly
            | InputError::EventsGone { .. }
            | InputError::NotOfThisLog { .. }
            | InputError::Draining
            | InputError::NotAcknowledged
            | InputError::TooManyStreams { .. }
            | InputError::TooManyPages { .. }
            | InputError::SecretShown { .. }
            | InputError::NoSessionNeeded
            | InputError::NoSuchCode
            | InputError::NoSession
            | InputError::Workflow(_)
            | InputError::Members(_)
            | InputError::Receptor(_)
            | InputError::HookRefused
            | InputError::SecretInUse { .. }
            | InputError::SecretMissing { .. }
            | InputError::SignInRejected { .. }
            | InputError::NoSuchIssuer { .. }
            | InputError::IssuerUnreachable { .. }
            | InputError::Closed(_) => false,
        },
        ApiError::Refused(Rejection::NotAuthenticated(_) | Rejection::Denied(_)) => true,
        ApiError::Refused(_)
        | ApiError::Propose(_)
        | ApiError::Create(_)
        | ApiError::Read(_)
        | ApiError::Archive(_)
        | ApiError::Secret(_)
        | ApiError::Exec(_)
        | ApiError::Output(_)
        | ApiError::Backup(_) => false,
    };
    if by_framework {
        return framework(status, Some(&message));
    }
    let body = HandlerError { message, request_id: String::new(), http_status: status.as_u16() };
    json::response(status, &body, json::JsonLayout::Compact)
}

fn framework(status: StatusCode, message: Option<&str>) -> Response {
    let body = FrameworkError { message: message.unwrap_or_default().to_owned() };
    json::response(status, &body, json::JsonLayout::Compact)
}
