//! The names and addresses under which clients reach this node.

use std::{collections::BTreeSet, fs, net::IpAddr};

use capstan_model::{ids::NodeId, machine::state::State};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use rustls::pki_types::ServerName;

use crate::config::advertised::{host_of, ip_of};

/// The host name of this machine.
const HOST_NAME: &str = "/proc/sys/kernel/hostname";

/// The `given` names, the host name and the addresses of this machine, and those that the node advertises.
pub(super) fn of_node(state: &State, node: NodeId, given: &[String]) -> Vec<String> {
    let record = state.nodes.get(&node);
    let advertised = record.iter().flat_map(|record| [&record.http_address, &record.peer_address]);
    let advertised = advertised.filter_map(|address| host_of(address));
    let host_name = fs::read_to_string(HOST_NAME).unwrap_or_default().trim().to_owned();
    // A machine that cannot list its addresses still has the advertised ones.
    let networks = getifaddrs().into_iter().flatten().filter_map(address_of).map(|ip| ip.to_string());
    usable(given.iter().cloned().chain([host_name]).chain(advertised).chain(networks))
}

/// Returns those of `names` that are valid in a certificate, plus the loopback names, sorted and without duplicates.
fn usable(names: impl Iterator<Item = String>) -> Vec<String> {
    let loopback = ["127.0.0.1", "::1", "localhost"].map(str::to_owned);
    let is_usable = |name: &String| {
        let is_wildcard_ip = name.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
        !is_wildcard_ip && ServerName::try_from(&**name).is_ok()
    };
    // A certificate has neither the final dot of a name (RFC 5280, 4.2.1.6) nor the brackets of an address.
    let names = names.map(|name| name.trim_end_matches('.').trim_matches(['[', ']']).to_owned());
    names.filter(is_usable).chain(loopback).collect::<BTreeSet<_>>().into_iter().collect()
}

fn address_of(interface: InterfaceAddress) -> Option<IpAddr> {
    let ip = ip_of(&interface.address?)?;
    // A link-local address is useless without the name of its interface.
    let is_link_local_ip = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    (!is_link_local_ip).then_some(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_and_usable() {
        let given =
            ["node-1", "10.0.0.11", "0.0.0.0", "::", "", "a b", "fe80::1%eth0", "node-1", "*.example"];
        let found = usable(given.into_iter().map(str::to_owned));
        assert_eq!(found, ["10.0.0.11", "127.0.0.1", "::1", "localhost", "node-1"]);
    }

    #[test]
    fn names_lose_their_final_dot_and_addresses_their_brackets() {
        let found = usable(["a.example.", "localhost.", ".", "[2001:db8::1]"].into_iter().map(str::to_owned));
        assert_eq!(found, ["127.0.0.1", "2001:db8::1", "::1", "a.example", "localhost"]);
    }
}
