//! The network between the nodes, and between clients and nodes.
//!
//! Every message is encoded. `rules.rs` decides on it, and `post.rs` delivers it at its time. On one
//! connection for Raft or snapshots no message overtakes another. `transport.rs` has the connections that
//! nodes dial, `hello.rs` how they begin, and `joining.rs` the machines that want to become nodes.
//! `pipes.rs` has the connections of workers.
//!
//! A handler runs as a task of its node, so a crash ends it. The caller then gets no response at first. A peer
//! gets an error later, when its kernel would give the connection up.

mod delivery;
mod hello;
mod joining;
mod latency;
mod old_readers;
mod pipes;
mod post;
mod rules;
mod streams;
mod transport;
mod waiting;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use bytes::Bytes;
use capstan_api::Api;
use capstan_client::IDEMPOTENCY_HEADER;
use capstan_node::net::gateway::Gateway;
use capstan_raft_store::{
    handle::{ClusterHandle, View},
    peer::{Channel, PeerService, Transport},
};
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header::AUTHORIZATION};
use rand::{RngExt, rngs::SmallRng};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::Instant,
};

pub(crate) use self::{hello::Endpoint, joining::NotJoined, pipes::SimDialer};
pub use self::{
    latency::Latency,
    rules::{Place, Rule, Stranger},
    streams::{Item, Opened, Pieces},
};
use self::{
    pipes::{Pipes, Segment},
    post::{NOTICED_WITHIN, Post},
    rules::{Leg, Way},
    streams::{Line, Part},
    transport::{Connections, NodeTransport},
    waiting::{Expected, PeerWaiting, Waiting},
};
use crate::{
    disk::Loss,
    oracle::{Observation, Oracle},
    timeline::{self, describe_rules},
    trace::Trace,
};

/// The place of all clients.
pub const CLIENTS: Place = 0;

/// For each node, the time since the start of the run at which one of its messages last reached a server.
pub type LastHeard = BTreeMap<Place, Duration>;

/// Work from outside, which the node starts as its own task.
pub type Job = Box<dyn FnOnce() -> BoxFuture<'static, ()> + Send>;

/// Marks a call without credentials, even if the network adds a token to others.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Anonymous;

/// The services of a node that has started.
#[derive(Clone)]
pub struct Services {
    /// For other nodes.
    pub peers: Arc<dyn PeerService>,
    /// For clients.
    pub api: Api,
    /// For workers.
    pub gateway: Gateway,
    /// For checks.
    pub cluster: ClusterHandle,
}

/// The reason why a client got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoResponse {
    /// The connection was refused. Nothing happened.
    Refused,
    /// No response came in time.
    Silence,
}

pub struct Net {
    /// The servers of the world, in order.
    nodes: Mutex<Vec<Place>>,
    inner: Mutex<Inner>,
    posted: Notify,
    trace: Arc<Trace>,
    oracle: Arc<Oracle>,
    itself: Weak<Self>,
}

struct Inner {
    stations: BTreeMap<Place, Station>,
    post: Post,
    connections: Connections,
    /// Calls without a response so far.
    waiting: BTreeMap<u64, Waiting>,
    /// The number of calls from one node to another among them.
    waiting_peers: BTreeMap<(Place, Place), usize>,
    /// Connections of clients with a stream, or with a call that may start one.
    lines: BTreeMap<u64, Line>,
    pipes: Pipes,
    /// Nodes that peers may refuse.
    distrusted: BTreeSet<Place>,
    /// Pairs of incarnations that have exchanged a hello.
    introduced: BTreeSet<(u64, u64)>,
    /// Pairs of incarnations of which the second got a message that its old binary cannot read, each with the number of
    /// the newest call at that time.
    got_unreadable: BTreeMap<(u64, u64), u64>,
    /// When a call or bytes of each node last reached a server.
    heard: LastHeard,
    next_call: u64,
    /// Added to calls of clients that have no credentials.
    authorization: Option<HeaderValue>,
}

struct Station {
    incarnation_no: u64,
    endpoint: Endpoint,
    jobs: mpsc::UnboundedSender<Job>,
    services: Option<Services>,
}

/// A message on its way, or an event at a given time.
#[derive(Clone)]
enum Parcel {
    /// A call between nodes.
    Call(Arrived),
    /// Its response.
    Reply { call: u64, from: Place, to: Place, bytes: Bytes },
    /// A call of a client.
    ClientCall { call: u64, to: Place, to_incarnation: u64, request: Request<Bytes> },
    /// Its response.
    ClientReply { call: u64, from: Place, response: Response<Bytes> },
    /// No process took the call.
    Refused { call: u64, by: Place },
    /// A call between nodes or its response was lost.
    Lost { call: u64 },
    /// A connection between nodes breaks.
    Break { link: (Place, Place, Channel), number: u64 },
    /// A connection of a client breaks.
    ClientBreak { call: u64 },
    /// A part of a stream.
    Streamed { call: u64, part: Part },
    /// A lost part of a stream is sent again.
    Again { call: u64, part: Part },
    /// Bytes between a worker and a server.
    Segment(Segment),
    /// Lost ones are sent again.
    SegmentAgain(Segment),
}

/// A call between nodes. It is for one incarnation only, because a connection does not outlive the process.
#[derive(Clone)]
struct Arrived {
    call: u64,
    connection: u64,
    from: Place,
    from_incarnation: u64,
    to: Place,
    to_incarnation: u64,
    channel: Channel,
    bytes: Bytes,
}

impl Net {
    /// A network without faults and nodes.
    pub fn new(latency: Latency, seed: u64, trace: Arc<Trace>, oracle: Arc<Oracle>) -> Arc<Self> {
        let inner = Inner {
            stations: BTreeMap::new(),
            post: Post::new(latency, seed),
            connections: Connections::default(),
            waiting: BTreeMap::new(),
            waiting_peers: BTreeMap::new(),
            lines: BTreeMap::new(),
            pipes: Pipes::default(),
            distrusted: BTreeSet::new(),
            introduced: BTreeSet::new(),
            got_unreadable: BTreeMap::new(),
            heard: LastHeard::new(),
            next_call: 0,
            authorization: None,
        };
        Arc::new_cyclic(|itself| Self {
            nodes: Mutex::default(),
            inner: Mutex::new(inner),
            posted: Notify::new(),
            trace,
            oracle,
            itself: Weak::clone(itself),
        })
    }

    /// All servers, up or down.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = Place> + Clone + use<> {
        self.nodes.lock().expect("nothing panics while holding it").clone().into_iter()
    }

    /// One of the servers, up or down.
    pub(crate) fn any(&self, rng: &mut SmallRng) -> Place {
        let nodes = self.nodes.lock().expect("nothing panics while holding it");
        nodes[rng.random_range(0..nodes.len())]
    }

    /// Adds a server, which is down.
    pub(crate) fn add(&self, node: Place) {
        let mut nodes = self.nodes.lock().expect("nothing panics while holding it");
        nodes.push(node);
        nodes.sort_unstable();
    }

    /// From now on clients and faults choose among the other nodes.
    pub(crate) fn forget(&self, node: Place) {
        self.nodes.lock().expect("nothing panics while holding it").retain(|other| *other != node);
    }

    /// Connects a new incarnation of a node, which does not serve yet, and returns its transport.
    pub(crate) fn connect(
        &self,
        node: Place,
        incarnation_no: u64,
        endpoint: Endpoint,
        jobs: mpsc::UnboundedSender<Job>,
    ) -> Arc<dyn Transport> {
        self.lock().stations.insert(node, Station { incarnation_no, endpoint, jobs, services: None });
        Arc::new(NodeTransport { net: self.arc(), node, incarnation_no })
    }

    /// Gives a node work from its own machine, such as a signal. Nothing happens if it is down.
    pub(crate) fn give(&self, node: Place, job: Job) {
        if let Some(station) = self.lock().stations.get(&node) {
            drop(station.jobs.send(job));
        }
    }

    /// From now on the node responds to calls.
    pub fn serve(&self, node: Place, incarnation_no: u64, services: Services) {
        if let Some(station) =
            self.lock().stations.get_mut(&node).filter(|station| station.incarnation_no == incarnation_no)
        {
            station.services = Some(services);
        }
    }

    /// The state that a node has applied; `None` if it responds to no calls.
    pub(crate) fn view_of(&self, node: Place) -> Option<View> {
        let inner = self.lock();
        let services = inner.stations.get(&node)?.services.as_ref()?;
        Some(services.cluster.view())
    }

    /// Returns a transport through which the server `node` reaches workers as well as servers. Returns `None` if the
    /// server is down or still starting.
    pub(crate) fn transport_to_workers(&self, node: Place) -> Option<Arc<dyn Transport>> {
        let inner = self.lock();
        let station = inner.stations.get(&node)?;
        let servers = NodeTransport { net: self.arc(), node, incarnation_no: station.incarnation_no };
        Some(station.services.as_ref()?.gateway.transport(Arc::new(servers)))
    }

    /// Disconnects a node that has ended. Messages to it and from it are lost.
    pub fn disconnect(&self, node: Place, loss: Loss) {
        let inner = &mut *self.lock();
        inner.stations.remove(&node);
        inner.close_pipes_of(node, loss);
        inner.lose_calls_to(node);
        inner.break_streams_of(node);
        self.posted.notify_one();
    }

    /// From now on peers may refuse this node, because its data is damaged.
    pub(crate) fn distrust(&self, node: Place) {
        self.lock().distrusted.insert(node);
    }

    /// Begins a fault.
    pub fn begin(&self, fault: u64, rules: Vec<Rule>) {
        self.trace.tell(|| {
            let effect = describe_rules(&rules).unwrap_or_else(|| "all messages are affected".to_owned());
            timeline::Line::context(format!("  network: {effect}"))
        });
        self.oracle.observe(&Observation::NetworkChanged);
        let inner = &mut *self.lock();
        inner.break_misrouted_connections(&rules);
        inner.post.begin(fault, rules);
        self.posted.notify_one();
    }

    /// Ends a fault.
    pub fn end(&self, fault: u64) {
        self.trace.tell(|| timeline::Line::context(format!("fault {fault} no longer affects the network")));
        self.oracle.observe(&Observation::NetworkChanged);
        self.lock().post.end(fault);
        self.posted.notify_one();
    }

    /// Ends all faults.
    pub fn heal(&self) {
        self.oracle.observe(&Observation::NetworkChanged);
        self.lock().post.end_all();
        self.posted.notify_one();
    }

    /// Whether no fault affects the messages between two nodes.
    pub(crate) fn is_unaffected_between(&self, one: Place, other: Place) -> bool {
        self.lock().post.rules.is_unaffected_between(one, other)
    }

    /// Breaks the connection that one node has dialled to another.
    pub fn break_connection(&self, from: Place, to: Place, channel: Channel) {
        self.lock().break_connection((from, to, channel), None);
    }

    pub(crate) fn heard(&self) -> LastHeard {
        self.lock().heard.clone()
    }

    /// From now on adds these credentials to calls of clients, unless a call has others or is [`Anonymous`].
    /// Panics if they are not legal in a header.
    pub(crate) fn set_default_credentials(&self, authorization: &str) {
        let value = HeaderValue::try_from(authorization).expect("it is visible ASCII");
        self.lock().authorization = Some(value);
    }

    /// From now on adds the same credentials to calls of clients as another network does.
    pub(crate) fn copy_default_credentials(&self, other: &Self) {
        let authorization = other.lock().authorization.clone();
        self.lock().authorization = authorization;
    }

    /// Sends an HTTP request of a client to a node, and waits for the response for at most `patience`.
    pub async fn http(
        &self,
        to: Place,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Result<Response<Bytes>, NoResponse> {
        let (answer, response) = oneshot::channel();
        let call = {
            let inner = &mut *self.lock();
            let call = inner.expect(Waiting::Client(answer));
            match inner.incarnation_of(to) {
                Some(to_incarnation) => inner.send_client_call(call, to, to_incarnation, request),
                None => inner.handle_call_to_down_node(CLIENTS, to, call),
            }
            call
        };
        self.posted.notify_one();
        // This guard forgets the call when the wait ends or is cancelled.
        let _waiting = Expected { net: self, call };
        match tokio::time::timeout(patience, response).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) | Err(_) => Err(NoResponse::Silence),
        }
    }

    /// Delivers messages for as long as the world exists.
    pub async fn run(self: Arc<Self>) {
        loop {
            let next = self.lock().post.next_at();
            tokio::select! {
                biased;
                () = self.posted.notified() => {}
                () = tokio::time::sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
            }
            loop {
                // `deliver` takes the lock too, so it must be free here.
                let due = self.lock().post.take_due(Instant::now());
                let Some(parcel) = due else { break };
                self.deliver(parcel);
            }
        }
    }

    /// Calls `post`, which sends a message of `node`, and wakes the delivery loop. Does nothing if that incarnation has
    /// ended.
    fn answer(&self, node: Place, incarnation_no: u64, post: impl FnOnce(&mut Inner)) {
        let inner = &mut *self.lock();
        if inner.incarnation_of(node) == Some(incarnation_no) {
            post(inner);
            self.posted.notify_one();
        }
    }

    fn take_waiting(&self, call: u64) -> Option<Waiting> {
        self.lock().stop_waiting_for(call)
    }

    fn arc(&self) -> Arc<Self> {
        self.itself.upgrade().expect("it is in use")
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("nothing panics while holding it")
    }
}

/// The approximate length of the head of a call or a response, in bytes.
const HTTP_BYTES: usize = 300;

/// Whether a call may arrive once more after it succeeded.
fn is_repeatable(request: &Request<Bytes>) -> bool {
    request.headers().contains_key(IDEMPOTENCY_HEADER)
}

impl Inner {
    fn incarnation_of(&self, node: Place) -> Option<u64> {
        self.stations.get(&node).map(|station| station.incarnation_no)
    }

    fn send_call(&mut self, call: Arrived) {
        let way = Way {
            from: call.from,
            to: call.to,
            leg: Leg::Call,
            channel: Some(call.channel),
            bytes: call.bytes.len(),
            copies_max: u32::MAX,
        };
        self.send_for_call(call.call, way, Parcel::Call(call));
    }

    /// Posts a client's call, with the default credentials unless it has its own or is [`Anonymous`]. A fault may break
    /// its connection shortly afterwards.
    fn send_client_call(&mut self, call: u64, to: Place, to_incarnation: u64, mut request: Request<Bytes>) {
        if let Some(authorization) = &self.authorization
            && request.extensions().get::<Anonymous>().is_none()
            && !request.headers().contains_key(AUTHORIZATION)
        {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        if self.post.rules.breaks(&mut self.post.rng) {
            let after = self.post.moment(Duration::from_millis(20));
            self.post.send_late(after, Parcel::ClientBreak { call });
        }
        let way = Way {
            from: CLIENTS,
            to,
            leg: Leg::Call,
            channel: None,
            bytes: HTTP_BYTES + request.body().len(),
            // A proxy repeats a call only after it got a response, and passes on a refusal.
            copies_max: 1,
        };
        self.post.send(way, Parcel::ClientCall { call, to, to_incarnation, request });
    }

    /// Whether a call fails to arrive now. If its connection has broken, one call in four still arrives now, one arrives
    /// later, and two are lost.
    fn is_stuck(&mut self, call: &Arrived) -> bool {
        if call.connection >= self.connections.number((call.from, call.to, call.channel)) {
            return false;
        }
        match self.post.rng.random_range(0..4) {
            0 => false,
            1 => {
                let after = rules::late(&mut self.post.rng);
                // With the highest connection number, the late copy cannot get stuck again.
                let connection = u64::MAX;
                self.post.send_late(after, Parcel::Call(Arrived { connection, ..call.clone() }));
                true
            }
            _ => true,
        }
    }

    /// Delivers a successful call once more later, if a rule says so.
    fn maybe_replay(&mut self, parcel: Parcel) {
        if let Some(after) = self.post.rules.replays(&mut self.post.rng) {
            capstan_model::sometimes!("an answered call is delivered again");
            self.post.send_late(after, parcel);
        }
    }

    /// Handles a call to a node that is down. In half of the cases its machine refuses the connection at once. Otherwise
    /// it does not respond, and a calling node gives up later.
    fn handle_call_to_down_node(&mut self, from: Place, to: Place, call: u64) {
        if self.post.rng.random_bool(0.5) {
            self.refuse(from, to, call);
        } else if from != CLIENTS {
            self.post.send_late(NOTICED_WITHIN, Parcel::Lost { call });
        }
    }

    /// Refuses the call of a client if the node has started but does not serve yet, because it has no socket then.
    fn refuse_if_starting(&mut self, to: Place, incarnation_no: u64, call: u64) {
        let is_starting = self
            .stations
            .get(&to)
            .is_some_and(|station| station.incarnation_no == incarnation_no && station.services.is_none());
        if is_starting {
            self.refuse(CLIENTS, to, call);
        }
    }

    /// Tells the caller that the connection was refused, if that message gets through.
    fn refuse(&mut self, from: Place, by: Place, call: u64) {
        if self.post.rules.is_cut(from, by) || self.post.rules.is_cut(by, from) {
            return self.post.send_late(NOTICED_WITHIN, Parcel::Lost { call });
        }
        let after = self.post.rules.latency(&mut self.post.rng);
        self.post.send_late(after, Parcel::Refused { call, by });
    }

    /// Callers of a node that has ended learn after some time that no response will come.
    fn lose_calls_to(&mut self, node: Place) {
        for call in self.calls_to(node) {
            let after = self.post.moment(NOTICED_WITHIN);
            self.post.send_late(after, Parcel::Lost { call });
        }
    }
}

fn encode<T: Serialize>(message: &T) -> Bytes {
    postcard::to_stdvec(message).expect("messages of peers are serialisable").into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> T {
    postcard::from_bytes(bytes).expect("what was encoded can be decoded")
}
