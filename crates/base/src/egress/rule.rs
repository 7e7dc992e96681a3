//! A rule that allows outgoing calls, and its short form, such as `10.0.0.0/8:5432`.

use std::{net::Ipv4Addr, ops::RangeInclusive, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{Call, Service};

const ALL_PORTS: RangeInclusive<u16> = 0..=u16::MAX;

/// Allows the calls to some addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    pub addresses: Vec<RangeInclusive<Ipv4Addr>>,
    pub services: Services,
    /// Whether the output of the container names each connection.
    pub log: bool,
}

/// The protocols and the ports that a rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Services {
    All,
    Tcp(Vec<RangeInclusive<u16>>),
    Udp(Vec<RangeInclusive<u16>>),
    /// `None` stands for all values.
    Icmp {
        kind: Option<i32>,
        code: Option<i32>,
    },
}

/// Why a string is not a rule in the short form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error("rules cannot name hosts, whose addresses may change: write an address, such as 203.0.113.7:443")]
    HostName,
    #[error("containers call only IPv4 addresses")]
    Ipv6,
    #[error("write an address, a network or a range, such as 10.0.0.7, 10.0.0.0/8 or 10.0.0.1-10.0.0.9")]
    Addresses,
    #[error("the address is not the first of its network: write {0}/{1}, or the address alone")]
    HostBits(Ipv4Addr, u32),
    #[error("write a port from 1 to 65535, or a range such as 8000-8999")]
    Ports,
    #[error("ICMP has no ports")]
    PortsOfIcmp,
    #[error("the protocol must be tcp, udp or icmp")]
    Protocol,
}

impl Rule {
    pub fn allows(&self, call: Call) -> bool {
        let has_port =
            |ranges: &[RangeInclusive<u16>], port| ranges.iter().any(|range| range.contains(&port));
        let icmp_field_matches =
            |wanted: Option<i32>, value: u8| wanted.is_none_or(|wanted| wanted == value.into());
        let has_service = match (&self.services, call.service) {
            (Services::All, _) => true,
            (Services::Tcp(ports), Service::Tcp(port)) | (Services::Udp(ports), Service::Udp(port)) => {
                has_port(ports, port)
            }
            (Services::Icmp { kind, code }, Service::Icmp { kind: sent_kind, code: sent_code }) => {
                icmp_field_matches(*kind, sent_kind) && icmp_field_matches(*code, sent_code)
            }
            _ => false,
        };
        has_service && self.addresses.iter().any(|range| range.contains(&call.address))
    }

    /// Parses rules in their short form. Skips invalid ones, so that they allow nothing.
    pub fn parse_all(texts: &[String]) -> Vec<Self> {
        texts.iter().filter_map(|text| text.parse().ok()).collect()
    }
}

/// Reads `ADDRESSES[:PORTS][/PROTOCOL]`. Ports mean TCP, as in compose. Without both, it allows all protocols.
impl FromStr for Rule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        // After the last slash comes a protocol, as in `/udp`, or a prefix length, as in `/8`.
        let is_word = |part: &str| part.starts_with(|first: char| first.is_ascii_alphabetic());
        let (target, protocol) = match text.rsplit_once('/') {
            Some((target, protocol)) if is_word(protocol) => (target, Some(protocol)),
            _ => (text, None),
        };
        if target.matches(':').count() > 1 {
            return Err(RuleError::Ipv6);
        }
        let (addresses, ports) = match target.split_once(':') {
            Some((addresses, ports)) => (addresses, Some(ports)),
            None => (target, None),
        };

        let addresses = vec![parse_addresses(addresses)?];
        let services = match (protocol, ports.map(parse_ports).transpose()?) {
            (None, None) => Services::All,
            (None | Some("tcp"), ports) => Services::Tcp(vec![ports.unwrap_or(ALL_PORTS)]),
            (Some("udp"), ports) => Services::Udp(vec![ports.unwrap_or(ALL_PORTS)]),
            (Some("icmp"), None) => Services::Icmp { kind: None, code: None },
            (Some("icmp"), Some(_)) => return Err(RuleError::PortsOfIcmp),
            (Some(_), _) => return Err(RuleError::Protocol),
        };
        Ok(Self { addresses, services, log: false })
    }
}

/// The addresses of the network with a prefix of this length that contains `address`.
pub fn network(address: Ipv4Addr, prefix_len: u32) -> RangeInclusive<Ipv4Addr> {
    let host_bits = Ipv4Addr::from_bits(u32::MAX.checked_shr(prefix_len).unwrap_or(0));
    address & !host_bits..=address | host_bits
}

fn parse_addresses(text: &str) -> Result<RangeInclusive<Ipv4Addr>, RuleError> {
    if text.contains(char::is_alphabetic) {
        return Err(RuleError::HostName);
    }
    let Some((address, prefix_len)) = text.split_once('/') else {
        return parse_range(text).ok_or(RuleError::Addresses);
    };
    let (Ok(address), Ok(prefix_len @ 0..=32)) = (address.parse(), prefix_len.parse()) else {
        return Err(RuleError::Addresses);
    };
    let range = network(address, prefix_len);
    // Reject host bits: the author may have meant one host, and would open the whole network.
    if *range.start() != address {
        return Err(RuleError::HostBits(*range.start(), prefix_len));
    }
    Ok(range)
}

/// Reads `PORT` or `FIRST-LAST`.
///
/// # Errors
/// It is neither, or includes port 0.
pub fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, RuleError> {
    parse_range(text).filter(|ports| *ports.start() > 0).ok_or(RuleError::Ports)
}

fn parse_range<T: FromStr + PartialOrd>(text: &str) -> Option<RangeInclusive<T>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok()?..=last.parse().ok()?;
    (!range.is_empty()).then_some(range)
}
