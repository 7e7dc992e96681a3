//! Egress rules: the connections that an instance or a task may open.

use serde::{Deserialize, Serialize};

use crate::null_is_empty;

/// One egress rule. It allows calls, and a list of rules denies all others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct EgressRule {
    /// The protocol: `tcp`, `udp`, `icmp` or `all`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub protocol: String,
    /// IP addresses, ranges such as `10.0.0.1-10.0.0.9`, and networks in CIDR notation.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub destinations: Vec<String>,
    /// The ports. A rule for `tcp` or `udp` has either this list or a range.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub ports: Vec<u32>,
    /// The range of ports. A rule for `tcp` or `udp` has either this range or a list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_range: Option<PortRange>,
    /// The kind of ICMP message; only for `icmp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub icmp_info: Option<IcmpInfo>,
    /// Whether connections are logged.
    pub log: bool,
}

/// A range of ports that includes both ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PortRange {
    /// The lowest port.
    pub start: u32,
    /// The highest port.
    pub end: u32,
}

/// A kind of ICMP message. In both fields -1 stands for all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct IcmpInfo {
    /// The number in RFC 792.
    pub r#type: i32,
    /// The number in RFC 792.
    pub code: i32,
}
