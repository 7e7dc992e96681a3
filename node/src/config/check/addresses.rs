//! Checks the addresses of this node and of others.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use capstan_api::HostNames;
use capstan_model::ids::NodeId;

use crate::config::{
    Start, VOTERS_MAX, Voter,
    advertised::{self, HostError, host_of},
    settings::{PeerSettings, Settings, VoterSettings},
};

/// The default ports of a node that is not a configured voter.
const HTTP_PORT: u16 = 8641;
const PEER_PORT: u16 = 8741;
/// A program that poses as a peer gets a proof of the secret, and could guess a shorter secret from it.
const SECRET_BYTES_MIN: usize = 16;

/// Checks the number, the ids and the addresses of the configured voters. Returns them in order of their ids.
pub(super) fn voters(given: &[VoterSettings], problems: &mut Vec<String>) -> Vec<Voter> {
    if given.len() > VOTERS_MAX {
        problems.push(format!("{} voters: a cluster has at most {VOTERS_MAX}", given.len()));
    }
    let mut ids = BTreeSet::new();
    let mut addresses: BTreeMap<&str, u64> = BTreeMap::new();
    for VoterSettings { id, peer, http } in given {
        if *id == 0 {
            problems.push("voter 0: ids start at 1".to_owned());
        }
        if !ids.insert(*id) {
            problems.push(format!("voter {id} is listed twice: give each voter its own id"));
        }
        for (setting, address) in [("peer", peer), ("http", http)] {
            if !is_host_and_port(address) {
                problems.push(format!("voter {id}: {setting} = \"{address}\" is not host:port"));
            }
            if let Some(other) = addresses.insert(address, *id) {
                problems.push(if other == *id {
                    format!("voter {id}: peer and http are both {address}: give each its own address")
                } else {
                    format!("voters {other} and {id} share the address {address}: give each its own")
                });
            }
        }
    }
    let voter = |VoterSettings { id, peer, http }: &VoterSettings| Voter {
        id: NodeId(*id),
        peer: peer.clone(),
        http: http.clone(),
    };
    let mut voters: Vec<_> = given.iter().map(voter).collect();
    voters.sort_by_key(|voter| voter.id);
    voters
}

/// Returns the addresses to listen on, as `[http, peer]`. Without a setting, a configured voter uses the addresses of
/// its entry `me`, and any other node the default ports on all interfaces.
pub(super) fn listeners(
    settings: &Settings,
    me: Option<&Voter>,
    is_voter: bool,
    problems: &mut Vec<String>,
) -> [Option<SocketAddr>; 2] {
    let default = |port: u16| (!is_voter).then_some(SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
    let http = settings.http.listen.or_else(|| default(HTTP_PORT));
    let http = listener("http.listen", http, me.map(|me| &*me.http), problems);
    let peer = settings.peer.listen.or_else(|| default(PEER_PORT));
    let peer = listener("peer.listen", peer, me.map(|me| &*me.peer), problems);
    if let (Some(http), Some(peer)) = (http, peer)
        && http == peer
    {
        problems.push(format!("http.listen and peer.listen are both {http}: give each its own address"));
    }
    [http, peer]
}

/// Returns the address to listen on: the one `given` in `setting`, or else `own`, the address of this voter. Adds a
/// problem if `own` is needed but is not an IP address with a port.
fn listener(
    setting: &str,
    given: Option<SocketAddr>,
    own: Option<&str>,
    problems: &mut Vec<String>,
) -> Option<SocketAddr> {
    if given.is_some() {
        return given;
    }
    let parsed = own?.parse();
    if parsed.is_err() {
        problems.push(format!(
            "{setting} is missing, and the address of this voter is not an IP address: \
             set {setting} to IP:PORT"
        ));
    }
    parsed.ok()
}

/// Checks `peer.members` and `peer.secret`.
pub(super) fn peer(given: &PeerSettings, problems: &mut Vec<String>) {
    for address in given.members.iter().filter(|address| !is_host_and_port(address)) {
        problems.push(format!("peer.members: \"{address}\" is not host:port"));
    }
    if given.secret.as_ref().is_some_and(|secret| secret.clone().reveal().len() < SECRET_BYTES_MIN) {
        problems
            .push(format!("peer.secret is too short: it must have at least {SECRET_BYTES_MIN} characters"));
    }
}

/// The host at which other machines reach this node. `None` for a node that joins: it takes the address from
/// which it reaches the cluster.
pub(super) fn own_host(
    given: &PeerSettings,
    start: Option<&Start>,
    me: Option<&Voter>,
    peer_listen: Option<SocketAddr>,
    last: Option<&str>,
) -> Result<Option<String>, HostError> {
    if let Some(address) = &given.address {
        return match host_remedy(address) {
            None => Ok(Some(address.clone())),
            Some(remedy) => {
                Err(HostError::Unreachable { address: address.clone(), remedy: remedy.to_owned() })
            }
        };
    }
    if let Some(me) = me {
        return Ok(host_of(&me.peer));
    }
    let listens_at = peer_listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    match (listens_at, start) {
        (Some(ip), _) => Ok(Some(ip.to_string())),
        (None, Some(Start::Node(_) | Start::Found | Start::Restore(_))) => advertised::choose(last).map(Some),
        // A worker whose servers are on its own machine keeps its loopback address.
        (None, Some(Start::Worker(_))) => match last.filter(|last| is_loopback(last)) {
            Some(last) => Ok(Some(last.to_owned())),
            None => advertised::choose(last).map(Some),
        },
        (None, Some(Start::Join(_)) | None) => Ok(None),
    }
}

/// The host names of the cluster. A call to one node may have the name of another. `unlisted` is the host of
/// this node, if it is not among the voters. Adds a problem for each name in `given` that is not a host name.
pub(super) fn http_names(
    given: &[String],
    voters: &[Voter],
    unlisted: Option<String>,
    problems: &mut Vec<String>,
) -> HostNames {
    for name in given {
        // `is_host_and_port` needs a port, and any will do. Unlike `host_remedy`, it accepts `0.0.0.0`, which a caller
        // on this machine can send as the host.
        let is_valid_host = is_host_and_port(&format!("{name}:80"));
        if !is_valid_host && let Some(remedy) = host_remedy(name) {
            problems.push(format!("http.names: \"{name}\" is not a host name: {remedy}"));
        }
    }
    let of_voters = voters.iter().filter_map(|voter| host_of(&voter.http));
    of_voters.chain(unlisted).chain(given.iter().cloned()).collect()
}

/// Checks the peers that this node dials at another address than theirs.
pub(super) fn dial(
    given: &BTreeMap<String, String>,
    node: Option<NodeId>,
    voters: &[Voter],
    peer_listen: Option<SocketAddr>,
    problems: &mut Vec<String>,
) {
    let own_address = voters.iter().find(|voter| Some(voter.id) == node).map(|me| me.peer.clone());
    let own_addresses = [own_address, peer_listen.map(|address| address.to_string())];
    let may_be_voter = |peer: NodeId| voters.is_empty() || voters.iter().any(|voter| voter.id == peer);
    for (id, address) in given {
        let is_known = |peer: &NodeId| peer.to_string() == *id && may_be_voter(*peer);
        let Some(peer) = id.parse().ok().map(NodeId).filter(is_known) else {
            problems.push(format!("peer.dial: \"{id}\" is not the id of a voter"));
            continue;
        };
        if Some(peer) == node {
            problems.push(format!("peer.dial: {id} is this node itself"));
        } else if own_addresses.contains(&Some(address.clone())) {
            problems.push(format!("peer.dial: {id} = \"{address}\" points at this node itself"));
        } else if !is_host_and_port(address) {
            problems.push(format!("peer.dial: {id} = \"{address}\" is not host:port"));
        }
    }

    // This node would also reach itself at another voter's address, unless `peer.dial` replaces that.
    for voter in voters {
        let listens_here = peer_listen.is_some_and(|listen| listen.to_string() == voter.peer);
        if Some(voter.id) != node && listens_here && !given.contains_key(&voter.id.to_string()) {
            problems.push(format!("voter {}: peer = {} is where this node listens", voter.id, voter.peer));
        }
    }
}

fn is_loopback(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Returns advice on how to correct `host`, or `None` if it is a valid host name or the IP address of one machine.
fn host_remedy(host: &str) -> Option<&'static str> {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    match ip.or_else(|_| host.parse::<SocketAddr>().map(|address| address.ip())) {
        Ok(ip) if ip.is_unspecified() => Some("it stands for all addresses, so name one of them"),
        _ if host.parse::<IpAddr>().is_ok() || is_host_and_port(&format!("{host}:80")) => None,
        _ if is_host_and_port(host) => Some("leave out the port"),
        _ if host.contains("://") => Some("give only the host of this URL"),
        _ if host.contains('/') => Some("leave out the slash and what follows it"),
        _ => Some("give one IP address, or one name of letters, digits, dots and hyphens"),
    }
}

/// Whether `address` is `host:port`, with a name, an IPv4 address or a bracketed IPv6 address as host.
fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(v6) => v6.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6()),
        None => {
            !host.is_empty()
                && host.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
        }
    };
    is_host && port.parse::<u16>().is_ok_and(|port| port != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_host_gets_the_remedy_that_fits() {
        for good in ["127.0.0.1", "::1", "[::1]", "db-1.example"] {
            assert_eq!(host_remedy(good), None, "{good}");
        }
        for (hosts, remedy) in [
            (&["0.0.0.0", "::", "[::]", "0.0.0.0:8741"][..], "all addresses"),
            (&["db:80", "[::1]:80"], "the port"),
            (&["https://db", "http://db:80/"], "this URL"),
            (&["10.0.0.1/24"], "the slash"),
            (&["", "a b", "a,b", "*.example"], "one name"),
        ] {
            for host in hosts {
                assert!(host_remedy(host).unwrap().contains(remedy), "{host}");
            }
        }
    }

    #[test]
    fn addresses_are_host_and_port() {
        for good in ["127.0.0.1:8741", "db-1.example:1", "localhost:65535", "[::1]:80"] {
            assert!(is_host_and_port(good), "{good}");
        }
        for bad in [
            "",
            "localhost",
            ":80",
            "host:0",
            "host:65536",
            "host:x",
            "::1:80",
            "[nope]:80",
            "a b:80",
            "http://x:80",
        ] {
            assert!(!is_host_and_port(bad), "{bad}");
        }
    }
}
