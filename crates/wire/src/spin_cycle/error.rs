//! The two shapes of errors under `/api/v1`.

use serde::{Deserialize, Serialize};

/// The body of an error from a handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct HandlerError {
    /// What is wrong.
    pub message: String,
    /// Always empty, as in Spin Cycle.
    pub request_id: String,
    /// The HTTP status code.
    pub http_status: u16,
}

/// The body of an error found before any handler runs: an invalid body, a missing permission, an unknown path
/// or method.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct FrameworkError {
    /// What is wrong.
    pub message: String,
}
