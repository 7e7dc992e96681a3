//! `/v1/version`: the version of Capstan.

use capstan_types::receptor::Version;
use http::StatusCode;

use super::answer;
use crate::http::answer::Answer;

/// One version, in place of those of Diego's parts.
pub(crate) fn version() -> Answer {
    let ours = concat!("capstan-", env!("CARGO_PKG_VERSION")).to_owned();
    answer::json(StatusCode::OK, &Version { lattice_release: ours.clone(), receptor: ours })
}
