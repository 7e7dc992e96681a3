//! The ports of the cell that lead into a container.

use std::{
    io,
    net::{self, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4},
    os::fd::OwnedFd,
    sync::Arc,
};

use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};

use super::{BACKLOG, inside::NetworkNamespace, router::Router, tunnel, tunnel_port, udp};
use crate::{
    Sockets,
    failure::{Context, with_remedy},
    relay::{self, RelayedPort, accept_all},
    request::Launch,
};

/// Where a host port forwards to: a TCP or UDP port of the container, or its tunnel endpoint.
#[derive(Debug, Clone, Copy)]
pub(super) enum PortTarget {
    Tcp(u16),
    Udp(u16),
    /// For callers with this token.
    Tunnel([u8; 16]),
}

pub(super) fn all(launch: &Launch) -> impl Iterator<Item = (SocketAddr, PortTarget)> {
    let tunnel_port = launch.network.as_ref().and_then(|network| network.tunnel_port).map(|tunnel_port| {
        // Another machine may translate the address that callers use.
        let address: IpAddr = match tunnel_port.address {
            address if address.is_loopback() => address,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        (SocketAddr::new(address, tunnel_port.port), PortTarget::Tunnel(tunnel_port.token))
    });
    let target = |udp| if udp { PortTarget::Udp } else { PortTarget::Tcp };
    launch.ports.iter().map(move |port| (port.listen, target(port.udp)(port.inside))).chain(tunnel_port)
}

/// The kind of socket with which a container's host port is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    /// With `SO_REUSEPORT`, because the nodes of `capstan dev` share a machine.
    SharedTcp,
    Udp,
}

/// Opens all ports, in their order.
pub(crate) fn listen(launch: &Launch) -> io::Result<Vec<OwnedFd>> {
    let listen = |(address, target)| {
        if let PortTarget::Udp(_) = target {
            return bind(address, Transport::Udp);
        }
        let socket = bind(address, Transport::Tcp)?;
        rustix::net::listen(&socket, BACKLOG).cannot(format_args!("listen on {address}"))?;
        Ok(socket)
    };
    launch.sockets.as_ref().map_or_else(|| all(launch).map(listen).collect(), Sockets::listen)
}

/// `[::]` stands for IPv4 too, and only for that if IPv6 is not available.
pub(crate) fn bind(mut address: SocketAddr, transport: Transport) -> io::Result<OwnedFd> {
    let mut opened = open(address, transport);
    if opened.is_err() && address.ip() == Ipv6Addr::UNSPECIFIED {
        address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        opened = open(address, transport);
    }
    let is_denied = opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    let remedy =
        "give the guardian CAP_NET_BIND_SERVICE, or lower the sysctl net.ipv4.ip_unprivileged_port_start";
    let suffix = if transport == Transport::Udp { "/udp" } else { "" };
    let opened = opened.cannot(format_args!("listen on {address}{suffix}"));
    opened.map_err(|error| if is_denied { with_remedy(error, remedy) } else { error })
}

fn open(address: SocketAddr, transport: Transport) -> io::Result<OwnedFd> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let kind = if transport == Transport::Udp { SocketType::DGRAM } else { SocketType::STREAM };
    let socket = socket_with(family, kind, SocketFlags::CLOEXEC, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    sockopt::set_socket_reuseaddr(&socket, transport != Transport::Udp)?;
    sockopt::set_socket_reuseport(&socket, transport == Transport::SharedTcp)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

/// Serves the sockets of [`listen`] in the background. Published ports and the tunnel port may each have that many
/// `connections`.
pub(super) fn serve(
    launch: &Launch,
    sockets: Vec<OwnedFd>,
    inside: &NetworkNamespace,
    router: Option<&Arc<Router>>,
    connections: usize,
) -> io::Result<()> {
    let permits = || Arc::new(Semaphore::new(connections));
    let published = permits();
    for (socket, (_, target)) in sockets.into_iter().zip(all(launch)) {
        let (inside, router) = (inside.clone(), router.cloned());
        match target {
            PortTarget::Udp(port) => udp::serve(socket.into(), inside, port)?,
            PortTarget::Tcp(port) => {
                let server = vec![SocketAddrV4::new(inside.address, port)];
                let relayed = inside.run(move || RelayedPort::new(socket.into(), server))?;
                tokio::spawn(relayed.serve(Arc::clone(&published), move |caller, server| {
                    let inside = inside.clone();
                    async move { inside.connect(caller, server.port()).await }
                }));
            }
            PortTarget::Tunnel(token) => {
                tokio::spawn(accept_all(asynchronous(socket.into())?, permits(), move |stream, caller| {
                    admit(stream, caller, token, inside.clone(), router.clone())
                }));
            }
        }
    }
    Ok(())
}

async fn admit(
    mut stream: TcpStream,
    caller: IpAddr,
    token: [u8; 16],
    inside: NetworkNamespace,
    router: Option<Arc<Router>>,
) {
    let server = match tunnel_port::read_port(&mut stream, token).await {
        Some(tunnel::PORT) => match router.zip(tunnel::accept(&mut stream).await) {
            Some((router, peer)) => return router.link(stream, peer).await,
            None => None,
        },
        Some(port) => match inside.connect(caller, port).await {
            Ok(server) => tunnel_port::confirm(&mut stream).await.and(Some(server)),
            Err(_) => None,
        },
        None => None,
    };
    relay::pass(stream, server).await;
}

pub(super) fn asynchronous(listener: net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}
