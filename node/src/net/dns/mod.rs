//! The DNS server of a node. It answers from the lists of healthy endpoints, so it needs no leader. A
//! worker fetches the list of a name when a program asks for it.
//!
//! * `zone` has the records of the zone `capstan`. `answer` makes messages of them.
//! * This module has the sockets.

mod answer;
#[cfg(test)]
mod tests;
mod zone;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use capstan_api::Tables;
use capstan_container::dns_query;
use capstan_model::processes::lrp::endpoints::EndpointTable;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    task::JoinHandle,
    time::{Instant, sleep, timeout, timeout_at},
};
use tracing::warn;

pub use self::answer::{Transport, answer};
use crate::net::worker::connection::WorkerLink;

/// The address if `endpoints.dns` is not set.
const DEFAULT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 8653);
/// The most attempts to find a port that is free for UDP and TCP.
const PORTS_TRIED_MAX: usize = 50;

/// Tasks that answer over UDP. A long answer in one does not delay the others.
const UDP_TASKS: usize = 4;
/// The same on a worker, where a task may wait for a server.
const UDP_TASKS_OF_WORKER: usize = 32;
/// Much longer than any question.
const UDP_QUERY_MAX: usize = 4096;
// They are among the `OTHERS` of `server::descriptors`.
/// The most TCP connections to the DNS server of a node; a further one replaces an old one.
pub const CONNECTIONS_MAX: usize = 32;
/// No connection is replaced before this age, so that each in a burst gets its response.
const GRACE: Duration = Duration::from_millis(250);
/// A connection ends after this time without a complete query, or if its client does not read the answer.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The pause after a failed call to the system. Usually the process has no free file descriptor then.
const PAUSE: Duration = Duration::from_millis(100);

/// The source of the endpoint lists that the DNS server reads.
#[derive(Clone)]
pub enum Lists {
    /// A server has all of them.
    Own(Tables),
    Fetched(WorkerLink),
}

impl Lists {
    /// A table with the list that `query` asks for. `None` if this node has not caught up with the cluster
    /// yet, follows it no longer, or cannot fetch the list.
    async fn table_for(&self, query: &[u8]) -> Option<Arc<EndpointTable>> {
        match self {
            Self::Own(tables) => {
                // This fails once the sender is gone, and the table gets no more updates.
                tables.has_changed().ok()?;
                tables.borrow().clone()
            }
            Self::Fetched(link) => match zone::list_for(&dns_query::read(query).ok()?.question) {
                Some(name) => link.endpoints(&name).await,
                // The query needs no list, so an empty table answers it.
                None => Some(Arc::default()),
            },
        }
    }

    async fn answer(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        answer(self.table_for(query).await.as_deref(), query, transport)
    }
}

/// The bound sockets of a DNS server.
pub struct DnsServer {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

impl DnsServer {
    /// Binds the default address. If another program has it, the node runs without this server, because
    /// several nodes can run on one machine.
    pub fn bind_default() -> Option<Self> {
        let not_serving = |error: &io::Error| {
            warn!(address = %DEFAULT, "not serving DNS: {error}; endpoints.dns sets another address");
        };
        Self::bind(DEFAULT).inspect_err(not_serving).ok()
    }

    /// Binds the same port for UDP and TCP. With port 0, the system chooses a port that is free for UDP but may be in
    /// use for TCP, so this tries several times.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let retries = if address.port() == 0 { PORTS_TRIED_MAX - 1 } else { 0 };
        for _ in 0..retries {
            if let Ok(server) = Self::bind_once(address) {
                return Ok(server);
            }
        }
        Self::bind_once(address)
    }

    fn bind_once(address: SocketAddr) -> io::Result<Self> {
        let udp = std::net::UdpSocket::bind(address)?;
        // Both have the same port, also if the system chooses it.
        let tcp = std::net::TcpListener::bind(udp.local_addr()?)?;
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        Ok(Self { udp, tcp })
    }

    /// Returns the address at which programs on this machine reach the DNS server, and the name of the zone that it
    /// serves.
    pub fn local(&self) -> io::Result<(SocketAddr, String)> {
        let mut address = self.udp.local_addr()?;
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() { DEFAULT.ip() } else { Ipv6Addr::LOCALHOST.into() });
        }
        Ok((address, zone::ZONE.to_owned()))
    }

    /// Starts to answer from the newest lists. The tasks end with the runtime that calls this.
    pub fn serve(self, lists: Lists) -> io::Result<()> {
        let udp = Arc::new(UdpSocket::from_std(self.udp)?);
        let tasks = if matches!(lists, Lists::Own(_)) { UDP_TASKS } else { UDP_TASKS_OF_WORKER };
        for _ in 0..tasks {
            tokio::spawn(serve_udp(Arc::clone(&udp), lists.clone()));
        }
        tokio::spawn(serve_tcp(TcpListener::from_std(self.tcp)?, lists));
        Ok(())
    }
}

async fn serve_udp(socket: Arc<UdpSocket>, lists: Lists) {
    let mut query = [0; UDP_QUERY_MAX];
    loop {
        let (length, client) = match socket.recv_from(&mut query).await {
            Ok(received) => received,
            Err(error) => {
                warn!("cannot receive DNS queries: {error}");
                sleep(PAUSE).await;
                continue;
            }
        };
        if let Some(response) = lists.answer(&query[..length], Transport::Udp).await {
            // The client may be gone. It asks again if it still needs the answer.
            let _ = socket.send_to(&response, client).await;
        }
    }
}

/// An open TCP connection.
struct Connection {
    client: IpAddr,
    since: Instant,
    task: JoinHandle<()>,
}

async fn serve_tcp(listener: TcpListener, lists: Lists) {
    let mut open = Vec::new();
    loop {
        match listener.accept().await {
            Ok((mut stream, client)) => {
                make_room(&mut open).await;
                let lists = lists.clone();
                let task = tokio::spawn(async move {
                    while let Ok(Ok(())) = timeout(SILENCE_MAX, answer_next(&mut stream, &lists)).await {}
                });
                open.push(Connection { client: client.ip(), since: Instant::now(), task });
            }
            Err(error) => {
                warn!("cannot accept a connection for DNS: {error}");
                sleep(PAUSE).await;
            }
        }
    }
}

/// At the limit, closes the oldest connection of the client that has the most (RFC 7766, 6.2.3).
async fn make_room(open: &mut Vec<Connection>) {
    open.retain(|connection| !connection.task.is_finished());
    if open.len() < CONNECTIONS_MAX {
        return;
    }
    let connections_of_client =
        |index: &usize| open.iter().filter(|other| other.client == open[*index].client).count();
    // Of equal elements, `max_by_key` returns the last.
    let oldest = (0..open.len()).rev().max_by_key(connections_of_client).unwrap_or_default();
    let Connection { since, mut task, .. } = open.remove(oldest);
    // A young connection gets the rest of its grace period to finish.
    if timeout_at(since + GRACE, &mut task).await.is_err() {
        task.abort();
    }
}

/// Answers the next query of a connection. Each message has its length before it.
async fn answer_next(stream: &mut TcpStream, lists: &Lists) -> io::Result<()> {
    let mut query = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut query).await?;
    let response = lists.answer(&query, Transport::Tcp).await.ok_or(io::ErrorKind::InvalidData)?;
    let length = u16::try_from(response.len()).map_err(io::Error::other)?;
    stream.write_all(&[length.to_be_bytes().as_slice(), &response].concat()).await
}
