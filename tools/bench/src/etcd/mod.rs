//! A cluster of three etcd processes with default settings, and clients of its gRPC service and its JSON
//! gateway.

mod grpc;
mod messages;

use std::{
    net::SocketAddr,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::Method;
use serde_json::json;

use self::grpc::Grpc;
use crate::{
    calls::Kind,
    guarded::loopback,
    http_client::HttpClient,
    load::{Caller, Rotating},
    process::Process,
    relay::{LinkArgs, Network},
    scratch::Scratch,
    workload::{self, Workload},
};

const NODES: u16 = 3;
/// The peer port of a node is its client port plus this.
const PEER_PORT_OFFSET: u16 = 100;
/// The port of the relay in front of a peer port is the client port plus this.
const RELAY_PORT_OFFSET: u16 = 200;
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// A running cluster. When dropped, it stops and removes its data.
pub(crate) struct Etcd {
    pub(crate) addresses: Vec<SocketAddr>,
    clients_per_connection: usize,
    /// Rust drops fields in this order, so the nodes stop before their directory is removed.
    _nodes: Vec<Process>,
    _network: Option<Network>,
    _scratch: Scratch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    Grpc,
    /// The gateway for HTTP/1.1.
    Json,
}

impl Etcd {
    /// Starts a cluster on loopback. `port` is the client port of its first node, and `data` the parent of
    /// its directory.
    pub(crate) async fn start(
        port: u16,
        data: &Path,
        clients_per_connection: usize,
        link: LinkArgs,
    ) -> anyhow::Result<Self> {
        let scratch = Scratch::below(data)?;
        let network = link.needs_relays().then(|| start_relays(port, link)).transpose()?;
        // With relays, each node advertises its relay, so that its peers dial that.
        let advertised_port = port + if network.is_some() { RELAY_PORT_OFFSET } else { PEER_PORT_OFFSET };
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let peers: Vec<String> =
            (0..NODES).map(|node| format!("n{node}={}", url(advertised_port + node))).collect();

        let mut nodes = Vec::new();
        for node in 0..NODES {
            let client = url(port + node);
            let peer = url(port + PEER_PORT_OFFSET + node);
            let name = format!("n{node}");
            let mut command = Command::new("etcd");
            command.arg("--data-dir").arg(scratch.path().join(&name));
            command.args(["--name", &name, "--initial-cluster", &peers.join(",")]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &url(advertised_port + node),
            ]);
            nodes.push(Process::start(&mut command, &scratch.path().join(format!("{name}.log")))?);
        }

        // Wait until each node accepts a write.
        let addresses: Vec<SocketAddr> =
            (0..NODES).map(|node| ([127, 0, 0, 1], port + node).into()).collect();
        let begun = Instant::now();
        for address in &addresses {
            let mut probe = JsonClient::new(*address);
            while let Err(error) = probe.put("ready?", b"yes").await {
                nodes.iter_mut().try_for_each(Process::check)?;
                if begun.elapsed() > READY_TIMEOUT {
                    return Err(error.context(format!("etcd was not ready within {READY_TIMEOUT:?}")));
                }
                tokio::time::sleep(POLL_EVERY).await;
            }
        }
        // The responses may have come from another program on these ports. Our nodes have then failed to bind.
        nodes.iter_mut().try_for_each(Process::check)?;
        Ok(Self { addresses, clients_per_connection, _nodes: nodes, _network: network, _scratch: scratch })
    }

    /// Writes every key once, so that each read finds a value.
    pub(crate) async fn fill(&self) -> anyhow::Result<()> {
        const WRITERS: usize = 64;
        let mut connections = Vec::new();
        for address in &self.addresses {
            connections.push(Grpc::connect(*address).await?);
        }
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..WRITERS {
            let grpc = connections[writer % connections.len()].clone();
            let mut workload = Workload::new(writer as u64);
            writers.spawn(async move {
                for key in (writer..workload::KEYS).step_by(WRITERS) {
                    grpc.put(&workload::name(key), &workload.value()).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(writer) = writers.join_next().await {
            writer??;
        }
        Ok(())
    }

    /// The index of the leader in `addresses`.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        for (node, address) in self.addresses.iter().enumerate() {
            let mut http = HttpClient::new(*address);
            let body =
                http.call_expecting_success(Method::POST, "/v3/maintenance/status", "{}".into()).await?;
            let status: serde_json::Value = serde_json::from_slice(&body)?;
            if status["leader"] == status["header"]["member_id"] {
                return Ok(node);
            }
        }
        bail!("etcd has no leader")
    }

    /// Creates `clients` callers, spread over `nodes`. Up to `clients_per_connection` gRPC callers share a connection.
    pub(crate) async fn spread(
        &self,
        kind: Kind,
        way: Way,
        clients: usize,
        nodes: &[SocketAddr],
    ) -> anyhow::Result<Vec<Rotating<EtcdCaller>>> {
        // The newest gRPC connection to each node, and the number of clients that use it.
        let mut shared: Vec<Option<(Grpc, usize)>> = vec![None; nodes.len()];
        let mut client_number = 0;
        Rotating::spread(clients, nodes.len(), async |node| {
            let address = nodes[node];
            let client = match way {
                Way::Json => Client::Json(JsonClient::new(address)),
                Way::Grpc => {
                    let (grpc, users) = match shared[node].take() {
                        Some((grpc, users)) if users < self.clients_per_connection => (grpc, users),
                        _ => (Grpc::connect(address).await?, 0),
                    };
                    shared[node] = Some((grpc.clone(), users + 1));
                    Client::Grpc(grpc)
                }
            };
            client_number += 1;
            Ok(EtcdCaller { client, workload: Workload::new(client_number), kind })
        })
        .await
    }
}

/// Puts a relay in front of the peer port of each node.
fn start_relays(port: u16, link: LinkArgs) -> anyhow::Result<Network> {
    let network = Network::start(link)?;
    let first_relay_port = port + RELAY_PORT_OFFSET;
    for node in 0..NODES {
        let listen = loopback(first_relay_port + node);
        let target = loopback(port + PEER_PORT_OFFSET + node);
        let relay =
            network.relay(listen, target, node.into(), move |head| find_dialer(head, first_relay_port));
        relay.with_context(|| format!("cannot listen on {listen}"))?;
    }
    Ok(network)
}

/// The node that sent this HTTP request. All nodes dial the same relay, but Raft's requests have the advertised
/// URL of their sender in a header. Health probes do not.
fn find_dialer(head: &[u8], first_relay_port: u16) -> Option<usize> {
    let head = String::from_utf8_lossy(head);
    let port = head.lines().find_map(|line| line.strip_prefix("X-Peerurls: http://127.0.0.1:"))?;
    let port: u16 = port.parse().ok()?;
    port.checked_sub(first_relay_port).map(usize::from)
}

pub(crate) struct EtcdCaller {
    client: Client,
    workload: Workload,
    kind: Kind,
}

enum Client {
    Grpc(Grpc),
    Json(JsonClient),
}

impl Caller for EtcdCaller {
    async fn call(&mut self) -> anyhow::Result<()> {
        let key = self.workload.key();
        match (&mut self.client, self.kind) {
            (Client::Grpc(grpc), Kind::Write) => grpc.put(&key, &self.workload.value()).await,
            (Client::Grpc(grpc), Kind::Read) => grpc.get(&key).await,
            (Client::Json(json), Kind::Write) => json.put(&key, &self.workload.value()).await,
            (Client::Json(json), Kind::Read) => json.get(&key).await,
        }
    }
}

struct JsonClient(HttpClient);

impl JsonClient {
    fn new(address: SocketAddr) -> Self {
        Self(HttpClient::new(address))
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> anyhow::Result<()> {
        let body = json!({ "key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(value) });
        let response =
            self.0.call_expecting_success(Method::POST, "/v3/kv/put", body.to_string().into()).await;
        response.map(drop).context("etcd put")
    }

    /// A linearizable read, which is etcd's default.
    async fn get(&mut self, key: &str) -> anyhow::Result<()> {
        let body = Bytes::from(json!({ "key": BASE64_STANDARD.encode(key) }).to_string());
        let response =
            self.0.call_expecting_success(Method::POST, "/v3/kv/range", body).await.context("etcd range")?;
        ensure!(
            response.len() > workload::VALUE_BYTES,
            "the key is missing: {}",
            String::from_utf8_lossy(&response)
        );
        Ok(())
    }
}
