//! Errors as pages. [`crate::http::error`] has their status codes.

use capstan_model::{auth::NotAuthenticated, cluster::labels::MachineNames};
use capstan_ui::{document, page::Page, pages::problem};
use http::StatusCode;

use super::html;
use crate::http::{
    error::{ApiError, InputError},
    request::ApiFamily,
    response::Response,
};

pub(crate) fn response(error: &ApiError, names: &MachineNames) -> Response {
    error.render(ApiFamily::Ui, names, |status, _, message| write(error, status, &message))
}

/// The response to an HTTP request that was refused before its page was read. It has no data of the cluster.
///
/// The first call of a browser has no token, because only the script of a page can send one. So its response
/// is a frame, whose script makes the call again or lets the user sign in.
fn write(error: &ApiError, status: StatusCode, message: &str) -> Response {
    if matches!(error, ApiError::Input(InputError::NotAuthenticated(NotAuthenticated::Nothing))) {
        return html(StatusCode::OK, document::frame());
    }
    html(status, document::refusal(&problem::page(status.as_u16(), message)))
}

/// The page in place of one that cannot be shown.
pub(super) fn page(error: &ApiError, names: &MachineNames) -> Page {
    let (status, message) = error.shown(names);
    problem::page(status.as_u16(), &message)
}
