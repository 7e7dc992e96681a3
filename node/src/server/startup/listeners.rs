//! Binds the addresses of the node.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

use tracing::warn;

use crate::{
    config::Config,
    net::dns::DnsServer,
    server::{error::ServerError, http::ApiListeners},
};

/// The bound addresses of a node whose runtime has not started yet.
pub(super) struct Listeners {
    http: TcpListener,
    /// For callers on this machine, if the API has another address.
    loopback: Option<TcpListener>,
    peer: TcpListener,
    dns: Option<DnsServer>,
}

impl Listeners {
    /// Binds all addresses. The node does this before it changes its data. So if another program has a port, the start
    /// fails and changes nothing.
    pub(crate) fn bind(config: &Config) -> Result<Self, ServerError> {
        let http = config.http_listen;
        let peer = config.peer_listen;
        Ok(Self {
            http: listen(http).map_err(failed("http.listen", http))?,
            loopback: listen_on_loopback(http),
            peer: listen(peer).map_err(failed("peer.listen", peer))?,
            dns: bind_dns(config)?,
        })
    }

    /// Moves the listeners to the runtime that calls this. Returns those for callers, and the one for peers.
    pub(super) fn on_runtime(self) -> io::Result<(ApiListeners, tokio::net::TcpListener)> {
        let Self { http, loopback, peer, dns } = self;
        let main = tokio::net::TcpListener::from_std(http)?;
        let loopback = loopback.map(tokio::net::TcpListener::from_std).transpose()?;
        Ok((ApiListeners { main, loopback, dns }, tokio::net::TcpListener::from_std(peer)?))
    }
}

/// Binds the DNS server, the only listener that a worker has too. Only an address in `endpoints.dns` can cause an
/// error: without one, the result is `None` if no default address can be bound.
pub(crate) fn bind_dns(config: &Config) -> Result<Option<DnsServer>, ServerError> {
    let server = match config.settings.endpoints.dns {
        Some(address) => Some(DnsServer::bind(address).map_err(failed("endpoints.dns", address))?),
        // Containers need a server, at any address.
        None if config.settings.cell.images => {
            DnsServer::bind_default().or_else(|| DnsServer::bind((Ipv4Addr::LOCALHOST, 0).into()).ok())
        }
        None => DnsServer::bind_default(),
    };
    Ok(server)
}

fn failed(setting: &'static str, address: SocketAddr) -> impl Fn(io::Error) -> ServerError {
    move |source| match source.kind() {
        io::ErrorKind::AddrNotAvailable => ServerError::NoAddress { setting, address },
        _ => ServerError::Listen { setting, address, source },
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Listens on 127.0.0.1 too if the API has another address, so that programs on this machine can always call
/// it without encryption. If another program has the port, the node runs without this listener.
fn listen_on_loopback(main: SocketAddr) -> Option<TcpListener> {
    if main.ip().is_unspecified() || main.ip().is_loopback() {
        return None;
    }
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, main.port()));
    listen(address).inspect_err(|error| warn!(%address, %error, "not listening on loopback too")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_of_one_network_needs_loopback_too() {
        for address in ["0.0.0.0:1", "[::]:1", "127.0.0.1:1", "[::1]:1"] {
            assert!(listen_on_loopback(address.parse().unwrap()).is_none(), "{address}");
        }
        let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = free.local_addr().unwrap().port();
        let main = SocketAddr::from(([192, 0, 2, 1], port));
        assert!(listen_on_loopback(main).is_none(), "another program has the port");
        drop(free);
        assert_eq!(listen_on_loopback(main).unwrap().local_addr().unwrap().port(), port);
    }
}
