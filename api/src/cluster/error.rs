//! Errors as a code and a message. [`crate::http::error`] has their statuses.

use capstan_model::cluster::labels::MachineNames;
use capstan_types::cluster::ErrorBody;

use crate::http::{
    error::ApiError,
    request::ApiFamily,
    response::{self, Response},
};

/// Renders an error as JSON with a code and a message. `api_family` is [`ApiFamily::Cluster`], or [`ApiFamily::Live`]
/// for the script of the web UI.
pub(crate) fn response(error: &ApiError, api_family: ApiFamily, names: &MachineNames) -> Response {
    error.render(api_family, names, |status, code, message| {
        response::json(status, &ErrorBody { code: code.to_owned(), message })
    })
}
