//! Destinations of egress rules: an address, a network as CIDR, or a range `first-last`.

use std::{
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

/// The faults of all destinations of a rule as one text.
pub(super) fn faults(destinations: &[Arc<str>]) -> Option<String> {
    if destinations.is_empty() {
        return Some("Must have at least 1 destination".to_owned());
    }
    let wrong: Vec<String> = destinations.iter().filter_map(|destination| fault(destination)).collect();
    if wrong.is_empty() { None } else { Some(wrong.join(", ")) }
}

/// Returns the error message for a destination that is not a valid address, CIDR network or range `first-last`.
fn fault(destination: &str) -> Option<String> {
    let is_valid = match destination.find(['-', '/']) {
        None => destination.parse::<IpAddr>().is_ok(),
        Some(separator) if destination.as_bytes()[separator] == b'/' => {
            if is_network(destination, separator) {
                return None;
            }
            return Some(format!("invalid CIDR address: {destination}"));
        }
        Some(separator) => is_range(&destination[..separator], &destination[separator + 1..]),
    };
    if is_valid { None } else { Some("Invalid IP".to_owned()) }
}

/// Whether `text` is a network in CIDR notation. `slash` is the position of its `/`.
fn is_network(text: &str, slash: usize) -> bool {
    let Ok(address) = text[..slash].parse::<IpAddr>() else { return false };
    let digits = &text[slash + 1..];
    let bits_max = if address.is_ipv4() { 32 } else { 128 };
    let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    plain && digits.parse::<u32>().is_ok_and(|bits| bits <= bits_max)
}

fn is_range(first: &str, last: &str) -> bool {
    match (first.parse().map(as_v6), last.parse().map(as_v6)) {
        (Ok(first), Ok(last)) => first <= last,
        _ => false,
    }
}

/// Maps an IPv4 address to IPv6, so that addresses of both families can be compared.
fn as_v6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}
