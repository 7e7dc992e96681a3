//! The options of every socket between two nodes.

use std::io;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::SockRef;
use tokio::net::TcpStream;

/// The time after which the kernel closes a connection whose other end is unresponsive. The defaults of TCP are
/// many minutes, for which a peer without power would delay calls.
const DEAD_PEER_TIMEOUT_SECS: u32 = 3;
/// The most bytes that wait in the kernel to be sent. The heartbeats of a worker cannot overtake them on a slow link.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// Makes a connection send small frames at once, and notice a peer that has vanished.
///
/// # Errors
/// The kernel refuses an option.
pub(super) fn prepare(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &DEAD_PEER_TIMEOUT_SECS)?;
    // One probe a second, so the number of probes is a time in seconds too.
    setsockopt(socket, sockopt::TcpKeepInterval, &1)?;
    setsockopt(socket, sockopt::TcpKeepCount, &DEAD_PEER_TIMEOUT_SECS)?;
    let timeout_ms = DEAD_PEER_TIMEOUT_SECS * 1_000;
    setsockopt(socket, sockopt::TcpUserTimeout, &timeout_ms)?;
    Ok(())
}
