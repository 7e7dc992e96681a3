//! `/api/v1`: the HTTP API of Spin Cycle 2.1.1, byte for byte where its clients look.
//!
//! Intended differences: an invalid call gets a 4xx and stores nothing, a stored chain shows real states, an
//! empty list is `[]`, and any node responds.

pub(crate) mod create;
pub(crate) mod error;
pub(crate) mod json;
pub(crate) mod list;
pub(crate) mod log;
pub(crate) mod request_list;
pub(crate) mod requests;
pub(crate) mod running;
pub(crate) mod stop;

mod archive;

use http::StatusCode;

use crate::http::response::{self, Response};

/// The compatible version of Spin Cycle.
pub(crate) const VERSION: &str = "2.1.1";

pub(crate) fn version() -> Response {
    response::with_body(StatusCode::OK, response::TEXT, VERSION)
}
