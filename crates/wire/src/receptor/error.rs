//! Errors under `/v1`.

use serde::{Deserialize, Serialize};

/// The body of every error under `/v1`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "ReceptorError"))]
#[serde(default)]
pub struct ErrorBody {
    /// A word for programs, such as `DesiredLRPNotFound`.
    pub name: String,
    /// What is wrong, for people.
    pub message: String,
}
