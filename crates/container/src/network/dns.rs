//! The DNS server of a container (RFC 1035). It knows the names of the network, and forwards other queries
//! unchanged: those for the cluster's domain to the node, and the rest to the resolvers of the machine.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use hickory_proto::{
    op::{Message, OpCode, ResponseCode},
    rr::{RData, Record, RecordType},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{RESOLV_CONF, names::Names};
use crate::relay::{ACCEPT_PAUSE, accept_all};

/// For each transport. Further queries wait.
const QUERIES_MAX: usize = 128;
const UDP_BYTES_MAX: usize = 4096;
/// Clients wait for 5 s, which is enough for a second resolver.
const UPSTREAM_WAIT: Duration = Duration::from_secs(2);
const IDLE_WAIT: Duration = Duration::from_secs(10);
const TTL_SECS: u32 = 600;

pub(super) struct Resolver {
    pub(super) names: Arc<Names>,
    /// The node's DNS server and its domain.
    pub(super) cluster: Option<(SocketAddr, String)>,
}

impl Resolver {
    /// Serves both sockets in the background.
    pub(super) fn serve(self, udp: UdpSocket, tcp: TcpListener) {
        let resolver = Arc::new(self);
        tokio::spawn(Arc::clone(&resolver).serve_udp(Arc::new(udp)));
        tokio::spawn(accept_all(tcp, Arc::new(Semaphore::new(QUERIES_MAX)), move |mut client, _| {
            let resolver = Arc::clone(&resolver);
            async move {
                while let Ok(Ok(query)) = timeout(IDLE_WAIT, read_message(&mut client)).await
                    && let Some(response) = resolver.respond(&query, ask_over_tcp).await
                    && write_message(&mut client, &response).await.is_ok()
                {}
            }
        }));
    }

    async fn serve_udp(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let (permits, mut buffer) = (Arc::new(Semaphore::new(QUERIES_MAX)), vec![0; UDP_BYTES_MAX]);
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (resolver, socket, query) =
                (Arc::clone(&self), Arc::clone(&socket), buffer[..length].to_vec());
            tokio::spawn(async move {
                if let Some(response) = resolver.respond(&query, ask_over_udp).await {
                    // The client asks again.
                    let _ = socket.send_to(&response, client).await;
                }
                drop(permit);
            });
        }
    }

    /// `None` if the bytes are no query.
    async fn respond<F: Future<Output = io::Result<Vec<u8>>>>(
        &self,
        bytes: &[u8],
        ask: impl Fn(SocketAddr, Vec<u8>) -> F,
    ) -> Option<Vec<u8>> {
        let query = Message::from_vec(bytes).ok()?;
        let question = query.queries.first()?;
        let name = question.name().to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let mut response = Message::response(query.metadata.id, OpCode::Query);
        response.metadata.recursion_desired = query.metadata.recursion_desired;
        response.metadata.recursion_available = true;
        response.add_query(question.clone());
        if let Some(address) = self.names.address_of(&name) {
            if question.query_type() == RecordType::A {
                response.add_answer(Record::from_rdata(
                    question.name().clone(),
                    TTL_SECS,
                    RData::A(address.into()),
                ));
            }
            return response.to_vec().ok();
        }
        for server in self.servers_for(&name) {
            if let Ok(Ok(response)) = timeout(UPSTREAM_WAIT, ask(server, bytes.to_vec())).await {
                return Some(response);
            }
        }
        response.metadata.response_code = ResponseCode::ServFail;
        response.to_vec().ok()
    }

    fn servers_for(&self, name: &str) -> Vec<SocketAddr> {
        if let Some((node, domain)) = &self.cluster
            && format!(".{name}").ends_with(&format!(".{}", domain.trim_matches('.')))
        {
            return vec![*node];
        }
        let settings = fs::read_to_string(RESOLV_CONF).unwrap_or_default();
        let listed =
            settings.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
        let mut servers: Vec<IpAddr> = listed.filter_map(|address| address.parse().ok()).collect();
        if servers.is_empty() {
            // The default of resolv.conf(5).
            servers.push(Ipv4Addr::LOCALHOST.into());
        }
        servers.into_iter().map(|address| SocketAddr::new(address, 53)).collect()
    }
}

async fn ask_over_udp(server: SocketAddr, query: Vec<u8>) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut response = Vec::with_capacity(UDP_BYTES_MAX);
    socket.recv_buf(&mut response).await.map(|_| response)
}

async fn ask_over_tcp(server: SocketAddr, query: Vec<u8>) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    write_message(&mut stream, &query).await?;
    read_message(&mut stream).await
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await.map(|_| message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}
