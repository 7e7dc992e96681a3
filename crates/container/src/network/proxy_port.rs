//! The host port at which the proxies of the ingress reach a container, with TLS (ADR 58).
//!
//! The first label of the server name is the port of the container, as in `8080.instance.capstan`, or `first`.

use std::{
    io,
    net::{IpAddr, SocketAddrV4},
    sync::Arc,
    time::Duration,
};

use rustls::{ServerConfig, server::Acceptor};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};

use super::{inside::NetworkNamespace, tls};
use crate::{
    failure::Context,
    relay::{self, Listeners},
    request::{Launch, ProxyPort},
};

const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

/// Serves the callers of a [`ProxyPort`].
pub(super) struct ProxyServer {
    config: Arc<ServerConfig>,
    /// Those of the container that callers may name.
    ports: Vec<u16>,
    listeners: Listeners,
    inside: NetworkNamespace,
}

impl ProxyServer {
    pub(super) fn new(launch: &Launch, port: &ProxyPort, inside: NetworkNamespace) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            config: tls::config_for_proxies(port).cannot("use the certificate for the ingress")?,
            ports: launch.ports.iter().filter(|port| !port.udp).map(|port| port.inside).collect(),
            listeners: inside.run(|| Ok(Listeners::here()))?,
            inside,
        }))
    }

    pub(super) async fn serve_connection(self: Arc<Self>, stream: TcpStream, caller: IpAddr) {
        relay::set_nodelay_and_keepalive(&stream);
        let handshake = timeout(HANDSHAKE_WAIT, Box::pin(self.accept_tls(stream)));
        let Ok(Some((proxy, port))) = handshake.await else { return };
        relay::pass_or_reset(proxy, self.inside.connect(caller, port).await.ok()).await;
    }

    /// Does the TLS handshake with a proxy. Returns the stream, and the container's port that the server name selects.
    async fn accept_tls(&self, stream: TcpStream) -> Option<(TlsStream<TcpStream>, u16)> {
        let handshake_start = LazyConfigAcceptor::new(Acceptor::default(), stream).await.ok()?;
        let port = self.port_named(handshake_start.client_hello().server_name()?)?;
        // If nothing listens, the handshake fails. A proxy tries another instance only until it has sent the request.
        if self.listeners.has_any(&[SocketAddrV4::new(self.inside.address, port)]) == Some(false) {
            return None;
        }
        Some((handshake_start.into_stream(Arc::clone(&self.config)).await.ok()?, port))
    }

    /// Returns the container port that the first label of a TLS server name selects: a port number, or `first`.
    fn port_named(&self, server_name: &str) -> Option<u16> {
        match server_name.split('.').next()? {
            "first" => self.ports.first().copied(),
            number => number.parse().ok().filter(|port| self.ports.contains(port)),
        }
    }
}
