//! Carries the IP packets between two containers over one TCP connection, so cells need no further open ports, and
//! one of them may be behind NAT.
//!
//! The caller asks a [`tunnel_port`] for port 0. It then sends its id and its address, and both sides send packets, each after
//! its length in two bytes, big-endian. Launchers of different releases call each other, so this never changes.

use std::{convert::Infallible, io, net::Ipv4Addr, sync::Arc};

use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader, BufWriter},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::timeout,
};

use super::{routes::PeerId, tunnel_port};
use crate::{relay, request::TunnelPort};

pub(super) const PORT: u16 = 0;
/// Further packets are dropped, as by any router.
const QUEUE_BYTES: usize = 8 << 20;
/// A tunnel ends if its data is unacknowledged for this long. The connections in it continue in the next one.
const SILENCE_MS: u32 = 3_000;

type QueuedPacket = (Vec<u8>, OwnedSemaphorePermit);

/// The sending end of a tunnel.
pub(super) struct Tunnel {
    queue: mpsc::UnboundedSender<QueuedPacket>,
    room: Arc<Semaphore>,
}

pub(super) async fn open(tunnel_port: TunnelPort, (id, address): (PeerId, Ipv4Addr)) -> Option<TcpStream> {
    let mut stream = tunnel_port::knock(tunnel_port, PORT).await?;
    stream.write_all(&[&id.0[..], &address.octets()].concat()).await.ok()?;
    Some(stream)
}

/// Only for a side that can open the next tunnel.
pub(super) fn give_up_after_silence(stream: &TcpStream) {
    // Without it, TCP gives up later.
    let _ = set_tcp_user_timeout(stream, SILENCE_MS);
}

/// Returns the id and the address of the caller.
pub(super) async fn accept(stream: &mut TcpStream) -> Option<(PeerId, Ipv4Addr)> {
    tunnel_port::confirm(stream).await?;
    let mut id = PeerId(Default::default());
    let greeting = async {
        stream.read_exact(&mut id.0).await?;
        stream.read_u32().await
    };
    let address = timeout(tunnel_port::GREETING_WAIT, greeting).await.ok()?.ok()?;
    Some((id, Ipv4Addr::from_bits(address))).filter(|(_, address)| address.is_private())
}

impl Tunnel {
    /// The future carries the packets, and ends with the connection.
    pub(super) fn new(stream: TcpStream, deliver: impl Fn(&[u8])) -> (Self, impl Future<Output = ()>) {
        let (queue, queued) = mpsc::unbounded_channel();
        let carry = async move { drop(carry(stream, queued, deliver).await) };
        (Self { queue, room: Arc::new(Semaphore::new(QUEUE_BYTES)) }, carry)
    }

    pub(super) fn send(&self, packet: &[u8]) {
        if let Ok(length) = u16::try_from(packet.len())
            && let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(length.into())
        {
            // The tunnel may have ended.
            let _ = self.queue.send(([&length.to_be_bytes(), packet].concat(), room));
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.room.available_permits() == QUEUE_BYTES
    }
}

async fn carry(
    mut stream: TcpStream,
    mut queued: mpsc::UnboundedReceiver<QueuedPacket>,
    deliver: impl Fn(&[u8]),
) -> io::Result<Infallible> {
    relay::watch(&stream);
    let (reader, writer) = stream.split();
    let (mut reader, mut writer, mut packet) = (BufReader::new(reader), BufWriter::new(writer), Vec::new());
    let receive = async move {
        loop {
            packet.resize(reader.read_u16().await?.into(), 0);
            reader.read_exact(&mut packet).await?;
            deliver(&packet);
        }
    };
    let send = async {
        while let Some((frame, _room)) = queued.recv().await {
            writer.write_all(&frame).await?;
            if queued.is_empty() {
                writer.flush().await?;
            }
        }
        Err(io::ErrorKind::BrokenPipe.into())
    };
    tokio::select! {
        ended = receive => ended,
        ended = send => ended,
    }
}
