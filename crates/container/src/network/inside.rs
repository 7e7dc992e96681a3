//! A thread in the network namespace of the container. It sets the rules there, and creates sockets for the
//! other threads, which stay in that of the machine.

use std::{
    fs::File,
    io::{self, Write},
    net::{IpAddr, TcpListener, UdpSocket},
    sync::mpsc,
    thread,
};

use nix::{
    sched::{CloneFlags, setns},
    sys::socket::{setsockopt, sockopt},
};
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::oneshot,
};

use super::{ADDRESS, BACKLOG, GATEWAY, RESOLVER, names};
use crate::{failure::Context, relay, tools};

/// Marks the connections of the relay. They have the addresses of remote callers, so only the mark routes
/// their replies back to the relay.
const MARK: u32 = 1;

pub(crate) const SYSCTLS: [(&str, &str); 3] = [
    // Accepted connections and resets get the mark of their caller.
    ("net.ipv4.tcp_fwmark_accept", "1"),
    ("net.ipv4.fwmark_reflect", "1"),
    // As in Docker, each user may listen on port 80.
    ("net.ipv4.ip_unprivileged_port_start", "0"),
];

/// The sockets of the launcher in the container. Rules redirect to them, so they occupy no well-known port.
pub(super) struct Sockets {
    pub(super) dns_udp: UdpSocket,
    pub(super) dns_tcp: TcpListener,
    /// Gets the connections to the names of the network.
    pub(super) calls: TcpListener,
}

#[derive(Clone)]
pub(super) struct Inside(mpsc::Sender<oneshot::Sender<io::Result<TcpSocket>>>);

impl Inside {
    pub(super) fn join(namespace: &str, allows_link_local: bool) -> io::Result<(Self, Sockets)> {
        let namespace = File::open(namespace)?;
        let ((orders, ordered), (done, configured)) = (mpsc::channel(), oneshot::channel());
        let inside = Self(orders);
        thread::Builder::new().spawn(move || {
            let joined = setns(namespace, CloneFlags::CLONE_NEWNET).cannot("join the container's network");
            let _ = done.send(joined.and_then(|()| configure(allows_link_local)));
            for order in ordered {
                // The caller may be gone.
                let _ = order.send(TcpSocket::new_v4());
            }
        })?;
        Ok((inside, configured.blocking_recv().map_err(io::Error::other)??))
    }

    /// Connects to a port of the container, from the address of a caller.
    pub(super) async fn connect(&self, caller: IpAddr, port: u16) -> io::Result<TcpStream> {
        let (order, socket) = oneshot::channel();
        self.0.send(order).map_err(io::Error::other)?;
        let socket = socket.await.map_err(io::Error::other)??;
        setsockopt(&socket, sockopt::Mark, &MARK)?;
        relay::impersonate(&socket, caller, ADDRESS, GATEWAY)?;
        socket.connect((ADDRESS, port).into()).await
    }
}

fn configure(allows_link_local: bool) -> io::Result<Sockets> {
    let any = (RESOLVER, 0);
    let (dns_udp, dns_tcp, calls) = (UdpSocket::bind(any)?, TcpListener::bind(any)?, TcpListener::bind(any)?);
    rustix::net::listen(&calls, BACKLOG)?;
    let (udp, tcp, members) = (dns_udp.local_addr()?, dns_tcp.local_addr()?, calls.local_addr()?);
    // Clouds give out the credentials of the machine there.
    let link_local = if allows_link_local { "" } else { "oifname != lo ip daddr 169.254.0.0/16 reject" };
    let rules = format!(
        "table ip capstan {{
            chain names {{
                type nat hook output priority -100
                ip daddr {RESOLVER} udp dport 53 dnat to {udp}
                ip daddr {RESOLVER} tcp dport 53 dnat to {tcp}
                ip daddr {}/24 meta l4proto tcp dnat to {members}
            }}
            chain limits {{
                type filter hook output priority 0
                {link_local}
            }}
        }}",
        names::SUBNET
    );
    let (routes, mut writer) = io::pipe()?;
    write!(writer, "rule add fwmark {MARK} lookup 100\nroute add local default dev lo table 100\n")?;
    drop(writer);
    let nft = tools::command("nft")?.arg(rules).spawn();
    tools::finish(
        tools::command("ip")?.args(["-batch", "-"]).stdin(routes).spawn(),
        "set the container's routes",
    )?;
    tools::finish(nft, "set the container's rules with nft")?;
    Ok(Sockets { dns_udp, dns_tcp, calls })
}
