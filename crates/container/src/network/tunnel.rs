//! Carries the IP packets between two containers over one TCP connection, so cells need no further open ports, and
//! one of them may be behind NAT.
//!
//! The caller asks a [`tunnel_port`] for port 0. It then sends its id and its address, and both sides send packets, each after
//! its length in two bytes, big-endian. Launchers of different releases call each other, so this never changes.

use std::{
    convert::Infallible,
    io,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rustix::net::sockopt::set_tcp_user_timeout;
use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, split},
    net::TcpStream,
    sync::Notify,
    time::timeout,
};

use super::{fair_queue::FairQueue, packet::Flow, routes::PeerId, tunnel_port};
use crate::{relay::Connection, request::TunnelPort};

pub(super) const PORT: u16 = 0;
/// The socket takes further packets only while fewer bytes wait in it, so that the [`FairQueue`] decides their order.
/// Small packets are written together, up to this size.
const UNSENT_BYTES: u32 = 16 * 1024;
/// A tunnel ends if its data is unacknowledged for this long. The connections in it continue in the next one.
const SILENCE_MS: u32 = 3_000;

/// The sending end of a tunnel.
#[derive(Default)]
pub(super) struct Tunnel {
    state: Mutex<State>,
    has_packets: Notify,
}

#[derive(Default)]
struct State {
    /// Each packet has its length before it.
    queue: FairQueue,
    is_writing: bool,
    is_closed: bool,
}

/// Opens a tunnel to another container, and sends it the id and the address of this one.
pub(super) async fn open(
    tunnel_port: TunnelPort,
    (id, address): (PeerId, Ipv4Addr),
) -> Option<Box<dyn Connection>> {
    let mut stream = tunnel_port::connect_through(tunnel_port, PORT).await?;
    tunnel_port::send(&mut *stream, &[&id.0[..], &address.octets()].concat()).await?;
    Some(stream)
}

/// Ends the connection if its data is unacknowledged for [`SILENCE_MS`]. Use it only on a side that can open the next
/// tunnel.
pub(super) fn set_silence_timeout(stream: &TcpStream) {
    // Without it, TCP gives up later.
    let _ = set_tcp_user_timeout(stream, SILENCE_MS);
}

/// Returns the id and the address of the caller.
pub(super) async fn accept(stream: &mut dyn Connection) -> Option<(PeerId, Ipv4Addr)> {
    tunnel_port::confirm(stream).await?;
    let mut id = PeerId(Default::default());
    let greeting = async {
        stream.read_exact(&mut id.0).await?;
        stream.read_u32().await
    };
    let address = timeout(tunnel_port::GREETING_WAIT, greeting).await.ok()?.ok()?;
    let address = Ipv4Addr::from_bits(address);
    address.is_private().then_some((id, address))
}

impl Tunnel {
    pub(super) fn send(&self, flow: Flow, packet: &[u8]) {
        let Ok(length) = u16::try_from(packet.len()) else { return };
        self.state().queue.push(flow, [&length.to_be_bytes(), packet].concat());
        self.has_packets.notify_one();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().is_closed
    }

    pub(super) fn is_idle(&self) -> bool {
        let state = self.state();
        state.queue.is_empty() && !state.is_writing
    }

    /// Carries the packets of both directions until the connection ends.
    pub(super) async fn carry(self: Arc<Self>, stream: Box<dyn Connection>, deliver: impl Fn(&[u8])) {
        // Keep the socket's backlog small, so that the fair queue decides the order, and a bulk transfer does not delay
        // other flows.
        let _ = SockRef::from(stream.tcp()).set_tcp_notsent_lowat(UNSENT_BYTES);
        let (reader, writer) = split(stream);
        tokio::select! {
            _ = receive_all(reader, deliver) => {}
            _ = self.send_all(writer) => {}
        }
        self.state().is_closed = true;
    }

    async fn send_all(&self, mut writer: impl AsyncWrite + Unpin) -> io::Result<Infallible> {
        loop {
            while let Some(batch) = self.next_batch() {
                writer.write_all(&batch).await?;
                writer.flush().await?;
            }
            self.has_packets.notified().await;
        }
    }

    /// Takes queued packets for one write, until it has at least [`UNSENT_BYTES`]. The tunnel counts as writing until
    /// this returns `None`.
    fn next_batch(&self) -> Option<Vec<u8>> {
        let mut state = self.state();
        let first = state.queue.pop();
        state.is_writing = first.is_some();
        let mut batch = first?;
        while batch.len() < UNSENT_BYTES as usize
            && let Some(frame) = state.queue.pop()
        {
            batch.extend(frame);
        }
        Some(batch)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn receive_all(reader: impl AsyncRead + Unpin, deliver: impl Fn(&[u8])) -> io::Result<Infallible> {
    let mut reader = BufReader::new(reader);
    let mut buffer = Vec::new();
    loop {
        let length = reader.read_u16().await?.into();
        buffer.resize(buffer.len().max(length), 0);
        reader.read_exact(&mut buffer[..length]).await?;
        deliver(&buffer[..length]);
    }
}
