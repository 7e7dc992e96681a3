//! Diego's declarative health checks.

use serde::{Deserialize, Serialize};

use crate::{is_default, null_is_empty};

/// The checks that an instance has to pass, all of them. One failure of a healthy instance is a crash.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct CheckDefinition {
    /// The checks, of which each has one kind.
    #[serde(deserialize_with = "null_is_empty")]
    pub checks: Vec<PortCheck>,
    /// Names the source of their output. The default is `HEALTH`.
    #[serde(skip_serializing_if = "is_default")]
    pub log_source: String,
}

/// One check of a port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct PortCheck {
    /// The port accepts a connection.
    #[serde(skip_serializing_if = "is_default")]
    pub tcp_check: Option<TcpCheck>,
    /// A GET request gets the status 200.
    #[serde(skip_serializing_if = "is_default")]
    pub http_check: Option<HttpCheck>,
}

/// The check that a port accepts a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct TcpCheck {
    /// One of `ports`.
    pub port: u16,
    /// The time limit; 0 is one second.
    #[serde(skip_serializing_if = "is_default")]
    pub connect_timeout_ms: u64,
    /// The time between two checks of a healthy instance; 0 is 30 seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub interval_ms: u64,
}

/// The check that a GET request gets the status 200.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct HttpCheck {
    /// One of `ports`.
    pub port: u16,
    /// The default is `/`.
    #[serde(skip_serializing_if = "is_default")]
    pub path: String,
    /// The time limit; 0 is one second.
    #[serde(skip_serializing_if = "is_default")]
    pub request_timeout_ms: u64,
    /// The time between two checks of a healthy instance; 0 is 30 seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub interval_ms: u64,
}
