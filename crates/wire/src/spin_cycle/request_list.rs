//! The requests that callers can start.

use serde::{Deserialize, Serialize};

use super::RequestArg;

/// One element of the body of `GET /api/v1/request-list`, which is ordered by name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct RequestListEntry {
    /// The `type` for `POST /api/v1/requests`.
    pub name: String,
    /// The required args, then the optional ones, both in the order of the spec. Static args are left out.
    pub args: Vec<RequestArg>,
}
