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

use super::{
    BACKLOG, Network, inside::NetworkNamespace, policy::Policy, proxy_port::ProxyServer,
    tunnel_port::TunnelServer, udp,
};
use crate::{
    failure::{Context, with_remedy},
    relay::{RelayedPort, accept_all},
    request::{Launch, ProxyPort, TunnelPort},
};

/// Where a host port forwards to: a TCP or UDP port of the container, or one that the caller names.
#[derive(Clone, Copy)]
enum PortTarget<'a> {
    Tcp(u16),
    Udp(u16),
    Tunnel(TunnelPort),
    Proxies(&'a ProxyPort),
}

/// Each host port of a container, with its target.
fn host_ports(launch: &Launch) -> impl Iterator<Item = (SocketAddr, PortTarget<'_>)> {
    let tunnel_port = launch.network.as_ref().and_then(|network| network.tunnel_port).map(|tunnel_port| {
        // Listen on all interfaces: behind NAT, the address that callers use is not an address of this machine.
        let address: IpAddr = match tunnel_port.address {
            address if address.is_loopback() => address,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        (SocketAddr::new(address, tunnel_port.port), PortTarget::Tunnel(tunnel_port))
    });
    let published = launch.ports.iter().map(|port| {
        let target = if port.udp { PortTarget::Udp(port.inside) } else { PortTarget::Tcp(port.inside) };
        (port.listen, target)
    });
    let proxy_port = launch.proxy_port.as_ref().map(|port| (port.listen, PortTarget::Proxies(port)));
    published.chain(tunnel_port).chain(proxy_port)
}

/// The kind of socket with which a container's host port is bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Tcp,
    /// With `SO_REUSEPORT`, because the nodes of `capstan dev` share a machine.
    SharedTcp,
    Udp,
}

/// Returns the sockets of the container: those of `launch.sockets` if it has any, or else one for each host port, in
/// the order of [`host_ports`].
pub(crate) fn listen(launch: &Launch) -> io::Result<Vec<OwnedFd>> {
    let listen = |(address, target)| {
        if let PortTarget::Udp(_) = target {
            return bind(address, Transport::Udp);
        }
        let socket = bind(address, Transport::Tcp)?;
        rustix::net::listen(&socket, BACKLOG).cannot(format_args!("listen on {address}"))?;
        Ok(socket)
    };
    match &launch.sockets {
        Some(sockets) => sockets.listen(),
        None => host_ports(launch).map(listen).collect(),
    }
}

/// Binds a socket. `[::]` accepts IPv4 too, and falls back to `0.0.0.0` if the machine has no IPv6.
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

/// Serves the sockets of [`listen`] in the background. Published ports, the tunnel port and the port for proxies may
/// each have that many `connections`.
pub(super) fn serve(
    launch: &Launch,
    sockets: Vec<OwnedFd>,
    Network { inside, router, policy, .. }: &Network,
    connections: usize,
) -> io::Result<()> {
    let new_permits = || Arc::new(Semaphore::new(connections));
    let published_permits = new_permits();
    for (socket, (address, target)) in sockets.into_iter().zip(host_ports(launch)) {
        let inside = inside.clone();
        match target {
            PortTarget::Udp(port) => udp::serve(socket.into(), inside, port)?,
            PortTarget::Tcp(port) => {
                let is_closable = launch
                    .proxy_port
                    .as_ref()
                    .is_some_and(|proxy_port| proxy_port.closable.contains(&address.port()));
                let policy = is_closable.then(|| Arc::clone(policy));
                let server_addresses = vec![SocketAddrV4::new(inside.address, port)];
                let relayed = inside.run(move || RelayedPort::new(socket.into(), server_addresses))?;
                let connect = move |caller, _| connect(inside.clone(), policy.clone(), caller, port);
                tokio::spawn(relayed.serve(Arc::clone(&published_permits), connect));
            }
            PortTarget::Tunnel(own) => {
                let router = router.clone().expect("a container with a tunnel port is in a network");
                let server = Arc::new(TunnelServer { own, inside, router, policy: Arc::clone(policy) });
                let serve_connection =
                    move |stream, caller| Arc::clone(&server).serve_connection(stream, caller);
                tokio::spawn(accept_all(
                    into_tokio_listener(socket.into())?,
                    new_permits(),
                    serve_connection,
                ));
            }
            PortTarget::Proxies(port) => {
                let server = ProxyServer::new(launch, port, inside)?;
                let serve_connection =
                    move |stream, caller| Arc::clone(&server).serve_connection(stream, caller);
                tokio::spawn(accept_all(
                    into_tokio_listener(socket.into())?,
                    new_permits(),
                    serve_connection,
                ));
            }
        }
    }
    Ok(())
}

/// Connects `caller` to a port of the container. A port that `policy` closes accepts only callers on loopback, which
/// are the health checks of the node: no container can call from there.
async fn connect(
    inside: NetworkNamespace,
    policy: Option<Arc<Policy>>,
    caller: IpAddr,
    port: u16,
) -> io::Result<TcpStream> {
    if !caller.to_canonical().is_loopback() && policy.is_some_and(|policy| policy.is_port_closed(port)) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    inside.connect(caller, port).await
}

pub(super) fn into_tokio_listener(listener: net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}
