//! The addresses that the containers of a cell use.
//!
//! | part of the range | has |
//! |---|---|
//! | the first 256 addresses | the gateway, and the address of each container that has none of its own |
//! | the next 256 | addresses that stand for names, each only within one container |
//! | the rest of the first three quarters | instances |
//! | the last quarter | tasks and steps |

use std::{fs, io, net::Ipv4Addr, ops::Range, str::FromStr};

use ipnet::Ipv4Net;
use nix::ifaddrs::getifaddrs;
use serde::{Deserialize, Serialize};

/// The IPv4 subnet from which the containers of a machine get their addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange(pub(super) Ipv4Net);

impl AddressRange {
    /// Checks the `wanted` range against the routes of this machine. Without one, finds a range that is free.
    ///
    /// # Errors
    /// The range would hide hosts from containers.
    pub fn of_machine(wanted: Option<Self>) -> io::Result<Self> {
        let own_addresses =
            getifaddrs()?.filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip().into()));
        let table = fs::read_to_string("/proc/thread-self/net/route")?;
        let routes = Vec::from_iter(table.lines().filter_map(route).chain(own_addresses));
        Self::choose(&routes, wanted).map_err(io::Error::other)
    }

    /// Returns `wanted`, unless it contains one of the machine's `routes`. Without `wanted`, returns the first
    /// candidate that overlaps no route, or else the one whose conflicting route is the widest.
    fn choose(routes: &[Ipv4Net], wanted: Option<Self>) -> Result<Self, String> {
        // The most specific route that overlaps. VPNs split the default route into halves.
        let conflict = |Self(range): Self| {
            let overlapping = routes.iter().filter(|route| route.contains(&range) || range.contains(*route));
            overlapping.filter(|route| route.prefix_len() >= 8).max_by_key(|route| route.prefix_len())
        };
        let Some(wanted) = wanted else {
            // Docker takes further ranges from 172.18 upwards.
            let others = (18..=30).rev().map(|second| Self::of(172, second)).chain([Self::of(10, 213)]);
            let candidates = [Self::default()].into_iter().chain(others);
            return Ok(candidates
                .min_by_key(|range| conflict(*range).map(Ipv4Net::prefix_len))
                .unwrap_or_default());
        };
        // An operator may know that a part of a wider route is unused.
        match conflict(wanted).filter(|route| wanted.0.contains(*route)) {
            Some(route) => {
                Err(format!("{} would hide {route} from containers; choose another range", wanted.0))
            }
            None => Ok(wanted),
        }
    }

    fn of(first: u8, second: u8) -> Self {
        Self(Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), 16))
    }

    fn at(self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.network().to_bits() + offset)
    }

    fn quarter_size(self) -> u32 {
        1 << (30 - self.0.prefix_len())
    }

    /// slirp4netns derives the same address from the range.
    pub(super) fn gateway(self) -> Ipv4Addr {
        self.at(2)
    }

    /// The address of each container that has none of its own.
    pub fn common(self) -> Ipv4Addr {
        self.at(100)
    }

    pub(super) fn virtual_addresses(self) -> impl Iterator<Item = Ipv4Addr> {
        (257..511).map(move |offset| self.at(offset))
    }

    pub fn of_instances(self) -> Range<u32> {
        self.at(512).to_bits()..self.at(3 * self.quarter_size()).to_bits()
    }

    /// Picks an address for a task or a step from the last quarter of the range. Two may get the same address; their
    /// callees tell them apart by their tunnels.
    pub fn of_guest(self, random: u128) -> Ipv4Addr {
        self.at(3 * self.quarter_size() + (random % u128::from(self.quarter_size() - 1)) as u32)
    }
}

/// Reads a line of `/proc/net/route`.
fn route(line: &str) -> Option<Ipv4Net> {
    let address_in = |column| {
        let hex = line.split_whitespace().nth(column)?;
        let bits = u32::from_str_radix(hex, 16).ok()?;
        Some(Ipv4Addr::from(bits.to_ne_bytes()))
    };
    let destination = address_in(1)?;
    let mask = address_in(7)?;
    Ipv4Net::with_netmask(destination, mask).ok()
}

/// As in Docker.
impl Default for AddressRange {
    fn default() -> Self {
        Self::of(172, 17)
    }
}

impl FromStr for AddressRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = |range: &Ipv4Net| {
            range.trunc() == *range
                && range.prefix_len() <= 20
                && range.network().is_private()
                && range.broadcast().is_private()
        };
        text.parse()
            .ok()
            .filter(is_valid)
            .map(Self)
            .ok_or("expected a private IPv4 range from /8 to /20, such as 172.30.0.0/16")
    }
}

impl TryFrom<String> for AddressRange {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.0.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_avoids_the_routes_of_its_machine() {
        let cases = [
            ("0.0.0.0/0 128.0.0.0/1 10.0.0.0/24", "", Some("172.17.0.0/16")),
            ("172.17.5.5/32 172.30.1.0/24", "", Some("172.29.0.0/16")),
            ("172.16.0.0/12", "", Some("10.213.0.0/16")),
            ("10.0.0.0/8", "10.7.0.0/20", Some("10.7.0.0/20")),
            ("10.7.3.0/24", "10.7.0.0/20", None),
        ];
        for (routes, wanted, expected) in cases {
            let parsed = Vec::from_iter(routes.split(' ').map(|route| route.parse().unwrap()));
            let chosen = AddressRange::choose(&parsed, wanted.parse().ok());
            assert_eq!(chosen.ok().map(String::from).as_deref(), expected, "{routes}");
        }
        assert_eq!(
            route("eth0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0"),
            Some(AddressRange::default().0)
        );
    }

    #[test]
    fn a_range_is_private_and_large_enough() {
        for text in ["8.8.0.0/16", "10.0.0.0/7", "10.0.0.0/21", "10.0.0.1/16", "10.0.0.0", "fd00::/16"] {
            assert!(text.parse::<AddressRange>().is_err(), "{text}");
        }
    }
}
