//! Connections between the members of a network.
//!
//! The caller's launcher connects to a door, and sends the 16 bytes of its ticket and a port in two bytes,
//! big-endian. The door connects to that port and sends [`CONNECTED`], or it resets the connection. Launchers
//! of different releases call each other, so this protocol never changes.

use std::{io, time::Duration};

use rustix::net::sockopt::ip_original_dst;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{sleep, timeout},
};

use super::names::Names;
use crate::request::Door;

const CONNECTED: u8 = 1;
/// The longest wait for the other side. A caller then tries the next door.
const GREETING_WAIT: Duration = Duration::from_secs(3);
/// How long a caller waits for a server that is starting. Its `connect` has already succeeded.
const CALL_WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns the connection to the server, if the caller has the ticket.
pub(super) async fn admit<F: Future<Output = io::Result<TcpStream>>>(
    caller: &mut TcpStream,
    ticket: [u8; 16],
    connect: impl FnOnce(u16) -> F,
) -> Option<TcpStream> {
    let greeting = async { Ok::<_, io::Error>((caller.read_u128().await?, caller.read_u16().await?)) };
    let (shown, port) = timeout(GREETING_WAIT, greeting).await.ok()?.ok()?;
    // One comparison of integers, whose duration reveals no prefix.
    if shown != u128::from_be_bytes(ticket) {
        return None;
    }
    let server = connect(port).await.ok()?;
    caller.write_u8(CONNECTED).await.ok()?;
    Some(server)
}

/// Connects to the name and the port that a redirected connection was meant for.
pub(super) async fn call(redirected: &TcpStream, names: &Names) -> Option<TcpStream> {
    let target = ip_original_dst(redirected).ok()?;
    let calling = async {
        loop {
            for door in names.doors_at(*target.ip())? {
                if let Ok(Some(server)) = timeout(GREETING_WAIT, knock(door, target.port())).await {
                    return Some(server);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    timeout(CALL_WAIT, calling).await.ok()?
}

async fn knock(door: Door, port: u16) -> Option<TcpStream> {
    let mut stream = TcpStream::connect((door.address, door.port)).await.ok()?;
    stream.write_all(&[&door.ticket[..], &port.to_be_bytes()].concat()).await.ok()?;
    (stream.read_u8().await.ok()? == CONNECTED).then_some(stream)
}
