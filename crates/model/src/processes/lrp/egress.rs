//! The connections that an instance may open, as they are stored.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ops::RangeInclusive,
    sync::Arc,
};

pub use capstan_base::egress::{Call, Filter, Rule, RuleError, Service, Services, Verdict, parse_ports};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::convert::{Convert, both_ways};

/// The most rules in one `egress`, and of one project.
pub const RULES_MAX: usize = 1_000;

/// Why a list of rules in the short form is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRules {
    #[error("egress has more than {RULES_MAX} rules: join addresses into networks")]
    TooMany,
    #[error("egress[{index}] is {text:?}: {error}")]
    Rule { index: usize, text: String, error: RuleError },
}

/// # Errors
/// The first wrong rule.
pub fn check_short_rules(texts: &[String]) -> Result<(), InvalidRules> {
    if texts.len() > RULES_MAX {
        return Err(InvalidRules::TooMany);
    }
    for (index, text) in texts.iter().enumerate() {
        if let Err(error) = text.parse::<Rule>() {
            return Err(InvalidRules::Rule { index, text: text.chars().take(100).collect(), error });
        }
    }
    Ok(())
}

/// A rule for outbound traffic. It only allows.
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

impl EgressRule {
    /// Converts it to a rule for the filter of a launcher. Containers call no IPv6 addresses, so those are
    /// left out.
    pub fn to_rule(&self) -> Rule {
        let range = self.port_range.map(|range| (range.start, range.end));
        let port_ranges = self.ports.iter().map(|port| (*port, *port)).chain(range);
        let ports = port_ranges
            .filter_map(|(first, last)| {
                let first = first.try_into().ok()?;
                let last = last.try_into().ok()?;
                Some(first..=last)
            })
            .collect();
        // An ICMP type or code of -1 stands for all.
        let unless_all = |value: Option<i32>| value.filter(|value| *value != -1);
        let services = match &*self.protocol {
            "all" => Services::All,
            "icmp" => Services::Icmp {
                kind: unless_all(self.icmp_info.map(|info| info.r#type)),
                code: unless_all(self.icmp_info.map(|info| info.code)),
            },
            "udp" => Services::Udp(ports),
            _ => Services::Tcp(ports),
        };
        let addresses = self.destinations.iter().filter_map(|text| ipv4_addresses(text)).collect();
        Rule { addresses, services, log: self.log }
    }
}

/// Parses an address, a range `FIRST-LAST` or a CIDR network. `None` if it is invalid, or not IPv4.
fn ipv4_addresses(destination: &str) -> Option<RangeInclusive<Ipv4Addr>> {
    let (first, last): (IpAddr, IpAddr) = match destination.split_once('/') {
        Some((address, bits)) => {
            let network = IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()?;
            (network.network(), network.broadcast())
        }
        None => {
            let (first, last) = destination.split_once('-').unwrap_or((destination, destination));
            (first.parse().ok()?, last.parse().ok()?)
        }
    };
    let as_ipv4 = |address| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(address) => Ipv6Addr::to_ipv4_mapped(&address),
    };
    Some(as_ipv4(first)?..=as_ipv4(last)?)
}

both_ways! {
    EgressRule = EgressRule { protocol, destinations, ports, port_range, icmp_info, log }
    PortRange = PortRange { start, end }
    IcmpInfo = IcmpInfo { r#type, code }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_of_diego_allows_what_its_short_forms_do() {
        let of = |protocol: &str, destination: &str| EgressRule {
            protocol: protocol.into(),
            destinations: vec![destination.into(), "fd00::/8".into()],
            ..EgressRule::default()
        };
        let cases = [
            (of("all", "10.1.2.3/8"), "10.0.0.0/8"),
            (of("all", "::ffff:10.0.0.1"), "10.0.0.1"),
            (EgressRule { ports: vec![53], ..of("udp", "10.0.0.1-10.0.0.9") }, "10.0.0.1-10.0.0.9:53/udp"),
            (
                EgressRule { port_range: Some(PortRange { start: 1, end: 9 }), ..of("tcp", "0.0.0.0/0") },
                "0.0.0.0/0:1-9",
            ),
            (
                EgressRule { icmp_info: Some(IcmpInfo { r#type: -1, code: -1 }), ..of("icmp", "10.0.0.1") },
                "10.0.0.1/icmp",
            ),
        ];
        for (rule, short) in cases {
            assert_eq!(Ok(rule.to_rule()), short.parse(), "{short}");
        }
        let only_replies = EgressRule { icmp_info: Some(IcmpInfo::default()), ..of("icmp", "10.0.0.1") };
        let ping = Call { address: Ipv4Addr::new(10, 0, 0, 1), service: Service::Icmp { kind: 8, code: 0 } };
        assert!(!only_replies.to_rule().allows(ping));
    }
}
