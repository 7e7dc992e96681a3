//! Checks egress rules, in Diego's order and words.

use super::{destination, faults::quote};
use crate::processes::lrp::egress::{EgressRule, PortRange};

/// Diego documents this bound, but does not check it.
const PORT_MAX: u32 = 65_535;

const PORTS: EgressFault = EgressFault::Field("ports", "numbers from 1 to 65535 and only with tcp or udp");
const RANGE: EgressFault = EgressFault::Field("port_range", "within 1 to 65535 and only with tcp or udp");
const ICMP: EgressFault = EgressFault::Field("icmp_info", "set with icmp and only then");
const LOG: EgressFault = EgressFault::Field("log", "false except with tcp");

/// Why a rule for outbound traffic is invalid.
pub(super) enum EgressFault {
    Protocol(String),
    /// A field, and its right form.
    Field(&'static str, &'static str),
    Destinations(String),
    NoPorts,
    PortsAndRange,
}

impl EgressFault {
    pub(super) fn for_diego(&self) -> String {
        match self {
            Self::Protocol(_) => "Invalid field: protocol".to_owned(),
            Self::Field(name, _) => format!("Invalid field: {name}"),
            Self::Destinations(wrong) => format!("Invalid field: destinations [ {wrong} ]"),
            Self::NoPorts => "Missing required field: ports or port_range".to_owned(),
            Self::PortsAndRange => "Invalid: ports and port_range provided".to_owned(),
        }
    }

    pub(super) fn for_manifest(&self, place: &str) -> String {
        match self {
            Self::Protocol(found) => {
                format!("{place}.protocol must be tcp or udp or icmp or all but is {found}")
            }
            Self::Field(name, form) => format!("{place}.{name} must be {form}"),
            Self::Destinations(wrong) => format!("{place} has wrong destinations [ {wrong} ]"),
            Self::NoPorts | Self::PortsAndRange => format!("{place} must have either ports or port_range"),
        }
    }
}

/// Returns all faults of an egress rule: fields that do not suit its protocol, then invalid destinations.
pub(super) fn faults(rule: &EgressRule) -> Vec<EgressFault> {
    let protocol = &*rule.protocol;
    // Each check is a condition that must hold, and the fault to report if it does not.
    let mut checks = match protocol {
        "tcp" | "udp" => ports(rule),
        "icmp" | "all" => vec![(rule.port_range.is_none(), RANGE), (rule.ports.is_empty(), PORTS)],
        _ => vec![(false, EgressFault::Protocol(quote(protocol)))],
    };
    match protocol {
        "tcp" | "all" => checks.push((rule.icmp_info.is_none(), ICMP)),
        "udp" => checks.extend([(rule.icmp_info.is_none(), ICMP), (!rule.log, LOG)]),
        "icmp" => checks.extend([(rule.icmp_info.is_some(), ICMP), (!rule.log, LOG)]),
        _ => {}
    }
    let failed = checks.into_iter().filter(|(holds, _)| !holds).map(|(_, fault)| fault);
    failed.chain(destination::faults(&rule.destinations).map(EgressFault::Destinations)).collect()
}

/// Checks that a rule has either a list of valid ports or a valid range. Returns a pair for each check: whether it
/// has passed, and the fault to report if not.
fn ports(rule: &EgressRule) -> Vec<(bool, EgressFault)> {
    match rule.port_range {
        None if rule.ports.is_empty() => vec![(false, EgressFault::NoPorts)],
        None => rule.ports.iter().map(|port| (is_port(*port), PORTS)).collect(),
        Some(_) if !rule.ports.is_empty() => vec![(false, EgressFault::PortsAndRange)],
        Some(PortRange { start, end }) => {
            vec![(is_port(start), RANGE), (is_port(end), RANGE), (start <= end, RANGE)]
        }
    }
}

fn is_port(number: u32) -> bool {
    (1..=PORT_MAX).contains(&number)
}
