//! The connections that an instance may open, as they are stored.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::convert::{Convert, both_ways};

/// A rule for outbound traffic. Of several rules the last one that matches counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EgressRule {
    /// `tcp`, `udp`, `icmp` or `all`.
    pub protocol: Arc<str>,
    /// Addresses, ranges of them as `first-last`, and networks as CIDR.
    pub destinations: Vec<Arc<str>>,
    /// For `tcp` and `udp` there is either this or a range.
    pub ports: Vec<u32>,
    pub port_range: Option<PortRange>,
    pub icmp_info: Option<IcmpInfo>,
    /// Whether connections are logged.
    pub log: bool,
}

/// A range of ports that includes both ends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRange {
    pub start: u32,
    pub end: u32,
}

/// A kind of ICMP message; -1 stands for all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IcmpInfo {
    pub r#type: i32,
    pub code: i32,
}

both_ways! {
    EgressRule = EgressRule { protocol, destinations, ports, port_range, icmp_info, log }
    PortRange = PortRange { start, end }
    IcmpInfo = IcmpInfo { r#type, code }
}
