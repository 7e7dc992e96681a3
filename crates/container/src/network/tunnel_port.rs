//! The host port at which the members of its networks reach a container.
//!
//! The caller's launcher connects to a tunnel port, and sends the 16 bytes of its token and a port in two bytes,
//! big-endian. The tunnel port connects to that port and sends [`CONNECTED`], or it resets the connection. Launchers
//! of different releases call each other, so this protocol never changes.
//!
//! Members with addresses ask only for a [tunnel](super::tunnel). Those that started before cluster version 5 have none.

use std::time::Duration;

use rustix::net::sockopt::ip_original_dst;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::router::Router;
use crate::request::TunnelPort;

const CONNECTED: u8 = 1;
/// The longest wait for the other side. A caller then tries the next tunnel port.
pub(super) const GREETING_WAIT: Duration = Duration::from_secs(3);
/// How long a caller waits for a server that is starting. Its `connect` has already succeeded.
const CALL_WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The port that a caller asks for, if it has the token.
pub(super) async fn read_port(caller: &mut TcpStream, token: [u8; 16]) -> Option<u16> {
    let greeting = async { Some((caller.read_u128().await.ok()?, caller.read_u16().await.ok()?)) };
    let (shown, port) = timeout(GREETING_WAIT, greeting).await.ok()??;
    // One comparison of integers, whose duration reveals no prefix.
    (shown == u128::from_be_bytes(token)).then_some(port)
}

pub(super) async fn confirm(caller: &mut TcpStream) -> Option<()> {
    caller.write_u8(CONNECTED).await.ok()
}

/// Connects to the name and the port that a redirected connection was meant for.
pub(super) async fn call(redirected: &TcpStream, router: &Router) -> Option<TcpStream> {
    let target = ip_original_dst(redirected).ok()?;
    let calling = async {
        loop {
            for tunnel_port in router.names(|names| names.listeners_at(*target.ip()))? {
                if let Some(server) = knock(tunnel_port, target.port()).await {
                    return Some(server);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    timeout(CALL_WAIT, calling).await.ok()?
}

pub(super) async fn knock(tunnel_port: TunnelPort, port: u16) -> Option<TcpStream> {
    let knocking = async {
        let mut stream = TcpStream::connect((tunnel_port.address, tunnel_port.port)).await.ok()?;
        stream.write_all(&[&tunnel_port.token[..], &port.to_be_bytes()].concat()).await.ok()?;
        (stream.read_u8().await.ok()? == CONNECTED).then_some(stream)
    };
    timeout(GREETING_WAIT, knocking).await.ok()?
}
