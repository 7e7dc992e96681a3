//! The DNS server of a container (RFC 1035). It knows the names of the network, and forwards other queries
//! unchanged: those for the cluster's domain to the node, and the rest to the resolvers of the manifest or the machine.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use hickory_proto::{
    op::{Message, OpCode, Query, ResponseCode},
    rr::{Name, RData, Record, RecordType, rdata::PTR},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    sync::Semaphore,
    time::{sleep, timeout},
};

use super::{RESOLV_CONF, inside::NetworkNamespace, router::Router};
use crate::{
    dns_query::{self, InvalidQuery},
    relay::{ACCEPT_PAUSE, accept_all},
    request::Launch,
};

/// For each transport. Further queries wait.
const QUERIES_MAX: usize = 128;
const UDP_BYTES_MAX: usize = 4096;
/// Clients wait for 5 s, which is enough for a second resolver.
const UPSTREAM_WAIT: Duration = Duration::from_secs(2);
const IDLE_WAIT: Duration = Duration::from_secs(10);
/// Short, so that proxies soon find new instances.
const TTL_SECS: u32 = 5;
/// So many fit into the 512 bytes that every client takes.
const UDP_ANSWERS_MAX: usize = 24;

/// The DNS resolver of a container.
pub(super) struct Resolver {
    router: Option<Arc<Router>>,
    /// `.NETWORK` for each network. With `like_docker`, a name may end with one.
    suffixes: Vec<String>,
    /// The node's DNS server and its domain.
    cluster: Option<(SocketAddr, String)>,
    /// Replace those of the machine. They are asked from inside, so that the limits of the container apply.
    own_servers: Option<Vec<IpAddr>>,
    inside: NetworkNamespace,
}

impl Resolver {
    pub(super) fn new(launch: &Launch, router: Option<Arc<Router>>, inside: NetworkNamespace) -> Self {
        let extras = &launch.extras;
        let configured_servers =
            extras.dns.iter().copied().filter(|server| *server != super::RESOLVER).collect::<Vec<_>>();
        let replaces_machine_servers = extras.internal || !configured_servers.is_empty();
        let suffixes = match &launch.network {
            Some(membership) if extras.like_docker => {
                membership.files().filter_map(|file| suffix_of(file)).collect()
            }
            _ => Vec::new(),
        };
        Self {
            router,
            suffixes,
            cluster: launch.cluster_dns.clone(),
            own_servers: replaces_machine_servers.then_some(configured_servers),
            inside,
        }
    }

    /// Serves both sockets in the background.
    pub(super) fn serve(self, udp: UdpSocket, tcp: TcpListener) {
        let resolver = Arc::new(self);
        tokio::spawn(Arc::clone(&resolver).serve_udp(Arc::new(udp)));
        tokio::spawn(accept_all(tcp, Arc::new(Semaphore::new(QUERIES_MAX)), move |mut client, _| {
            let resolver = Arc::clone(&resolver);
            async move {
                while let Ok(Ok(query)) = timeout(IDLE_WAIT, read_message(&mut client)).await {
                    let is_tcp = true;
                    let Some(response) = resolver.respond(&query, is_tcp).await else { break };
                    if write_message(&mut client, &response).await.is_err() {
                        break;
                    }
                }
            }
        }));
    }

    async fn serve_udp(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let permits = Arc::new(Semaphore::new(QUERIES_MAX));
        let mut buffer = vec![0; UDP_BYTES_MAX];
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let Ok((length, client)) = socket.recv_from(&mut buffer).await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let resolver = Arc::clone(&self);
            let socket = Arc::clone(&socket);
            let query = buffer[..length].to_vec();
            tokio::spawn(async move {
                let is_tcp = false;
                if let Some(response) = resolver.respond(&query, is_tcp).await {
                    // If the response is lost, the client asks again.
                    let _ = socket.send_to(&response, client).await;
                }
                drop(permit);
            });
        }
    }

    /// Answers a query from the names of the networks, or else forwards it, with SERVFAIL if no server responds.
    /// Returns `None` if the bytes are not a query.
    async fn respond(&self, bytes: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
        let query = match dns_query::read(bytes) {
            Ok(query) => query,
            Err(InvalidQuery::Ignored) => return None,
            // This server rejects updates and signed queries, but an upstream server may accept them.
            Err(InvalidQuery::Refused(refusal)) => {
                return self.forward("", bytes, is_tcp).await.or(Some(refusal));
            }
        };
        let question = &query.question;
        let name = question.name().to_ascii().trim_end_matches('.').to_ascii_lowercase();
        let mut response = Message::response(query.id, OpCode::Query);
        response.metadata.recursion_desired = query.wants_recursion;
        response.metadata.recursion_available = true;
        response.add_query(question.clone());
        if let Some(mut answers) = self.look_up(&name, question) {
            answers.retain(|answer| answer.record_type() == question.query_type());
            if !is_tcp && answers.len() > UDP_ANSWERS_MAX {
                response.metadata.truncation = true;
                answers.truncate(UDP_ANSWERS_MAX);
            }
            for answer in answers {
                response.add_answer(Record::from_rdata(question.name().clone(), TTL_SECS, answer));
            }
            return response.to_vec().ok();
        }
        response.metadata.response_code = ResponseCode::ServFail;
        self.forward(&name, bytes, is_tcp).await.or_else(|| response.to_vec().ok())
    }

    /// Sends a query to each upstream server for `name` in turn, and returns the first response that is not a refusal.
    async fn forward(&self, name: &str, bytes: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
        let (servers, inside) = self.servers_for(name);
        for server in servers {
            let asking = async {
                if is_tcp {
                    ask_over_tcp(server, bytes, inside).await
                } else {
                    ask_over_udp(server, bytes, inside).await
                }
            };
            if let Ok(Ok(response)) = timeout(UPSTREAM_WAIT, asking).await
                && !is_refusal(&response)
            {
                return Some(response);
            }
        }
        None
    }

    /// Returns the A or PTR records of a member of the container's networks, or `None` for any other name.
    fn look_up(&self, name: &str, question: &Query) -> Option<Vec<RData>> {
        self.router.as_ref()?.names(|names| {
            if question.query_type() == RecordType::PTR {
                let IpAddr::V4(address) = question.name().parse_arpa_name().ok()?.addr() else { return None };
                let host = Name::from_ascii(&names.instance_at(address)?.host).ok()?;
                return Some(vec![RData::PTR(PTR(host))]);
            }
            let short_names = self.suffixes.iter().filter_map(|suffix| name.strip_suffix(suffix));
            let addresses = [name]
                .into_iter()
                .chain(short_names)
                .map(|name| names.resolve(name))
                .find(|addresses| !addresses.is_empty())?;
            Some(addresses.into_iter().map(|address| RData::A(address.into())).collect())
        })
    }

    /// Returns the DNS servers to ask for `name`: the node for the cluster's domain, else the container's own servers,
    /// else those of the machine. The container's own servers come with its namespace, from which they must be asked.
    fn servers_for(&self, name: &str) -> (Vec<SocketAddr>, Option<&NetworkNamespace>) {
        let with_ports =
            |servers: &[IpAddr]| servers.iter().map(|address| SocketAddr::new(*address, 53)).collect();
        if let Some((node, domain)) = &self.cluster
            && format!(".{name}").ends_with(&format!(".{}", domain.trim_matches('.')))
        {
            return (vec![*node], None);
        }
        if let Some(servers) = &self.own_servers {
            return (with_ports(servers), Some(&self.inside));
        }
        let settings = fs::read_to_string(RESOLV_CONF).unwrap_or_default();
        let listed =
            settings.lines().filter_map(|line| line.strip_prefix("nameserver")?.split_whitespace().next());
        let mut servers: Vec<IpAddr> = listed.filter_map(|address| address.parse().ok()).collect();
        if servers.is_empty() {
            // The default of resolv.conf(5).
            servers.push(Ipv4Addr::LOCALHOST.into());
        }
        (with_ports(&servers), None)
    }
}

/// `.NETWORK`, from the file of a network.
fn suffix_of(file: &Path) -> Option<String> {
    let network = file.file_name()?.to_str()?;
    Some(format!(".{}", network.to_ascii_lowercase()))
}

/// After these answers, glibc asks the next server.
fn is_refusal(response: &[u8]) -> bool {
    let code = response.get(3).map(|flags| ResponseCode::from_low(flags & 0xf));
    matches!(code, None | Some(ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused))
}

async fn ask_over_udp(
    server: SocketAddr,
    query: &[u8],
    inside: Option<&NetworkNamespace>,
) -> io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let bind = move || std::net::UdpSocket::bind((any, 0));
    let socket = match inside {
        Some(inside) => inside.run(bind)?,
        None => bind()?,
    };
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut response = Vec::with_capacity(UDP_BYTES_MAX);
    socket.recv_buf(&mut response).await.map(|_| response)
}

async fn ask_over_tcp(
    server: SocketAddr,
    query: &[u8],
    inside: Option<&NetworkNamespace>,
) -> io::Result<Vec<u8>> {
    let new = if server.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
    let socket = match inside {
        Some(inside) => inside.run(new)?,
        None => new()?,
    };
    let mut stream = socket.connect(server).await?;
    write_message(&mut stream, query).await?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_query_that_no_server_takes_is_refused_and_a_response_is_ignored() {
        let own_servers = Some(Vec::new());
        let inside = NetworkNamespace::closed();
        let resolver = Resolver { router: None, suffixes: Vec::new(), cluster: None, own_servers, inside };
        let header = |flags: u8| [0, 7, flags, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        let without_question = header(0);
        let update = header(5 << 3);
        let response = header(0x80);
        for (query, code) in [(without_question, ResponseCode::FormErr), (update, ResponseCode::NotImp)] {
            let refusal = resolver.respond(&query, false).await.unwrap();
            assert_eq!(refusal[..4], [0, 7, 0x80 | query[2], code.low()]);
        }
        assert_eq!(resolver.respond(&response, false).await, None);
    }
}
