//! The host that a node advertises: the address at which other machines reach this one.

use std::net::IpAddr;

use derive_more::Display;
use nix::{
    ifaddrs::{InterfaceAddress, getifaddrs},
    net::if_::InterfaceFlags,
    sys::socket::SockaddrStorage,
};

/// An address of this machine, with the name of its network interface.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{ip} ({interface})")]
struct LocalAddress {
    ip: IpAddr,
    interface: String,
    /// Whether the interface has a connection.
    is_running: bool,
}

/// Why a node cannot determine the address to advertise to other machines.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HostError {
    #[error("cannot list the addresses of this machine: {0}: add --address")]
    Unlisted(nix::Error),
    #[error("this machine has several addresses: {}\n\
         next: add --address with the one that the other nodes can reach", .0.join(" and "))]
    Several(Vec<String>),
    #[error("peer.address = \"{address}\" is not a host that others can reach: {remedy}")]
    Unreachable { address: String, remedy: String },
}

/// Chooses the address of this machine: the only one, or that of the last start if there are several.
///
/// # Errors
/// There are several, and none was used before.
pub(crate) fn choose(last: Option<&str>) -> Result<String, HostError> {
    let all = getifaddrs().map_err(HostError::Unlisted)?;
    choose_among(&all.filter_map(reachable_address).collect::<Vec<_>>(), last)
}

/// The address, if other machines may reach it.
fn reachable_address(address: InterfaceAddress) -> Option<LocalAddress> {
    let InterfaceAddress { interface_name: interface, flags, address, .. } = address;
    let is_running = flags.contains(InterfaceFlags::IFF_RUNNING);
    let ip = ip_of(&address?)?;
    let is_local = match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unicast_link_local(),
    };
    let is_usable = flags.contains(InterfaceFlags::IFF_UP) && !is_local;
    is_usable.then_some(LocalAddress { ip, interface, is_running })
}

/// `None` for an address of another kind than IP.
pub(crate) fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| address.ip().into());
    v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
}

/// Chooses the host to advertise: the `last` one if it is still usable, or else the only candidate among `all`.
fn choose_among(all: &[LocalAddress], last: Option<&str>) -> Result<String, HostError> {
    // An IP address is usable if the machine still has it, or has no network yet. A name is usable unless it is
    // the name of an interface, which version 0.2.0 stored too.
    let is_usable = |host: &&str| match host.parse::<IpAddr>() {
        Ok(ip) => all.is_empty() || all.iter().any(|own| own.ip == ip),
        Err(_) => all.iter().all(|own| own.interface != *host),
    };
    // Prefer running interfaces, because bridges for containers are idle until one starts. Then prefer IPv4,
    // because IPv6 addresses change, and most machines have several.
    let candidates = preferred(all.iter().collect(), |own| own.is_running);
    let candidates = preferred(candidates, |own| own.ip.is_ipv4());
    match (last.filter(is_usable), &*candidates) {
        (Some(last), _) => Ok(last.to_owned()),
        // No other machine can reach this one.
        (None, []) => Ok("127.0.0.1".to_owned()),
        (None, [only]) => Ok(only.ip.to_string()),
        (None, several) => {
            let several: Vec<_> = several.iter().map(ToString::to_string).collect();
            Err(HostError::Several(several))
        }
    }
}

/// Returns the addresses with a property, or all of them if none has it.
fn preferred(all: Vec<&LocalAddress>, has_it: impl Fn(&LocalAddress) -> bool) -> Vec<&LocalAddress> {
    let with_it: Vec<_> = all.iter().copied().filter(|own| has_it(own)).collect();
    if with_it.is_empty() { all } else { with_it }
}

/// The host of `host:port`, without the brackets of an IPv6 address. `None` if there is no port.
pub(crate) fn host_of(address: &str) -> Option<String> {
    let (host, _) = address.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// `host:port`, with brackets around an IPv6 address.
pub(super) fn with_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_address_or_the_last_one_is_advertised() {
        let own = |text: &str| {
            let (ip, interface) = text.split_once('/').unwrap();
            let is_running = interface != "docker0";
            LocalAddress { ip: ip.parse().unwrap(), interface: interface.to_owned(), is_running }
        };
        type Case = (&'static [&'static str], Option<&'static str>, Result<&'static str, &'static str>);
        let cases: [Case; 12] = [
            (&["10.0.0.11/eth0"], None, Ok("10.0.0.11")),
            (&["10.0.0.11/eth0", "2001:db8::1/eth0"], None, Ok("10.0.0.11")),
            (&["2001:db8::1/eth0"], None, Ok("2001:db8::1")),
            (&["172.17.0.1/docker0", "10.0.0.11/eth0"], None, Ok("10.0.0.11")),
            (&["172.17.0.1/docker0"], None, Ok("172.17.0.1")),
            (&["10.0.0.11/eth0", "192.168.1.4/wlan0"], Some("192.168.1.4"), Ok("192.168.1.4")),
            (&["10.0.0.12/eth0"], Some("10.0.0.11"), Ok("10.0.0.12")),
            (&["10.0.0.12/eth0"], Some("db7.example"), Ok("db7.example")),
            (&["10.0.0.12/eth0"], Some("eth0"), Ok("10.0.0.12")),
            (&[], Some("10.0.0.11"), Ok("10.0.0.11")),
            (&[], None, Ok("127.0.0.1")),
            (
                &["10.0.0.11/eth0", "192.168.1.4/wlan0"],
                Some("10.0.0.12"),
                Err("several addresses: 10.0.0.11 (eth0) and 192.168.1.4 (wlan0)\nnext: add --address"),
            ),
        ];
        for (all, last, expected) in cases {
            let all: Vec<_> = all.iter().map(|text| own(text)).collect();
            match (choose_among(&all, last), expected) {
                (Ok(chosen), expected) => assert_eq!(Ok(&*chosen), expected, "{all:?}"),
                (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{error}"),
                (Err(error), Ok(expected)) => panic!("{error}, not {expected}"),
            }
        }
    }

    #[test]
    fn this_machine_has_an_address_or_several() {
        match choose(None) {
            Ok(host) => assert!(host.parse::<IpAddr>().is_ok(), "{host}"),
            Err(error) => assert!(error.to_string().contains("add --address"), "{error}"),
        }
    }

    #[test]
    fn ipv6_addresses_get_brackets() {
        assert_eq!(with_port("10.0.0.1", 80), "10.0.0.1:80");
        assert_eq!(with_port("::1", 80), "[::1]:80");
        assert_eq!(with_port("db7.example", 80), "db7.example:80");
        for host in ["10.0.0.1", "::1", "db7.example"] {
            assert_eq!(host_of(&with_port(host, 80)).as_deref(), Some(host));
        }
    }
}
