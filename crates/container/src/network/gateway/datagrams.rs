//! Relays outgoing UDP and pings, as a NAT router would (RFC 4787).
//!
//! Each port of the container gets one socket of the machine, for all its servers. Only those may reply. ICMP errors
//! return too, so a closed port fails at once, and traceroute works.

use std::{
    collections::HashSet,
    io::{self, IoSliceMut},
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    os::fd::AsRawFd,
    sync::{Arc, Mutex, MutexGuard, Once, PoisonError},
};

use etherparse::PacketBuilder;
use nix::{
    cmsg_space, libc,
    sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn, recvmsg, setsockopt, sockopt},
};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::{io::Interest, net::UdpSocket, sync::Notify, task::coop, time::sleep};

use super::{
    Link,
    icmp::{IcmpError, TTL},
};
use crate::{
    failure::report,
    network::sessions::{DATAGRAM_BYTES, IDLE_WAIT, SESSIONS_MAX, Sessions},
};

/// With this many servers, a port forgets them. Each may reply again after the next datagram to it.
const SERVERS_MAX: usize = 4_096;
/// The header of a ping: type, code, checksum, id and sequence number.
const ECHO_BYTES: usize = 8;

/// A socket of the container.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Sender {
    /// With its port.
    Udp(u16),
    /// With the id of its pings.
    Ping(u16),
}

/// A UDP datagram or a ping on its way out.
pub(super) struct Datagram<'a> {
    pub(super) sender: Sender,
    pub(super) to: SocketAddrV4,
    pub(super) ttl: u8,
    /// The payload of UDP, or a whole ICMP message.
    pub(super) bytes: &'a [u8],
}

/// The outgoing datagrams of one container.
pub(super) struct DatagramRelay {
    link: Arc<Link>,
    sessions: Sessions<Sender, Session>,
}

/// The machine's socket for one [`Sender`].
struct Session {
    sender: Sender,
    socket: UdpSocket,
    send_state: Mutex<SendState>,
    has_sent: Notify,
}

#[derive(Default)]
struct SendState {
    servers: HashSet<Ipv4Addr>,
    /// That of the socket; 0 before the first datagram.
    ttl: u8,
}

impl DatagramRelay {
    pub(super) fn new(link: Arc<Link>, sockets_max: usize) -> Self {
        Self { link, sessions: Sessions::new(sockets_max.min(SESSIONS_MAX)) }
    }

    pub(super) fn send(&mut self, datagram: &Datagram<'_>) -> io::Result<()> {
        let open = || Session::open(datagram.sender);
        let relay_replies = |session: Arc<Session>| session.relay_replies(Arc::clone(&self.link));
        self.sessions.get_or_open(datagram.sender, open, relay_replies)?.send(datagram)
    }
}

impl Session {
    fn open(sender: Sender) -> io::Result<Self> {
        let open = |protocol| Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), Some(protocol));
        let socket = match sender {
            Sender::Udp(_) => open(Protocol::UDP)?,
            Sender::Ping(_) => open(Protocol::ICMPV4).inspect_err(explain_forbidden_ping)?,
        };
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
        let socket = UdpSocket::from_std(socket.into())?;
        Ok(Self { sender, socket, send_state: Mutex::default(), has_sent: Notify::new() })
    }

    /// Sends a datagram with its own TTL, allows its server to reply, and restarts the idle timer of the session.
    fn send(&self, datagram: &Datagram<'_>) -> io::Result<()> {
        let mut send_state = self.send_state();
        if send_state.servers.len() >= SERVERS_MAX {
            send_state.servers.clear();
        }
        send_state.servers.insert(*datagram.to.ip());
        if send_state.ttl != datagram.ttl {
            self.socket.set_ttl(datagram.ttl.into())?;
            send_state.ttl = datagram.ttl;
        }
        self.has_sent.notify_one();
        let send = || SockRef::from(&self.socket).send_to(datagram.bytes, &datagram.to.into());
        // The first call may only report the error of an earlier datagram.
        send().or_else(|_| send()).map(drop)
    }

    /// Passes ICMP errors, and the replies of known servers, to the container until the session has been idle too long.
    async fn relay_replies(self: Arc<Self>, link: Arc<Link>) {
        loop {
            coop::consume_budget().await;
            tokio::select! {
                _ = self.socket.ready(Interest::READABLE | Interest::ERROR) => {}
                () = self.has_sent.notified() => continue,
                () = sleep(IDLE_WAIT) => return,
            }
            // This fails with `WouldBlock` if no error is queued.
            let _ = self.socket.try_io(Interest::ERROR, || self.relay_icmp_error(&link));
            let mut reply = Vec::with_capacity(DATAGRAM_BYTES);
            if let Ok((_, SocketAddr::V4(server))) = self.socket.try_recv_buf_from(&mut reply)
                && self.send_state().servers.contains(server.ip())
                && let Some(packet) = self.reply_packet(server, link.container, &reply)
            {
                link.device.write(&packet);
            }
        }
    }

    /// Passes on the next ICMP error; see `IP_RECVERR` in ip(7).
    fn relay_icmp_error(&self, link: &Link) -> io::Result<()> {
        let mut sent = [0; ECHO_BYTES];
        let mut parts = [IoSliceMut::new(&mut sent)];
        let mut control = cmsg_space!(libc::sock_extended_err, libc::sockaddr_in);
        let flags = MsgFlags::MSG_ERRQUEUE;
        let message = recvmsg::<SockaddrIn>(self.socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
        let server = message.address.map(SocketAddrV4::from);
        let Some(ControlMessageOwned::Ipv4RecvErr(error, Some(router))) = message.cmsgs()?.next() else {
            return Ok(());
        };
        if error.ee_origin == libc::SO_EE_ORIGIN_ICMP
            && let Some(cause) = self.request_packet(link.container, server, sent)
        {
            let error = IcmpError { kind: error.ee_type, code: error.ee_code, detail: error.ee_info };
            link.send_error(error, SockaddrIn::from(router).ip(), &cause);
        }
        Ok(())
    }

    /// Rebuilds the headers of a packet that the container has sent, for an ICMP error to quote. The last argument is
    /// the start of its [`Datagram::bytes`].
    fn request_packet(
        &self,
        container: Ipv4Addr,
        server: Option<SocketAddrV4>,
        [.., seq_high, seq_low]: [u8; ECHO_BYTES],
    ) -> Option<Vec<u8>> {
        let ip = PacketBuilder::ipv4(container.octets(), server?.ip().octets(), TTL);
        let mut packet = Vec::new();
        let written = match self.sender {
            Sender::Udp(port) => ip.udp(port, server?.port()).write(&mut packet, &[]),
            Sender::Ping(id) => {
                ip.icmpv4_echo_request(id, u16::from_be_bytes([seq_high, seq_low])).write(&mut packet, &[])
            }
        };
        written.ok().and(Some(packet))
    }

    /// Wraps the reply of a server in an IP packet for the container's socket.
    fn reply_packet(&self, server: SocketAddrV4, container: Ipv4Addr, reply: &[u8]) -> Option<Vec<u8>> {
        let ip = PacketBuilder::ipv4(server.ip().octets(), container.octets(), TTL);
        let mut packet = Vec::new();
        let written = match self.sender {
            Sender::Udp(port) => ip.udp(server.port(), port).write(&mut packet, reply),
            // The kernel has given the ping another id.
            Sender::Ping(id) => {
                let (&[.., seq_high, seq_low], payload) = reply.split_first_chunk::<ECHO_BYTES>()?;
                ip.icmpv4_echo_reply(id, u16::from_be_bytes([seq_high, seq_low])).write(&mut packet, payload)
            }
        };
        written.ok().and(Some(packet))
    }

    fn send_state(&self) -> MutexGuard<'_, SendState> {
        self.send_state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn explain_forbidden_ping(error: &io::Error) {
    static WARNING: Once = Once::new();
    if error.kind() == io::ErrorKind::PermissionDenied {
        WARNING.call_once(|| {
            report(
                "warning: this machine lets only root ping other hosts\n\
                 next: on the node, run sysctl net.ipv4.ping_group_range='0 2147483647'",
            );
        });
    }
}
