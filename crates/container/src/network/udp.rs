//! Relays the datagrams of a published port. Each client gets a socket with its address in the container.

use std::{
    io::{self, IoSlice, IoSliceMut},
    net::{self, SocketAddr},
    os::fd::AsRawFd,
    sync::Arc,
};

use nix::{
    cmsg_space, libc,
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
    },
};
use tokio::{io::Interest, net::UdpSocket, sync::Notify, task::coop, time::sleep};

use super::{
    inside::NetworkNamespace,
    sessions::{DATAGRAM_BYTES, IDLE_WAIT, SESSIONS_MAX, Sessions},
};

const FIRST_EPHEMERAL: u16 = 32_768;

struct Client {
    socket: UdpSocket,
    has_sent: Notify,
}

/// Serves the port in the background.
pub(super) fn serve(outside: net::UdpSocket, inside: NetworkNamespace, port: u16) -> io::Result<()> {
    setsockopt(&outside, sockopt::Ipv4PacketInfo, &true)?;
    if outside.local_addr()?.is_ipv6() {
        setsockopt(&outside, sockopt::Ipv6RecvPacketInfo, &true)?;
    }
    outside.set_nonblocking(true)?;
    tokio::spawn(pass_requests(Arc::new(UdpSocket::from_std(outside)?), inside, port));
    Ok(())
}

/// Forwards each datagram from `outside` to the container's `port`, through a socket for its sender. A task for each
/// sender passes the replies back.
async fn pass_requests(outside: Arc<UdpSocket>, inside: NetworkNamespace, port: u16) {
    let mut clients = Sessions::new(SESSIONS_MAX);
    let mut buffer = vec![0; DATAGRAM_BYTES];
    loop {
        coop::consume_budget().await;
        let received = outside.async_io(Interest::READABLE, || receive(&outside, &mut buffer)).await;
        let Ok((length, from, destination)) = received else { continue };
        let open = || Ok(Client { socket: connect(&inside, from, port)?, has_sent: Notify::new() });
        let replies = |client| pass_replies(client, Arc::clone(&outside), from, destination);
        if let Ok(client) = clients.get_or_open(from, open, replies) {
            // Any network may lose a datagram.
            let _ = client.socket.send(&buffer[..length]).await;
            client.has_sent.notify_one();
        }
    }
}

/// Opens a socket to the container's `port`, with the client's address as its source. It keeps the client's port too,
/// unless the container may need that port itself.
fn connect(inside: &NetworkNamespace, client: SocketAddr, port: u16) -> io::Result<UdpSocket> {
    let any_port = |_| inside.udp_socket_of((client.ip(), 0).into());
    let can_keep_port = client.port() >= FIRST_EPHEMERAL && client.port() != port;
    let seen_port = if can_keep_port { client.port() } else { 0 };
    let seen = SocketAddr::new(client.ip(), seen_port);
    let socket = net::UdpSocket::from(inside.udp_socket_of(seen).or_else(any_port)?);
    socket.connect((inside.address, port))?;
    UdpSocket::from_std(socket)
}

/// Receives a datagram. Returns its length, its sender, and the control message with the local address that it was sent
/// to.
fn receive(
    socket: &UdpSocket,
    buffer: &mut [u8],
) -> io::Result<(usize, SocketAddr, Option<ControlMessageOwned>)> {
    let mut control = cmsg_space!(libc::in6_pktinfo, libc::in_pktinfo);
    let mut parts = [IoSliceMut::new(buffer)];
    let message =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
    let from = message.address.and_then(|from| match from.as_sockaddr_in() {
        Some(v4) => Some(SocketAddr::from(*v4)),
        None => from.as_sockaddr_in6().map(|v6| SocketAddr::from(*v6)),
    });
    // An IPv4 call to an IPv6 socket has both kinds. Only that of IPv4 is right for a broadcast.
    let destination =
        message.cmsgs()?.max_by_key(|info| matches!(info, ControlMessageOwned::Ipv4PacketInfo(_)));
    Ok((message.bytes, from.ok_or(io::ErrorKind::InvalidData)?, destination))
}

/// Sends the container's replies to a client, until the session has been idle for [`IDLE_WAIT`]. Their source is the
/// `destination` of the client's datagram, because a client accepts replies only from there.
async fn pass_replies(
    client: Arc<Client>,
    outside: Arc<UdpSocket>,
    client_address: SocketAddr,
    mut destination: Option<ControlMessageOwned>,
) {
    if let Some(ControlMessageOwned::Ipv4PacketInfo(info)) = &mut destination {
        // The routes choose the device.
        info.ipi_ifindex = 0;
    }
    loop {
        tokio::select! {
            _ = client.socket.readable() => {}
            // A datagram from the client restarts the idle timer.
            () = client.has_sent.notified() => continue,
            () = sleep(IDLE_WAIT) => return,
        }
        let source = match &destination {
            Some(ControlMessageOwned::Ipv4PacketInfo(info)) => Some(ControlMessage::Ipv4PacketInfo(info)),
            Some(ControlMessageOwned::Ipv6PacketInfo(info)) => Some(ControlMessage::Ipv6PacketInfo(info)),
            _ => None,
        };
        let mut reply = Vec::with_capacity(DATAGRAM_BYTES);
        let client_address = SockaddrStorage::from(client_address);
        if client.socket.try_recv_buf(&mut reply).is_ok() {
            let _ = sendmsg(
                outside.as_raw_fd(),
                &[IoSlice::new(&reply)],
                source.as_slice(),
                MsgFlags::empty(),
                Some(&client_address),
            );
        }
    }
}
