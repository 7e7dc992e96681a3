//! A thread in the network namespace of the container. It runs programs there, and creates sockets for the
//! other threads, which stay in that of the machine.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket},
    os::fd::OwnedFd,
    sync::mpsc,
    thread,
};

use nix::{
    sched::{CloneFlags, setns},
    sys::socket::{setsockopt, sockopt},
};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::net::{TcpSocket, TcpStream};

use super::{AddressRange, BACKLOG, RESOLVER, packet::Flow};
use crate::{failure::Context, relay, request::Launch};

/// Marks the connections of the relay. They have the addresses of remote callers, so only the mark routes
/// their replies back to the relay.
pub(super) const MARK: u32 = 1;
/// The device for the packets to other members, which the launcher reads.
pub(super) const TUN: &str = "peers";

/// Does work in a new thread, whose network namespace it may change.
pub(super) fn in_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, work)?.join().expect("it does not panic")
    })
}

/// The sockets of the launcher in the container. Rules redirect to them, so they occupy no well-known port.
pub(super) struct Sockets {
    pub(super) dns_udp: UdpSocket,
    pub(super) dns_tcp: TcpListener,
    /// Gets the connections to members that have only a tunnel port.
    pub(super) calls: TcpListener,
}

/// A handle of the thread that runs programs and creates sockets in a container's network namespace.
#[derive(Clone)]
pub(super) struct NetworkNamespace {
    tasks: mpsc::Sender<Box<dyn FnOnce() + Send>>,
    pub(super) address: Ipv4Addr,
    pub(super) range: AddressRange,
}

impl NetworkNamespace {
    /// Starts the thread that runs tasks, and moves it into the network namespace at this path.
    pub(super) fn join(namespace: &str, launch: &Launch) -> io::Result<Self> {
        let namespace = File::open(namespace)?;
        let (tasks, task_receiver) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
        let inside = Self { tasks, address: launch.address(), range: launch.range };
        thread::Builder::new().spawn(move || {
            for task in task_receiver {
                task();
            }
        })?;
        inside.run(|| setns(namespace, CloneFlags::CLONE_NEWNET).cannot("join the container's network"))?;
        Ok(inside)
    }

    /// A namespace in which all work fails.
    #[cfg(test)]
    pub(super) fn closed() -> Self {
        Self { tasks: mpsc::channel().0, address: Ipv4Addr::LOCALHOST, range: AddressRange::default() }
    }

    /// Runs `work` on the thread that is in this network namespace, and blocks until it is done.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = mpsc::sync_channel(1);
        // If the thread has gone, `done` is dropped with the task.
        let _ = self.tasks.send(Box::new(move || drop(done.send(work()))));
        result.recv().map_err(io::Error::other)?
    }

    pub(super) fn listen(&self) -> io::Result<Sockets> {
        self.run(|| {
            let any = (RESOLVER, 0);
            let calls = TcpListener::bind(any)?;
            rustix::net::listen(&calls, BACKLOG)?;
            Ok(Sockets { dns_udp: UdpSocket::bind(any)?, dns_tcp: TcpListener::bind(any)?, calls })
        })
    }

    /// Creates a socket in the container's namespace with [`MARK`], which routes its replies back to the relay.
    fn marked_socket(&self, kind: SocketType) -> io::Result<OwnedFd> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = self.run(move || Ok(socket_with(AddressFamily::INET, kind, flags, None)?))?;
        setsockopt(&socket, sockopt::Mark, &MARK)?;
        Ok(socket)
    }

    fn seen_address(&self, caller: IpAddr) -> Ipv4Addr {
        relay::seen_address(caller, self.address, self.range.gateway())
    }

    /// Creates a UDP socket in the container's namespace whose datagrams appear to come from `caller`.
    pub(super) fn udp_socket_of(&self, caller: SocketAddr) -> io::Result<OwnedFd> {
        let socket = self.marked_socket(SocketType::DGRAM)?;
        relay::impersonate(&socket, self.seen_address(caller.ip()), caller.port())?;
        Ok(socket)
    }

    /// Connects to a port of the container, from the address of a caller.
    pub(super) async fn connect(&self, caller: IpAddr, port: u16) -> io::Result<TcpStream> {
        let new_socket = || Ok(TcpSocket::from_std_stream(self.marked_socket(SocketType::STREAM)?.into()));
        relay::connect_from(self.seen_address(caller), SocketAddrV4::new(self.address, port), new_socket)
            .await
    }

    /// Whether a closed connection has not delivered all its data.
    pub(super) fn is_sending(&self) -> bool {
        // FIN_WAIT1, LAST_ACK and CLOSING.
        !self.connections(&["04", "09", "0B"]).is_empty()
    }

    /// The connections that wait for data: ESTABLISHED and FIN_WAIT2.
    pub(super) fn open_connections(&self) -> Vec<Flow> {
        self.connections(&["01", "05"])
    }

    /// Lists the container's TCP connections in these `states`, which are hex codes as in proc_net(5). It reads `tcp6`
    /// too, because a server on `[::]` has its IPv4 connections there.
    fn connections(&self, states: &[&str]) -> Vec<Flow> {
        let read = |name| fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default();
        let tables = self.run(move || Ok(["tcp", "tcp6"].map(read).concat())).unwrap_or_default();
        let endpoint = |text: &str| {
            let (address, port) = text.split_once(':')?;
            // The last 32 bits are the IPv4 address in both tables.
            let address = u128::from_str_radix(address, 16).ok()? as u32;
            Some((Ipv4Addr::from(address.to_ne_bytes()), u16::from_str_radix(port, 16).ok()?))
        };
        let flow = |line: &str| {
            let mut columns = line.split_whitespace().skip(1);
            let (_, local_port) = endpoint(columns.next()?)?;
            let (remote, remote_port) = endpoint(columns.next()?)?;
            let state = columns.next()?;
            states.contains(&state).then_some(Flow { remote, ports: [local_port, remote_port], is_tcp: true })
        };
        tables.lines().filter_map(flow).collect()
    }
}
