//! The [`Transport`] over TCP, with TLS 1.3.
//!
//! A node dials its peers for its own calls only, at the first call. Each [`Channel`] has its own connection,
//! so that a snapshot delays no heartbeat. A connection carries many calls at the same time. After a failure,
//! calls fail at once until a pause of up to half a second is over.
//!
//! The store serves Raft's messages, commands and heartbeats. It passes those of [`crate::net::calls`] on unread.
//!
//! Both ends of a connection show their permanent keys, and the cluster knows the keys of its members. Nodes
//! of the first release cannot encrypt. A node talks to them only as long as [`PeerService::allows_plain`]
//! says so, and only without `peer.secret`.
//!
//! * `link`: the calls of one outgoing connection. `dialer`: connects a link and moves its bytes.
//! * `listener`: accepts connections. `serving`: serves their calls.
//! * `connect`: opens connections. `secure`: encrypts them. `socket`: their options.
//! * `hello`: the handshake of nodes. `join`: that of a new machine. `proof`: proofs of a common secret.
//! * `workers`: the connections of workers to the same port. `turns`: keeps them from delaying other tasks.
//! * `message`: the messages. `progress`: notices large ones on a slow link.
//! * `log_limit`: limits repeated log lines.
//!
//! Some modules are public for the fuzzer.

mod connect;
mod dialer;
#[doc(hidden)]
pub mod hello;
pub mod join;
mod link;
mod listener;
pub(crate) mod log_limit;
#[doc(hidden)]
pub mod message;
mod progress;
#[doc(hidden)]
pub mod proof;
mod secure;
mod serving;
mod socket;
mod turns;
pub mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use capstan_model::{cluster::members::JoinToken, ids::NodeId};
use capstan_raft_store::peer::{
    Channel, KnownPeer, PeerError, PeerReply, PeerRequest, PeerService, SeedError, Transport,
};
use futures::{FutureExt, future::BoxFuture};
use tokio::{net::TcpListener, runtime::Handle};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

pub(crate) use self::dialer::METRICS;
use self::{
    hello::ThisNode,
    link::{DialNeed, Link},
    secure::Tls,
    workers::WorkerPort,
};
use crate::net::{resolver::Resolver, tls::NodeKey};

/// A peer counts as connected for this long after a response.
const CONNECTED_WITHIN: Duration = Duration::from_secs(5);

/// The connections of one node.
#[derive(Clone)]
pub struct PeerNet(Arc<PeerNetState>);

/// The settings of the TCP transport between nodes.
pub struct PeerNetOptions {
    /// The key that this node shows.
    pub key: Arc<NodeKey>,
    /// The `host:port` of peers that this node reaches at another address than the other nodes do.
    pub dial: BTreeMap<NodeId, String>,
    /// `peer.secret`: if it is set, peers must prove that they know it until the cluster knows their keys.
    pub secret: Option<String>,
    /// `host:port` at which peers reach this node.
    pub address: Arc<str>,
    /// The newest cluster version that this binary knows.
    pub newest: u32,
    /// Lets this node trust members that it does not know, if they know the invitation.
    pub invitation: Option<JoinToken>,
    pub resolver: Resolver,
}

struct PeerNetState {
    tls: Tls,
    options: Arc<PeerNetOptions>,
    /// Made at the first call.
    links: Mutex<BTreeMap<(NodeId, Channel), Arc<Link>>>,
    /// Set while this node serves. Its service holds the net, so only [`PeerNet::close`] lets both be
    /// dropped.
    this: Mutex<Option<Arc<ThisNode>>>,
    closing: CancellationToken,
    /// Connections run on the runtime on which the net was made, also if another one polls their first call.
    runtime: Handle,
}

impl PeerNet {
    /// Creates the peer network. Its calls fail with `Unreachable` until [`Self::serve`] is called.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn new(options: PeerNetOptions) -> Self {
        Self(Arc::new(PeerNetState {
            tls: Tls::new(&options.key),
            options: Arc::new(options),
            links: Mutex::default(),
            this: Mutex::default(),
            closing: CancellationToken::new(),
            runtime: Handle::current(),
        }))
    }

    /// Starts to accept connections and to make calls as the node that `service` identifies. Passes the connections
    /// of workers to `workers`.
    ///
    /// # Panics
    /// When called twice.
    pub fn serve(&self, listener: TcpListener, service: Arc<dyn PeerService>, workers: Option<WorkerPort>) {
        let this = self.0.new_this_node(service);
        let earlier = self.0.this().replace(Arc::clone(&this));
        assert!(earlier.is_none(), "a peer net serves one node");
        self.0.runtime.spawn(listener::run(listener, Arc::clone(&self.0), this, workers));
    }

    /// The peers that have responded lately. An open socket proves less: a proxy or a paused process keeps it open.
    pub fn connected_peers(&self) -> BTreeSet<NodeId> {
        let links = self.0.links.lock().expect("no holder panics");
        let connected = links.values().filter(|link| link.has_responded_within(CONNECTED_WITHIN));
        connected.map(|link| link.peer).collect()
    }

    /// Closes all connections and the listener. Calls fail from now on.
    pub fn close(&self) {
        self.0.closing.cancel();
        // The service is dropped after the lock is released.
        let _this = self.0.this().take();
    }
}

/// The calls of a node that does not serve its peers yet. Its connections close when this is dropped.
struct BeforeServing(PeerNet);

impl Drop for BeforeServing {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl PeerNetState {
    /// This node, with the service that knows its identity.
    fn new_this_node(&self, service: Arc<dyn PeerService>) -> Arc<ThisNode> {
        let PeerNetOptions { newest, address, secret, .. } = &*self.options;
        Arc::new(ThisNode { service, newest: *newest, address: Arc::clone(address), secret: secret.clone() })
    }

    /// Queues a call. Starts a dialler if there is none.
    fn start(
        self: &Arc<Self>,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> Result<link::CallHandle, PeerError> {
        let this = self.running().map_err(|reason| PeerError::Unreachable { node: to, reason })?;
        let link = self.link(to, channel);
        let (handle, needs) = link.start(request, deadline)?;
        if needs == DialNeed::Dialler {
            self.runtime.spawn(dialer::run(link, Arc::clone(self), this));
        }
        Ok(handle)
    }

    /// Returns this node's side of the handshake, or the reason why the node cannot make calls at present.
    fn running(&self) -> Result<Arc<ThisNode>, String> {
        if self.closing.is_cancelled() {
            return Err("this node is shutting down".to_owned());
        }
        self.this().clone().ok_or_else(|| "this node is still starting".to_owned())
    }

    fn this(&self) -> MutexGuard<'_, Option<Arc<ThisNode>>> {
        self.this.lock().expect("no holder panics")
    }

    fn link(&self, to: NodeId, channel: Channel) -> Arc<Link> {
        let mut links = self.links.lock().expect("no holder panics");
        Arc::clone(links.entry((to, channel)).or_insert_with(|| Arc::new(Link::new(to, channel))))
    }
}

impl Transport for PeerNet {
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let shared = Arc::clone(&self.0);
        async move {
            let started = Instant::now();
            let response = shared.start(to, channel, request, deadline)?.answer(deadline).await?;
            // Only heartbeats measure the round-trip time, because they are short and do not wait for a disk.
            if channel == Channel::Heartbeat {
                dialer::ROUND_TRIP.as_histogram(&[&to.to_string()]).record(started.elapsed());
            }
            Ok(response)
        }
        .boxed()
    }

    fn connect(&self, to: NodeId, channel: Channel) {
        let Ok(this) = self.0.running() else { return };
        let link = self.0.link(to, channel);
        if link.dial() == Ok(DialNeed::Dialler) {
            self.0.runtime.spawn(dialer::run(link, Arc::clone(&self.0), this));
        }
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        let shared = Arc::clone(&self.0);
        let address = address.to_owned();
        async move {
            let this = shared.running().map_err(SeedError::Unreachable)?;
            let runtime = shared.runtime.clone();
            let asking = runtime.spawn(async move { dialer::members_at(&address, &shared, &this).await });
            AbortOnDropHandle::new(asking)
                .await
                .map_err(|panicked| SeedError::Unreachable(panicked.to_string()))?
        }
        .boxed()
    }

    /// Returns a separate transport with its own connections, on which the node can make calls as `this` before it
    /// serves.
    fn before_serving(&self, this: Arc<dyn PeerService>) -> Option<Arc<dyn Transport>> {
        let PeerNetState { tls, options, closing, runtime, .. } = &*self.0;
        let net = PeerNet(Arc::new(PeerNetState {
            tls: tls.clone(),
            options: Arc::clone(options),
            links: Mutex::default(),
            this: Mutex::new(Some(self.0.new_this_node(this))),
            closing: closing.child_token(),
            runtime: runtime.clone(),
        }));
        Some(Arc::new(BeforeServing(net)))
    }
}

impl Transport for BeforeServing {
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        self.0.call(to, channel, request, deadline)
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        self.0.members_at(address)
    }
}
