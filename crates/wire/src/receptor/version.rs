//! The body of `GET /v1/version`.

use serde::{Deserialize, Serialize};

/// The version of the server. Diego has one for each of its parts, Capstan has one for all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Version {
    /// The client `ltc` shows this as the version of the server.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lattice_release: String,
    /// The version of the binary that serves `/v1`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub receptor: String,
}
