//! The network of a container.
//!
//! | traffic | passes through |
//! |---|---|
//! | outgoing TCP and UDP, incoming UDP | [`slirp`] |
//! | incoming TCP | the [`relay`], which keeps the caller's address |
//! | DNS | [`dns`] |
//! | TCP to other members of its network | [`names`] and [`door`] |
//!
//! All rules and routes are in the container's namespace. The machine gets none.

mod dns;
mod door;
mod inside;
mod names;
mod slirp;

use std::{
    fs, future, io,
    net::{self, IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    thread,
};

use nix::unistd::Pid;
use tokio::{
    net::{TcpListener, UdpSocket},
    runtime,
    sync::Semaphore,
};

pub(crate) use self::inside::SYSCTLS;
use self::{dns::Resolver, inside::Inside, names::Names, slirp::Slirp};
use crate::{
    failure::Context,
    relay::{self, accept_all},
    request::Launch,
};

/// The address of every container in its own network namespace.
pub const ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 100);
/// slirp4netns derives [`ADDRESS`] and [`GATEWAY`] from it.
const SUBNET: &str = "172.17.0.0/16";
const GATEWAY: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 2);
/// The DNS server, as in Docker. Configuration files of proxies name it.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const RESOLV_CONF: &str = "/etc/resolv.conf";
const BACKLOG: i32 = 4096;

/// The destination of a TCP port of the cell.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    Port(u16),
    /// Any port, for callers with this ticket.
    Door([u8; 16]),
}

pub(crate) fn tcp_ports(launch: &Launch) -> impl Iterator<Item = (SocketAddr, Target)> {
    let door = launch.network.as_ref().and_then(|network| network.door).map(|door| {
        // Another machine may translate the address that callers use.
        let address: IpAddr = match door.address {
            address if address.is_loopback() => address,
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        (SocketAddr::new(address, door.port), Target::Door(door.ticket))
    });
    launch
        .ports
        .iter()
        .filter(|port| !port.udp)
        .map(|port| (port.listen, Target::Port(port.inside)))
        .chain(door)
}

/// Listens on the [`tcp_ports`], in their order.
pub(crate) fn listen(launch: &Launch) -> io::Result<Vec<net::TcpListener>> {
    let listen = |(address, _)| {
        let listener = net::TcpListener::bind(address).cannot(format_args!("listen on {address}"))?;
        rustix::net::listen(&listener, BACKLOG)?;
        Ok(listener)
    };
    tcp_ports(launch).map(listen).collect()
}

/// The paths and the contents of the container's files for name resolution.
pub(crate) fn files(launch: &Launch) -> [(&'static str, String); 3] {
    let (name, machine) = (launch.hostname(), fs::read_to_string(RESOLV_CONF).unwrap_or_default());
    let search = machine.lines().rfind(|line| line.starts_with("search")).unwrap_or_default();
    [
        ("/etc/hostname", format!("{name}\n")),
        ("/etc/hosts", format!("127.0.0.1 localhost\n::1 ip6-localhost ip6-loopback\n{ADDRESS} {name}\n")),
        // With `ndots:0`, the names of the network come before the search domains.
        (RESOLV_CONF, format!("nameserver {RESOLVER}\noptions ndots:0\n{search}\n")),
    ]
}

/// Connects a created container, and serves it in the background. Returns the process id of slirp4netns.
///
/// Published ports, the door and calls to other members may each have that many `connections`. With one bound
/// for all, incoming calls could block the outgoing calls that they wait for.
pub(crate) fn start(
    launch: &Launch,
    container: Pid,
    listeners: Vec<(net::TcpListener, Target)>,
    connections: usize,
) -> io::Result<Pid> {
    let namespace = format!("/proc/{container}/ns/net");
    let slirp = Slirp::spawn(&namespace)?;
    let (inside, sockets) = Inside::join(&namespace, launch.link_local)?;
    let slirp = slirp.publish(&launch.ports)?;

    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let _context = handle.enter();
    let permits = || Arc::new(Semaphore::new(connections));
    let published = permits();
    for (listener, target) in listeners {
        let permits = if let Target::Door(_) = target { permits() } else { Arc::clone(&published) };
        let inside = inside.clone();
        runtime.spawn(accept_all(asynchronous(listener)?, permits, move |mut stream, caller| {
            let inside = inside.clone();
            async move {
                let server = match target {
                    Target::Port(port) => inside.connect(caller, port).await.ok(),
                    Target::Door(ticket) => {
                        door::admit(&mut stream, ticket, |port| inside.connect(caller, port)).await
                    }
                };
                relay::pass(stream, server).await;
            }
        }));
    }
    let names = Arc::new(Names::new(launch.network.clone()));
    let resolver = Resolver { names: Arc::clone(&names), cluster: launch.cluster_dns.clone() };
    sockets.dns_udp.set_nonblocking(true)?;
    resolver.serve(UdpSocket::from_std(sockets.dns_udp)?, asynchronous(sockets.dns_tcp)?);
    runtime.spawn(accept_all(asynchronous(sockets.calls)?, permits(), move |stream, _| {
        let names = Arc::clone(&names);
        async move {
            let server = door::call(&stream, &names).await;
            relay::pass(stream, server).await;
        }
    }));
    thread::Builder::new().spawn(move || runtime.block_on(future::pending::<()>()))?;
    Ok(slirp)
}

fn asynchronous(listener: net::TcpListener) -> io::Result<TcpListener> {
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}
