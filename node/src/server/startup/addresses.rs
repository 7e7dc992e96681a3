//! Resolves the names under which this node advertises itself, before it stores any of them.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, ToSocketAddrs},
};

use nix::net::if_::if_nametoindex;

use super::joining::ISSUER_TIMEOUT;
use crate::{
    config::{Config, Start, advertised},
    net::resolver::{LOOKUP_PATIENCE, Resolver},
    server::error::ServerError,
};

/// The address that `/etc/hosts` has for the machine's own name on Debian and Ubuntu.
const DEBIAN_HOSTNAME_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// Replaces the name in `cell_address` by an IP address, lets a node with an IPv6 address listen on it, and adds a
/// warning to `config.doubts` for each address that other machines cannot use. While DNS is down, a name has the
/// addresses of the last start.
///
/// A lookup that hangs leaves its thread behind. That does not disturb the start of the guardian, which only
/// spawns a process.
///
/// # Errors
/// The cell has no address, or a new node would advertise the name of a network interface.
pub(crate) fn resolve(config: &mut Config, resolver: &Resolver) -> Result<(), ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(ServerError::system("start a runtime"))?;
    let look_up = |host: &str| runtime.block_on(resolver.resolve_host(host, LOOKUP_PATIENCE));
    resolve_with(config, look_up, || advertised::choose(None).ok()?.parse().ok())
}

/// Resolves the host names in `config` with `look_up`: switches the listeners to IPv6 if needed, checks the
/// advertised host, and replaces `cell_address` by an IP address. Adds warnings to `config.doubts`. `only_address`
/// returns the address of this machine, unless it has several.
fn resolve_with(
    config: &mut Config,
    look_up: impl Fn(&str) -> io::Result<Vec<IpAddr>>,
    only_address: impl Fn() -> Option<IpAddr>,
) -> Result<(), ServerError> {
    let ip_of = |config: &Config, host: &str| {
        let preferred_ip = look_up(host).and_then(|ips| {
            ips.into_iter().min_by_key(IpAddr::is_loopback).ok_or_else(|| io::ErrorKind::NotFound.into())
        });
        preferred_ip.map_err(|source| {
            let origin = origin(config, host);
            let is_interface_name = if_nametoindex(host).is_ok();
            if is_interface_name {
                ServerError::Interface { origin }
            } else if reaches_cluster(&config.start) {
                ServerError::UnknownName { origin, source }
            } else {
                ServerError::Unresolved { origin, source }
            }
        })
    };

    let is_ipv6 = match (&config.host, &config.start) {
        (Some(host), _) => {
            look_up(host).is_ok_and(|all: Vec<IpAddr>| are_ipv6(all.iter().map(IpAddr::is_ipv6)))
        }
        (None, Start::Join(token)) => {
            are_ipv6(token.addresses.iter().map(|address| address.starts_with('[')))
        }
        (None, _) => false,
    };
    if is_ipv6 {
        listen_on_ipv6(config);
    }

    let listen_ip = config.peer_listen.ip();
    let cell_host = if config.settings.cell.enabled { config.cell_address.clone() } else { None };
    if let Some(host) = config.host.clone() {
        if host.parse() == Ok(DEBIAN_HOSTNAME_IP) && !listen_ip.is_loopback() {
            let origin = origin(config, &host);
            config
                .doubts
                .push(format!("{origin} is a loopback address: use one that other machines can reach"));
        }
        if cell_host.as_ref() != Some(&host) {
            let is_new_node = !matches!(config.start, Start::Node(_) | Start::Worker(_));
            match ip_of(config, &host) {
                Ok(_) => {}
                Err(error @ ServerError::Interface { .. }) if is_new_node => return Err(error),
                // Only the other machines need to know this name.
                Err(error) => config.doubts.push(error.to_string()),
            }
        }
    }

    let Some(host) = cell_host else { return Ok(()) };
    let mut ip = ip_of(config, &host)?;
    let means_loopback = host.parse::<IpAddr>().is_ok() || host.rsplit('.').next() == Some("localhost");
    if ip.is_loopback() && !means_loopback && !listen_ip.is_loopback() {
        // Other machines find another address under this name. An explicit `cell.address` may be meant to
        // keep instances private, so it is never replaced.
        let reachable = if listen_ip.is_unspecified() { only_address() } else { Some(listen_ip) };
        let is_explicit = config.settings.cell.address.is_some();
        match reachable {
            Some(reachable) if !reachable.is_loopback() && !is_explicit => ip = reachable,
            _ => config.doubts.push(format!(
                "{} resolves to {ip} on this machine, so other machines cannot reach its instances: set \
                 cell.address to an IP address, or correct /etc/hosts",
                origin(config, &host)
            )),
        }
    }
    config.cell_address = Some(ip.to_string());
    Ok(())
}

/// Whether there are addresses, and all are IPv6.
fn are_ipv6(each: impl Iterator<Item = bool>) -> bool {
    let mut each = each.peekable();
    each.peek().is_some() && each.all(|is_ipv6| is_ipv6)
}

/// Makes the listeners without a configured address use `[::]`, which has both families. The default `0.0.0.0` would
/// miss the announced address.
fn listen_on_ipv6(config: &mut Config) {
    let settings = [config.settings.http.listen, config.settings.peer.listen];
    for (setting, listen) in settings.into_iter().zip([&mut config.http_listen, &mut config.peer_listen]) {
        if setting.is_none() && listen.ip().is_unspecified() {
            listen.set_ip(Ipv6Addr::UNSPECIFIED.into());
        }
    }
}

/// Whether this machine is joining a cluster and can connect to one of its members. If so, the network is up, and a
/// name that does not resolve is a configuration error rather than a temporary failure.
fn reaches_cluster(start: &Start) -> bool {
    let Start::Join(token) = start else { return false };
    let mut addresses = token.addresses.iter().filter_map(|address| address.to_socket_addrs().ok()).flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, ISSUER_TIMEOUT).is_ok())
}

/// Describes, for an error message, the setting from which `host` comes.
fn origin(config: &Config, host: &str) -> String {
    let is_given = |setting: &Option<String>| setting.as_deref() == Some(host);
    if is_given(&config.settings.cell.address) {
        format!("cell.address = \"{host}\"")
    } else if is_given(&config.settings.peer.address) {
        format!("peer.address (--address) = \"{host}\"")
    } else if config.me().is_some() {
        format!("the host \"{host}\" of this [[voter]]")
    } else {
        format!("the --address \"{host}\" of an earlier start")
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::config::{EXIT_CONFIG, ServerArgs};

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        server: ServerArgs,
    }

    /// Resolves the addresses of a new node with these flags, on a machine with this `only` address.
    fn resolved(flags: &str, only: Option<&str>) -> Result<Config, ServerError> {
        let start = if flags.contains("--join") { "" } else { " --found" };
        let line = format!("capstan{start} --data /nowhere {flags}");
        let mut config = Config::load(Cli::parse_from(line.split(' ')).server).unwrap();
        let look_up = |host: &str| {
            let found = match host {
                "box1" => "127.0.1.1",
                "both" => "127.0.1.1 10.0.0.7",
                "localhost" => "127.0.0.1",
                other => other,
            };
            found.split(' ').map(|ip| ip.parse().map_err(io::Error::other)).collect()
        };
        resolve_with(&mut config, look_up, || only?.parse().ok()).map(|()| config)
    }

    #[test]
    fn instances_get_an_address_that_others_can_reach_or_the_node_warns() {
        let one = Some("10.0.0.1");
        for (flags, only, address, doubt) in [
            ("--address box1", one, "10.0.0.1", ""),
            ("--address box1 --peer-listen 10.0.0.2:1", None, "10.0.0.2", ""),
            ("--address both", one, "10.0.0.7", ""),
            ("--address box1", None, "127.0.1.1", "(--address) = \"box1\" resolves to 127.0.1.1"),
            ("--address both --cell-address box1", one, "127.0.1.1", "cell.address = \"box1\" resolves to"),
            ("--address 127.0.1.1", one, "127.0.1.1", "is a loopback address"),
            ("--address typo --cell-address 10.0.0.3", one, "10.0.0.3", "cannot resolve peer.address"),
            // Clusters on one machine.
            ("--address localhost", one, "127.0.0.1", ""),
            ("--address 127.0.0.1", one, "127.0.0.1", ""),
            ("--address box1 --peer-listen 127.0.1.1:1", one, "127.0.1.1", ""),
        ] {
            let config = resolved(flags, only).unwrap();
            assert_eq!(config.cell_address.as_deref(), Some(address), "{flags}");
            let doubts = config.doubts.concat();
            assert!(doubts.contains(doubt) && doubts.is_empty() == doubt.is_empty(), "{flags}: {doubts}");
        }
    }

    #[test]
    fn a_node_listens_on_the_family_of_its_address_unless_it_is_told_otherwise() {
        for (flags, listen) in [
            ("--address fd00::1", "[::]:8641 [::]:8741"),
            ("--address fd00::1 --http-listen 0.0.0.0:1", "0.0.0.0:1 [::]:8741"),
            ("--address 10.0.0.1", "0.0.0.0:8641 0.0.0.0:8741"),
        ] {
            let config = resolved(flags, None).unwrap();
            assert_eq!(format!("{} {}", config.http_listen, config.peer_listen), listen);
        }
    }

    #[test]
    fn an_interface_is_a_mistake_and_an_unknown_name_may_arrive_later() {
        for (flags, exit_code, text) in [
            ("--address lo", EXIT_CONFIG, "(--address) = \"lo\" is a network interface"),
            ("--address lo --cell-enabled false", EXIT_CONFIG, "is a network interface"),
            ("--address both --cell-address lo", EXIT_CONFIG, "cell.address = \"lo\" is a network interface"),
            ("--address typo", 1, "cannot resolve peer.address (--address) = \"typo\""),
        ] {
            let error = resolved(flags, None).unwrap_err();
            assert!(error.exit_code() == exit_code && error.to_string().contains(text), "{flags}: {error}");
        }
    }

    #[test]
    fn an_unknown_name_is_a_mistake_if_the_cluster_is_reachable() {
        let cluster = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = cluster.local_addr().unwrap().port();
        for (host, exit_code) in [("127.0.0.1", EXIT_CONFIG), ("127.0.0.2", 1)] {
            let flags = format!("--address typo --join cap1-{}@{host}:{port}", "01".repeat(24));
            assert_eq!(resolved(&flags, None).unwrap_err().exit_code(), exit_code, "{host}");
        }
    }
}
