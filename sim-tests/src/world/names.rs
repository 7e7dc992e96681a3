//! The name server, and the fault that names do not resolve.
//!
//! Servers resolve names only if they start after [`NameServer::set`], so other runs keep their random draws. They
//! then run the product's [`Resolver`] before each new connection. Healing does not repair the name server: a
//! cluster must work without it.

use std::{
    collections::BTreeMap,
    io,
    net::Ipv4Addr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::ids::NodeId;
use capstan_node::net::resolver::{LookupDone, Resolver, ResolverBackend, SERVER_REFRESH};
use capstan_raft_store::{
    handle::ClusterHandle,
    peer::{Channel, KnownPeer, PeerError, PeerReply, PeerRequest, PeerService, SeedError, Transport},
    runtime,
};
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::Machines;
use crate::net::Place;

/// The time after which glibc gives up on one name server.
const GIVES_UP_AFTER: Duration = Duration::from_secs(10);

/// How the name server treats lookups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookups {
    Succeed,
    Fail,
    Hang,
}

/// The name server of all machines, and their files of remembered addresses.
#[derive(Default)]
pub struct NameServer(Mutex<NameServerState>);

#[derive(Default)]
struct NameServerState {
    /// `None` if the run does not use names.
    lookups: Option<Lookups>,
    /// A write is atomic and durable.
    files: BTreeMap<Place, String>,
}

impl NameServer {
    pub fn set(&self, lookups: Lookups) {
        self.lock().lookups = Some(lookups);
    }

    /// The number of names in the file of a machine.
    pub fn remembered_by(&self, node: Place) -> usize {
        self.lock().files.get(&node).map_or(0, |file| file.lines().count())
    }

    pub fn delete_files(&self) {
        self.lock().files.clear();
    }

    fn lock(&self) -> MutexGuard<'_, NameServerState> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

struct SimBackend {
    names: Arc<NameServer>,
    node: Place,
}

impl ResolverBackend for SimBackend {
    fn look_up(&self, _: &str, done: LookupDone) {
        let lookups = self.names.lock().lookups;
        match lookups {
            // The network finds nodes by their names, so any address will do.
            None | Some(Lookups::Succeed) => done(Ok(vec![Ipv4Addr::LOCALHOST.into()])),
            Some(Lookups::Fail) => done(Err(io::Error::other("the name does not resolve"))),
            Some(Lookups::Hang) => {
                runtime::spawn(async {
                    sleep(GIVES_UP_AFTER).await;
                    done(Err(io::ErrorKind::TimedOut.into()));
                });
            }
        }
    }

    fn load(&self) -> io::Result<String> {
        Ok(self.names.lock().files.get(&self.node).cloned().unwrap_or_default())
    }

    fn store(&self, content: &str) -> io::Result<()> {
        self.names.lock().files.insert(self.node, content.to_owned());
        Ok(())
    }
}

/// A transport that needs the address of a peer for each new connection.
#[derive(Clone)]
pub(super) struct ResolvingTransport {
    inner: Arc<dyn Transport>,
    machines: Arc<Machines>,
    resolver: Resolver,
    /// The incarnation at the other end of each connection.
    connections: Arc<Mutex<BTreeMap<(NodeId, Channel), u64>>>,
}

impl ResolvingTransport {
    /// Wraps the transport `inner`, so that `node` resolves a name before each new connection. Returns `None` if the
    /// run does not simulate the name server.
    pub(super) fn new(machines: &Arc<Machines>, node: Place, inner: &Arc<dyn Transport>) -> Option<Self> {
        let uses_names = machines.names.lock().lookups.is_some();
        if !uses_names {
            return None;
        }
        Some(Self {
            inner: Arc::clone(inner),
            machines: Arc::clone(machines),
            resolver: Resolver::new(Arc::new(SimBackend { names: Arc::clone(&machines.names), node })),
            connections: Arc::default(),
        })
    }

    /// Learns the addresses of the other servers, as a real node does.
    pub(super) async fn follow(self, cluster: ClusterHandle) {
        let servers = move || {
            let others = cluster.list_members().into_iter().filter(|peer| peer.node != cluster.node_id());
            others.map(|peer| (peer.node, peer.address.to_string())).collect()
        };
        self.resolver.follow(SERVER_REFRESH, servers).await;
    }

    /// Resolves the address of a peer, unless this channel is already connected to its current incarnation.
    async fn connect(&self, to: NodeId, channel: Channel) -> io::Result<()> {
        // A call to a node that is down fails in any case.
        let Some(incarnation) = self.machines.incarnation_of(to.0) else { return Ok(()) };
        let is_connected = self.connections().get(&(to, channel)) == Some(&incarnation);
        if !is_connected {
            let address = self.machines.machine(to.0).setup().endpoint.address;
            self.resolver.resolve(&address).await?;
            self.connections().insert((to, channel), incarnation);
        }
        Ok(())
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<(NodeId, Channel), u64>> {
        self.connections.lock().expect("nothing panics while holding it")
    }
}

impl Transport for ResolvingTransport {
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let this = self.clone();
        Box::pin(async move {
            let connected = timeout(deadline, this.connect(to, channel)).await;
            let connected = connected.map_err(io::Error::from).flatten();
            connected.map_err(|error| PeerError::Unreachable { node: to, reason: error.to_string() })?;
            this.inner.call(to, channel, request, deadline).await
        })
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        self.inner.members_at(address)
    }

    fn before_serving(&self, this: Arc<dyn PeerService>) -> Option<Arc<dyn Transport>> {
        self.inner.before_serving(this)
    }
}
