//! The host port at which the members of its networks reach a container.
//!
//! The caller's launcher connects to a tunnel port, and begins [TLS](tls) if it knows a secret for it. It sends the
//! 16 bytes of the token and a port in two bytes, big-endian. The tunnel port connects to that port and sends
//! [`CONNECTED`], or it resets the connection. Launchers of different releases call each other, so this never changes.
//!
//! Members with addresses ask only for a [tunnel]. Those that started before cluster version 5 have none.

use std::{net::IpAddr, sync::Arc, time::Duration};

use rustix::net::sockopt::ip_original_dst;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{inside::NetworkNamespace, policy::Policy, router::Router, tls, tunnel};
use crate::{
    relay::{self, Connection},
    request::TunnelPort,
};

const CONNECTED: u8 = 1;
/// The longest wait for the other side. A caller then tries the next tunnel port.
pub(super) const GREETING_WAIT: Duration = Duration::from_secs(3);
/// How long a caller waits for a server that is starting. Its `connect` has already succeeded.
const CALL_WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Serves the callers of a container's own tunnel port.
pub(super) struct TunnelServer {
    pub(super) own: TunnelPort,
    pub(super) inside: NetworkNamespace,
    pub(super) router: Arc<Router>,
    pub(super) policy: Arc<Policy>,
}

impl TunnelServer {
    /// Checks the caller's token, and then serves a tunnel or relays to the port that the caller asks for. Resets the
    /// connection if the token is wrong or the port cannot be reached.
    pub(super) async fn serve_connection(self: Arc<Self>, stream: TcpStream, caller: IpAddr) {
        relay::set_nodelay_and_keepalive(&stream);
        let Ok(Some(mut stream)) = timeout(GREETING_WAIT, Box::pin(self.negotiate_tls(stream))).await else {
            return;
        };
        let requested_port =
            timeout(GREETING_WAIT, read_port(&mut stream, self.own.token)).await.ok().flatten();
        match requested_port {
            Some(tunnel::PORT) => {
                if let Some(peer) = tunnel::accept(&mut *stream).await {
                    return Arc::clone(&self.router).serve_tunnel(stream, peer).await;
                }
            }
            Some(port) => {
                if let Ok(mut server) = self.inside.connect(caller, port).await
                    && confirm(&mut *stream).await.is_some()
                {
                    return relay::pass(&mut *stream, &mut server).await;
                }
            }
            None => {}
        }
        relay::reset(stream.tcp());
    }

    /// Accepts TLS if the port has a secret and the caller begins a handshake. A caller without TLS, such as an older
    /// launcher, is accepted unless the policy refuses it.
    async fn negotiate_tls(&self, stream: TcpStream) -> Option<Box<dyn Connection>> {
        let Some(secret) = &self.own.secret else { return Some(Box::new(stream)) };
        let mut first_byte = [0];
        stream.peek(&mut first_byte).await.ok()?;
        if first_byte == [TunnelPort::TLS_HANDSHAKE] {
            return Some(Box::new(tls::accept(stream, secret).await.ok()?));
        }
        if self.policy.refuses_plain_tunnels() {
            relay::reset(&stream);
            return None;
        }
        Some(Box::new(stream))
    }
}

/// The port that a caller asks for, if it has the token.
async fn read_port(caller: &mut (impl AsyncRead + Unpin), token: [u8; 16]) -> Option<u16> {
    let received_token = caller.read_u128().await.ok()?;
    let port = caller.read_u16().await.ok()?;
    // One comparison of integers, whose duration reveals no prefix.
    (received_token == u128::from_be_bytes(token)).then_some(port)
}

pub(super) async fn confirm(caller: &mut dyn Connection) -> Option<()> {
    send(caller, &[CONNECTED]).await
}

pub(super) async fn send(stream: &mut dyn Connection, bytes: &[u8]) -> Option<()> {
    stream.write_all(bytes).await.ok()?;
    stream.flush().await.ok()
}

/// Relays a redirected connection to the name and the port that it was meant for.
pub(super) async fn relay_call(mut redirected: TcpStream, router: Arc<Router>) {
    match Box::pin(call(&redirected, &router)).await {
        Some(mut server) => relay::pass(&mut redirected, &mut *server).await,
        None => relay::reset(&redirected),
    }
}

/// Connects to an instance behind the original destination of `redirected`. Tries them all in turn, for up to
/// [`CALL_WAIT`].
async fn call(redirected: &TcpStream, router: &Router) -> Option<Box<dyn Connection>> {
    let target = ip_original_dst(redirected).ok()?;
    let calling = async {
        loop {
            for tunnel_port in router.names(|names| names.listeners_at(*target.ip()))? {
                if let Some(server) = connect_through(tunnel_port, target.port()).await {
                    return Some(server);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    timeout(CALL_WAIT, calling).await.ok()?
}

/// Connects to a port of another container, with TLS if its tunnel port has a secret.
pub(super) async fn connect_through(tunnel_port: TunnelPort, port: u16) -> Option<Box<dyn Connection>> {
    let Some(secret) = tunnel_port.secret else {
        return Some(Box::new(connect_without_tls(tunnel_port, port).await?));
    };
    let connecting = async {
        let mut stream = tls::connect(connect(tunnel_port).await?, &secret).await.ok()?;
        greet(&mut stream, tunnel_port, port).await.and(Some(stream))
    };
    let stream = timeout(GREETING_WAIT, connecting).await.ok().flatten()?;
    Some(Box::new(stream))
}

/// Connects to a port of another container through a tunnel port that has no secret.
pub(super) async fn connect_without_tls(tunnel_port: TunnelPort, port: u16) -> Option<TcpStream> {
    let connecting = async {
        let mut stream = connect(tunnel_port).await?;
        greet(&mut stream, tunnel_port, port).await.and(Some(stream))
    };
    timeout(GREETING_WAIT, connecting).await.ok()?
}

async fn connect(tunnel_port: TunnelPort) -> Option<TcpStream> {
    let stream = TcpStream::connect((tunnel_port.address, tunnel_port.port)).await.ok()?;
    relay::set_nodelay_and_keepalive(&stream);
    Some(stream)
}

async fn greet(stream: &mut dyn Connection, tunnel_port: TunnelPort, port: u16) -> Option<()> {
    send(stream, &[&tunnel_port.token[..], &port.to_be_bytes()].concat()).await?;
    (stream.read_u8().await.ok()? == CONNECTED).then_some(())
}
