//! A cluster in one process: real nodes over RocksDB in temporary directories, and links that can be cut. Nodes
//! find each other by their addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::{DiskId, Incarnation, NodeId},
    machine::{
        command::{Command, NodeJoined, WriteCondition},
        reply::CommandOutput,
        versions,
    },
    time::Timestamp,
};
use capstan_raft_store::{
    cluster::{self, NodeEnvironment, Options, StartError, StartedCluster},
    engine::{Disk, RocksDisk},
    handle::{ClusterHandle, Consistency, ProposeError, ProposeOptions},
    identity,
    peer::{
        Channel, Introduction, JoinRequest, KnownPeer, NodeFacts, PeerError, PeerRefusal, PeerReply,
        PeerRequest, PeerService, SeedError, Transport,
    },
    ports::{Clock, Entropy, FatalSink},
    timing::Timing,
};
use futures::future::BoxFuture;
use tempfile::TempDir;
use tokio::{sync::Notify, time::Instant};

/// The largest frame between two nodes, in bytes.
const FRAME_BYTES_MAX: usize = 16 << 20;
/// The highest id of a node.
const NODES_MAX: u64 = 9;
/// The longest wait for a condition.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The links between the nodes.
#[derive(Default)]
pub struct Net {
    running_nodes: Mutex<BTreeMap<NodeId, RunningNode>>,
    /// The cut links, as sender and receiver.
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// The node for which the net answers that its directory is not empty. The next field counts these
    /// answers.
    not_empty: Mutex<Option<NodeId>>,
    told_not_empty: AtomicU64,
    /// The cut channels, on all links.
    muted: Mutex<BTreeSet<Channel>>,
    /// The largest call that passes each link, in bytes. Answers always pass.
    call_bytes_max: Mutex<BTreeMap<(NodeId, NodeId), usize>>,
    healed: Notify,
    /// Incarnations that have a connection. It stays when one of them is removed.
    connected: Mutex<BTreeSet<[Incarnation; 2]>>,
}

/// A running node, as others find it.
#[derive(Clone)]
struct RunningNode {
    service: Arc<dyn PeerService>,
    machine: Machine,
}

/// The properties that a node keeps when it starts again.
#[derive(Clone)]
struct Machine {
    key: KeyHash,
    /// `host:port` for its peers.
    address: String,
}

impl RunningNode {
    fn introduction(&self) -> Introduction {
        Introduction {
            identity: self.service.identity(),
            key: Some(self.machine.key),
            newest: versions::NEWEST,
            address: Some(self.machine.address.as_str().into()),
        }
    }
}

impl Net {
    /// Cuts a node off from all others, both ways. Calls get no response, not even a refusal.
    pub fn isolate(&self, node: u64) {
        let others = (1..=NODES_MAX).filter(|other| *other != node);
        let links = others.flat_map(|other| [(NodeId(node), NodeId(other)), (NodeId(other), NodeId(node))]);
        self.cut.lock().expect("no holder panics").extend(links);
    }

    /// Drops the calls from one node to another that have more bytes than this.
    pub fn limit_calls(&self, from: u64, to: u64, bytes_max: usize) {
        self.call_bytes_max.lock().expect("no holder panics").insert((NodeId(from), NodeId(to)), bytes_max);
    }

    /// Cuts a channel on all links.
    pub fn mute(&self, channel: Channel) {
        self.muted.lock().expect("no holder panics").insert(channel);
    }

    /// Makes a node answer that its directory is not empty.
    pub fn fake_non_empty_directory(&self, node: u64) {
        *self.not_empty.lock().expect("no holder panics") = Some(NodeId(node));
    }

    /// The number of responses that a directory is not empty.
    pub fn non_empty_replies(&self) -> u64 {
        self.told_not_empty.load(Ordering::Relaxed)
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.cut.lock().expect("no holder panics").clear();
        self.call_bytes_max.lock().expect("no holder panics").clear();
        self.healed.notify_waiters();
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.lock().expect("no holder panics").contains(&(from, to))
    }

    fn running_node(&self, node: NodeId) -> Option<RunningNode> {
        self.running_nodes.lock().expect("no holder panics").get(&node).cloned()
    }

    /// Connects two nodes, unless they are connected.
    fn connect(&self, from: &RunningNode, to: &RunningNode) -> Result<(), PeerRefusal> {
        let caller = from.introduction();
        let called = to.introduction();
        let pair = [caller.identity.incarnation, called.identity.incarnation];
        if self.connected.lock().expect("no holder panics").contains(&pair) {
            return Ok(());
        }
        to.service.admit(&caller)?;
        from.service.admit(&called)?;
        self.connected.lock().expect("no holder panics").insert(pair);
        Ok(())
    }

    /// The node that listens at an address.
    fn node_at(&self, address: &str) -> Option<RunningNode> {
        let running_nodes = self.running_nodes.lock().expect("no holder panics");
        running_nodes.values().find(|running_node| running_node.machine.address == address).cloned()
    }
}

/// The links of one node.
#[derive(Clone)]
struct NodeTransport {
    net: Arc<Net>,
    from: NodeId,
    machine: Machine,
    /// The service of a node that is still starting. Other nodes cannot find it yet.
    starting: Option<Arc<dyn PeerService>>,
}

impl NodeTransport {
    /// Returns the node that owns this transport, also while it is starting. Returns `None` if it is down.
    fn local_node(&self) -> Option<RunningNode> {
        let starting = self.starting.clone();
        let starting = starting.map(|service| RunningNode { service, machine: self.machine.clone() });
        starting.or_else(|| self.net.running_node(self.from))
    }
}

impl Transport for NodeTransport {
    /// Hands a request to the service of node `to`, and applies the faults of the [`Net`]: cut links, muted channels,
    /// size limits and a faked non-empty directory.
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let net = Arc::clone(&self.net);
        let from = self.from;
        let wire = self.clone();
        Box::pin(async move {
            let unreachable = |reason: String| Err(PeerError::Unreachable { node: to, reason });
            let frame_bytes = postcard::to_stdvec(&request).expect("requests are serialisable").len();
            assert!(frame_bytes < FRAME_BYTES_MAX, "a frame of {frame_bytes} bytes");
            let bytes_max = net.call_bytes_max.lock().expect("no holder panics").get(&(from, to)).copied();
            let is_muted = net.muted.lock().expect("no holder panics").contains(&channel);
            let is_too_large = bytes_max.is_some_and(|max| frame_bytes > max);
            if net.is_cut(from, to) || is_muted || is_too_large {
                // A dropped call fails as soon as the link is healed. If it waited for its deadline, that would race
                // with the timeouts of the test.
                let _ = tokio::time::timeout(deadline, net.healed.notified()).await;
                return Err(PeerError::NoAnswer { node: to, reason: "the link is cut".to_owned() });
            }

            let here = wire.local_node();
            let address = here.as_ref().and_then(|here| here.service.address_of(to));
            let (Some(here), Some(there)) = (here, address.and_then(|address| net.node_at(&address))) else {
                return unreachable("it is down".to_owned());
            };
            let dialled = there.service.identity().check_dialled(to);
            if let Err(reason) = dialled.and_then(|()| net.connect(&here, &there)) {
                return unreachable(reason.to_string());
            }

            if request == PeerRequest::IsEmpty && *net.not_empty.lock().expect("no holder panics") == Some(to)
            {
                net.told_not_empty.fetch_add(1, Ordering::Relaxed);
                return Ok(PeerReply::IsEmpty(false));
            }
            let served = tokio::spawn(there.service.handle(from, request));
            let response = tokio::time::timeout(deadline, served).await;
            match response {
                Ok(Ok(reply)) if !net.is_cut(to, from) => Ok(reply),
                _ => Err(PeerError::NoAnswer { node: to, reason: "the answer was lost".to_owned() }),
            }
        })
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        let net = Arc::clone(&self.net);
        let from = self.from;
        let address = address.to_owned();
        let wire = self.clone();
        Box::pin(async move {
            let (Some(here), Some(there)) = (wire.local_node(), net.node_at(&address)) else {
                return Err(SeedError::Unreachable("nobody listens there".to_owned()));
            };
            if net.is_cut(from, there.service.identity().node) {
                return Err(SeedError::Unreachable("the link is cut".to_owned()));
            }
            let failed = |reason| SeedError::Failed { address: address.clone(), reason };
            net.connect(&here, &there).map_err(|refusal| failed(refusal.to_string()))?;
            match there.service.handle(from, PeerRequest::Members).await {
                PeerReply::Members(peers) => Ok(peers),
                other => Err(failed(format!("not a list of members: {other:?}"))),
            }
        })
    }

    fn before_serving(&self, this: Arc<dyn PeerService>) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(Self { starting: Some(this), ..self.clone() }))
    }
}

struct TestClock(Instant);

impl Clock for TestClock {
    fn wall(&self) -> Timestamp {
        Timestamp(1_700_000_000_000_000_000).after(self.0.elapsed())
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

struct CountingEntropy(AtomicU64);

impl Entropy for CountingEntropy {
    fn u64(&self) -> u64 {
        self.0.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed)
    }
}

struct PanicOnFatal(NodeId);

impl FatalSink for PanicOnFatal {
    fn fatal(&self, reason: &str) {
        panic!("node {} stops: {reason}", self.0);
    }
}

/// Opens the data directory of a node.
pub type OpenDisk = fn(&Path) -> io::Result<Arc<dyn Disk>>;

/// Three nodes or more, of which any may be down.
pub struct Cluster {
    pub net: Arc<Net>,
    open_disk: OpenDisk,
    directories: BTreeMap<u64, TempDir>,
    machines: BTreeMap<u64, Machine>,
    /// Counts the keys that were made.
    keys: u8,
    up: BTreeMap<u64, (ClusterHandle, tokio::task::JoinHandle<()>)>,
    clock: Arc<TestClock>,
    starts: u64,
}

impl Cluster {
    /// Three directories, and no running node.
    pub fn down() -> Self {
        Self::down_on(|directory| Ok(Arc::new(RocksDisk::open(directory)?)))
    }

    /// Creates three nodes that are not running yet. `open_disk` opens the disk in the directory of a node.
    pub fn down_on(open_disk: OpenDisk) -> Self {
        let machine =
            |node: u64| Machine { key: KeyHash([node as u8; 32]), address: format!("node-{node}:1") };
        Self {
            net: Arc::default(),
            open_disk,
            directories: [1, 2, 3].map(|node| (node, TempDir::new().expect("a folder"))).into(),
            machines: [1, 2, 3].map(|node| (node, machine(node))).into(),
            // The three machines have used the keys 1 to 3, so the next new key is 4.
            keys: 3,
            up: BTreeMap::new(),
            clock: Arc::new(TestClock(Instant::now())),
            starts: 0,
        }
    }

    /// Three running nodes that have joined the cluster.
    pub async fn start() -> Self {
        let mut cluster = Self::down();
        for node in [1, 2, 3] {
            cluster.up(node).await;
        }
        for node in [1, 2, 3] {
            let handle = cluster.node(node).clone();
            until("every node is ready", || handle.readiness().is_ready()).await;
            until("the cluster has its id", || handle.cluster_id().is_some()).await;
        }
        cluster
    }

    /// Starts a node on its directory.
    pub async fn up(&mut self, node: u64) {
        self.up_with(node, |_| ()).await;
    }

    /// As [`Self::up`], with other options.
    pub async fn up_with(&mut self, node: u64, change: impl Fn(&mut Options)) {
        let start = Instant::now();
        let started = loop {
            match self.open(node, &change).await {
                // Its former incarnation still holds the directory.
                Err(StartError::Open(error)) if start.elapsed() < WAIT_TIMEOUT => {
                    eprintln!("node {node}: {error}");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                started => break started.expect("the node starts"),
            }
        };
        started.handle.begin_reports();
        let running_node = RunningNode { service: started.peers, machine: self.machines[&node].clone() };
        self.net.running_nodes.lock().expect("no holder panics").insert(NodeId(node), running_node);
        let admitting = tokio::spawn(admit(started.handle.clone()));
        self.up.insert(node, (started.handle, admitting));
    }

    /// Starts the store of a node on its directory, with the options that `change` has adjusted. Nodes 1 to 3 are
    /// configured as the initial voters; other nodes have joined later, and get no configured peers.
    async fn open(&mut self, node: u64, change: impl Fn(&mut Options)) -> Result<StartedCluster, StartError> {
        self.starts += 1;
        let Machine { key, address } = self.machines[&node].clone();
        let founders = [1, 2, 3];
        let is_founder = founders.contains(&node);
        let configured = |node: u64| KnownPeer {
            node: NodeId(node),
            key: None,
            address: self.machines[&node].address.as_str().into(),
        };
        let mut options = Options {
            node: NodeId(node),
            voters: if is_founder { founders.map(NodeId).to_vec() } else { vec![] },
            facts: NodeFacts {
                peer_address: address.into(),
                http_address: format!("node-{node}:2").into(),
                slots: 1,
                job_types: vec![],
            },
            timing: Timing::default(),
            key,
            newest: versions::NEWEST,
            peers: if is_founder { founders.map(configured).to_vec() } else { vec![] },
            seeds: vec![],
        };
        change(&mut options);
        let parts = NodeEnvironment {
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            entropy: Arc::new(CountingEntropy(AtomicU64::new(self.starts))),
            disk: (self.open_disk)(self.directories[&node].path()).expect("a folder"),
            transport: Arc::new(NodeTransport {
                net: Arc::clone(&self.net),
                from: NodeId(node),
                machine: self.machines[&node].clone(),
                starting: None,
            }),
            fatal: Arc::new(PanicOnFatal(NodeId(node))),
        };
        cluster::start(options, parts).await
    }

    /// Stops a node.
    pub async fn stop(&mut self, node: u64) {
        self.net.running_nodes.lock().expect("no holder panics").remove(&NodeId(node));
        let (handle, admitting) = self.up.remove(&node).expect("it is up");
        admitting.abort();
        handle.shutdown().await;
    }

    /// Gives a stopped node an empty directory, and so another key.
    pub fn wipe(&mut self, node: u64) {
        let address = self.machines[&node].address.clone();
        let key = self.new_key();
        self.machines.insert(node, Machine { key, address });
        self.directories.insert(node, TempDir::new().expect("a folder"));
    }

    /// Replaces the directory of a stopped node with an earlier copy.
    pub fn roll_back(&mut self, node: u64, copy: TempDir) {
        self.directories.insert(node, copy);
    }

    /// Gives a stopped node another address.
    pub fn relocate(&mut self, node: u64, address: &str) {
        let key = self.machines[&node].key;
        self.machines.insert(node, Machine { key, address: address.to_owned() });
    }

    /// Lets a new machine join through a node, and starts it. Returns its node id.
    pub async fn join(
        &mut self,
        through: u64,
        invitation: InvitationId,
        hash: SecretHash,
    ) -> Result<u64, String> {
        let key = self.new_key();
        let address = format!("machine-{}:1", self.keys);
        let newest = versions::NEWEST;
        let request = JoinRequest { invitation, hash, key, address: address.as_str().into(), newest };
        let joined = self.service(through).join(request).await.map_err(|refusal| refusal.to_string())?;
        let directory = TempDir::new().expect("a folder");
        let disk = RocksDisk::open(directory.path()).expect("a folder");
        identity::adopt(&disk, &joined, DiskId(u128::from(self.keys))).expect("the folder is empty");
        let node = joined.node.0;
        self.machines.insert(node, Machine { key, address });
        self.directories.insert(node, directory);
        self.up(node).await;
        Ok(node)
    }

    /// The data directory of a node.
    pub fn directory(&self, node: u64) -> &Path {
        self.directories[&node].path()
    }

    fn new_key(&mut self) -> KeyHash {
        self.keys += 1;
        KeyHash([self.keys; 32])
    }

    pub fn node(&self, node: u64) -> &ClusterHandle {
        &self.up[&node].0
    }

    /// The clock of all machines.
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.clock) as _
    }

    /// The node that leads.
    pub async fn leader(&self) -> u64 {
        let leads = || self.up.iter().find(|(_, (handle, _))| handle.leadership().borrow().is_some());
        until("a node leads", || leads().is_some()).await;
        let (node, _) = leads().expect("found above");
        *node
    }

    /// The service that a node offers to its peers.
    pub fn service(&self, node: u64) -> Arc<dyn PeerService> {
        self.net.running_node(NodeId(node)).expect("it is up").service
    }

    /// The hello of a node.
    pub fn introduction(&self, node: u64) -> Introduction {
        self.net.running_node(NodeId(node)).expect("it is up").introduction()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (_, admitting) in self.up.values() {
            admitting.abort();
        }
    }
}

/// Stands in for the liveness actor of a node: admits the nodes that send heartbeats.
async fn admit(handle: ClusterHandle) {
    loop {
        tokio::time::sleep(Duration::from_millis(50)).await;
        for seen in handle.heartbeats() {
            let known = handle.view().state().nodes.get(&seen.incarnation.node).map(|n| n.incarnation);
            if known == Some(seen.incarnation) {
                continue;
            }
            let joined = Command::NodeJoined(NodeJoined {
                incarnation: seen.incarnation,
                disk: seen.disk,
                peer_address: seen.facts.peer_address,
                http_address: seen.facts.http_address,
                slots: seen.facts.slots,
                job_types: seen.facts.job_types,
            });
            // After a failure, the next round tries again.
            drop(handle.propose(joined, ProposeOptions::progress()).await);
        }
    }
}

/// Waits until a condition holds.
pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "not within {WAIT_TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub fn put_command(name: &str, bytes: usize) -> Command {
    let value = Bytes::from(vec![b'v'; bytes]);
    Command::PutVariable { name: name.parse().expect("a valid name"), value, condition: WriteCondition::Any }
}

/// Sets a variable through a node, and returns its revision.
pub async fn put(handle: &ClusterHandle, name: &str, bytes: usize) -> Result<u64, ProposeError> {
    let committed = handle.propose(put_command(name, bytes), ProposeOptions::client()).await?;
    match committed.reply {
        Ok(CommandOutput::VariablePut { revision, .. }) => Ok(revision),
        other => panic!("not set: {other:?}"),
    }
}

/// The revision of a variable in a linearizable read through a node.
pub async fn revision(handle: &ClusterHandle, name: &str) -> Option<u64> {
    let view = handle.read(Consistency::Linearizable).await.expect("a leader confirms the read");
    view.state().variables.get(&name.parse().expect("a valid name")).map(|variable| variable.revision)
}
