//! `/v1/version`: the version of Capstan.

use capstan_types::receptor::Version;
use http::StatusCode;

use crate::{http::response::Response, receptor::response};

/// One version, in place of those of Diego's parts.
pub(crate) fn version() -> Response {
    let ours = concat!("capstan-", env!("CARGO_PKG_VERSION")).to_owned();
    response::json(StatusCode::OK, &Version { lattice_release: ours.clone(), receptor: ours })
}
