//! Starts one node's part of the cluster: opens its data, starts Raft and the tasks around it.

use std::{
    io,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use capstan_model::{
    cluster::members::KeyHash,
    ids::{ClusterId, DiskId, Incarnation, NodeId},
    machine::versions,
};
use futures::future::BoxFuture;
use tokio::{sync::watch, time::Instant};

use crate::{
    handle::ClusterHandle,
    membership::{
        LogEnds,
        acknowledgements::Acknowledgements,
        ballots::Ballots,
        bootstrap::{self, Bootstrap},
        heartbeat::{Heartbeats, Reporter},
        known_peers::{KnownPeers, refresh},
        leadership,
        lost_terms::LostTerms,
        quorum_loss,
        replication::SendErrors,
        upgrades::{self, Upgrades},
    },
    peer::{
        ForwardError, Heartbeat, KnownPeer, NodeFacts, PeerService, Transport,
        incoming_snapshot::IncomingSnapshot, network::Network, outgoing_snapshot::OutgoingSnapshots,
        service::Service,
    },
    ports::{Clock, Entropy, FatalSink},
    raft_config,
    read::{read_index::ReadIndexer, read_round::Rounds},
    recovery::heal,
    self_check,
    storage::{self, OpenStorage, Store, engine::Disk, last_leader, log::LogStore, snapshot_trigger},
    tasks::Tasks,
    timing::{Timing, TimingError},
    type_config::Raft,
    write::{
        dispatcher::Dispatcher,
        outbox::Outbox,
        publish::Publisher,
        sequencer::{Sequencer, Writer},
        stamp::Stamper,
    },
};

pub use crate::storage::{OpenError, grouped};

/// The parts of a node that the simulator replaces.
pub struct NodeEnvironment {
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// The data directory.
    pub disk: Arc<dyn Disk>,
    /// Sends messages to other nodes.
    pub transport: Arc<dyn Transport>,
    /// Receives the error after which the node must stop.
    pub fatal: Arc<dyn FatalSink>,
}

/// The configuration with which a node starts its Raft store.
#[derive(Debug, Clone)]
pub struct Options {
    pub node: NodeId,
    /// The voters that bootstrap the cluster, this node among them. Empty for a node that joins one.
    pub voters: Vec<NodeId>,
    /// Its addresses, slots and job types.
    pub facts: NodeFacts,
    pub timing: Timing,
    /// Its permanent key, which it shows to its peers.
    pub key: KeyHash,
    /// The newest cluster version that this binary knows. With [`versions::FIRST`] it behaves like a program
    /// of the first release.
    pub newest: u32,
    /// Peers whose addresses are configured.
    pub peers: Vec<KnownPeer>,
    /// `host:port` of any members, for a cluster whose addresses have changed.
    pub seeds: Vec<String>,
}

/// The interfaces of a node's running Raft store.
pub struct StartedCluster {
    /// For all layers above.
    pub handle: ClusterHandle,
    /// For the messages of other nodes.
    pub peers: Arc<dyn PeerService>,
}

/// Why a node's Raft store did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    Timing(#[from] TimingError),
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A part of the data is damaged, and there is no other member with a copy.
    #[error("{0}, and no other member can replace it\nnext: restore a backup into an empty data directory")]
    Alone(#[source] OpenError),
    /// The cluster has removed this node while it was away, so its own state does not show the removal.
    #[error("{reason}")]
    Removed {
        /// The text of the member that has refused it.
        reason: String,
    },
    #[error("raft did not start: {0}")]
    Raft(String),
}

impl StartError {
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Open(OpenError::Disk { source, .. }) if source.kind() == io::ErrorKind::StorageFull)
    }
}

/// The parts of a node that its tasks, its handle and its service share.
pub(crate) struct NodeCore {
    pub(crate) incarnation: Incarnation,
    pub(crate) disk: DiskId,
    pub(crate) key: KeyHash,
    /// The newest cluster version that this binary knows.
    pub(crate) newest: u32,
    /// `host:port` for its peers.
    pub(crate) address: Arc<str>,
    /// The configured voters. They count until the cluster has a membership.
    pub(crate) founders: Vec<NodeId>,
    pub(crate) peers: KnownPeers,
    pub(crate) upgrades: Upgrades,
    /// The end of connections without encryption, once the cluster has members with keys.
    pub(crate) plain_until: OnceLock<Instant>,
    /// The reason that a member gave when it refused this node as removed.
    pub(crate) removal: watch::Sender<Option<String>>,
    /// Weak, because the transport holds the service of this node, which holds this struct. The tasks own the
    /// transport.
    pub(crate) transport: Weak<dyn Transport>,
    pub(crate) log_ends: LogEnds,
    pub(crate) send_errors: Arc<SendErrors>,
    pub(crate) lost_terms: Arc<LostTerms>,
    pub(crate) acknowledgements: Arc<Acknowledgements>,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) ballots: Arc<Ballots>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) sequencer: Arc<Sequencer>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) reads: Arc<ReadIndexer>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) incoming: IncomingSnapshot,
    pub(crate) outgoing: OutgoingSnapshots,
    pub(crate) leadership: watch::Receiver<Option<u64>>,
    /// The leader as far as this node knows.
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) store: Store,
    pub(crate) tasks: Tasks,
    /// This node responds to heartbeats only while a quorum's acknowledgement is younger than this.
    pub(crate) ack_age_max: Duration,
}

/// Opens the data, starts Raft and every task around it. The cluster admits the node only after
/// [`ClusterHandle::begin_reports`].
///
/// If the state is damaged, this first waits for a member that can replace it. The caller may drop the
/// future.
///
/// # Errors
/// See [`StartError`].
// Each crate that calls an `async fn` compiles it again, and with this one all of Raft.
#[inline(never)]
pub fn start(
    options: Options,
    parts: NodeEnvironment,
) -> BoxFuture<'static, Result<StartedCluster, StartError>> {
    Box::pin(open_and_start(options, parts))
}

/// Implements [`start`]: opens the storage, creates Raft, builds the parts that the tasks share, and spawns the
/// tasks.
async fn open_and_start(options: Options, parts: NodeEnvironment) -> Result<StartedCluster, StartError> {
    options.timing.check()?;
    let OpenStorage { log, mut machine, store, .. } = heal::open(&options, &parts).await?;
    let peers = KnownPeers::open(store.disk(), options.node, &options.peers)
        .map_err(storage::failed("read the list of peers"))?;
    let identity = store.identity().get();
    let upgrades =
        Upgrades::open(store.disk(), options.node, identity.boot, options.newest, parts.clock.wall())
            .map_err(storage::failed("read the wish for the next version"))?;

    // Once the members have keys, the time for unencrypted connections is over.
    let has_members_with_keys = machine.view().state().version() >= versions::MEMBERS || peers.have_keys();
    let plain_until = if has_members_with_keys { OnceLock::from(Instant::now()) } else { OnceLock::new() };
    let incarnation = Incarnation { node: options.node, boot: identity.boot, nonce: parts.entropy.u64() };

    let outbox = Arc::new(Outbox::new(incarnation));
    let publisher = Arc::new(Publisher::new(machine.view(), Arc::clone(&outbox)));
    machine.publish_to(Arc::clone(&publisher));
    let ballots = Arc::new(Ballots::new(&options.timing));
    let send_errors = Arc::new(SendErrors::default());
    let acknowledgements = Arc::new(Acknowledgements::default());
    let sequencer = Arc::new(Sequencer::new());
    let network = Network {
        acknowledgements: Arc::clone(&acknowledgements),
        sequencer: Arc::clone(&sequencer),
        send_errors: Arc::clone(&send_errors),
        transport: Arc::clone(&parts.transport),
        timing: options.timing.clone(),
        ballots: Arc::clone(&ballots),
    };
    let raft = Raft::new(
        options.node.0,
        raft_config::make(&options.timing).map_err(|error| StartError::Raft(error.to_string()))?,
        network,
        log.clone(),
        machine,
    )
    .await
    .map_err(|fatal| StartError::Raft(fatal.to_string()))?;

    let (leadership_tx, leadership) = watch::channel(None);
    let (leader_tx, leader) = watch::channel(None);
    let lost_terms = Arc::new(LostTerms::default());
    let senders = leadership::Senders {
        leadership: leadership_tx,
        leader: leader_tx,
        lost_terms: Arc::clone(&lost_terms),
    };
    let shared = Arc::new(NodeCore {
        incarnation,
        disk: identity.disk,
        key: options.key,
        newest: options.newest,
        address: Arc::clone(&options.facts.peer_address),
        founders: options.voters.clone(),
        peers,
        upgrades,
        plain_until,
        removal: watch::Sender::new(None),
        transport: Arc::downgrade(&parts.transport),
        log_ends: LogEnds::default(),
        send_errors,
        lost_terms,
        acknowledgements,
        raft: raft.clone(),
        log,
        ballots,
        outbox,
        sequencer,
        publisher,
        reads: Arc::new(ReadIndexer::new()),
        heartbeats: Arc::new(Heartbeats::new(Arc::clone(&parts.clock), options.timing.clone())),
        incoming: IncomingSnapshot::new(store.clone()),
        outgoing: OutgoingSnapshots::default(),
        leadership,
        leader,
        store,
        tasks: Tasks::new(Arc::clone(&parts.fatal)),
        ack_age_max: options.timing.ack_age_max,
    });

    let handle = ClusterHandle { shared: Arc::clone(&shared) };
    start_tasks(&options, &parts, &shared, senders);
    Ok(StartedCluster { handle, peers: Arc::new(Service { shared }) })
}

/// Spawns the background tasks of a node's Raft store.
fn start_tasks(
    options: &Options,
    parts: &NodeEnvironment,
    shared: &Arc<NodeCore>,
    senders: leadership::Senders,
) {
    let transport = || Arc::clone(&parts.transport);
    let raft = || shared.raft.clone();
    let tasks = &shared.tasks;

    tasks.spawn("leadership", leadership::follow(raft(), senders, Arc::clone(&shared.heartbeats)));
    let send_errors = Arc::clone(&shared.send_errors);
    tasks.spawn("quorum", quorum_loss::step_down(raft(), options.timing.clone(), send_errors));

    // The write path.
    let writer = Writer {
        raft: raft(),
        leadership: shared.leadership.clone(),
        publisher: Arc::clone(&shared.publisher),
        heartbeats: Arc::clone(&shared.heartbeats),
        stamper: Stamper::new(Arc::clone(&parts.clock)),
    };
    tasks.spawn("sequencer", Arc::clone(&shared.sequencer).run(writer));
    let dispatcher = Dispatcher {
        outbox: Arc::clone(&shared.outbox),
        sequencer: Arc::clone(&shared.sequencer),
        leader: shared.leader.clone(),
        node: options.node,
        transport: transport(),
    };
    tasks.spawn("dispatcher", dispatcher.run());

    // The read path.
    let rounds = Rounds {
        raft: raft(),
        log: shared.log.clone(),
        publisher: Arc::clone(&shared.publisher),
        leader: shared.leader.clone(),
        node: options.node,
        transport: transport(),
        acknowledgements: Arc::clone(&shared.acknowledgements),
        last_supporters: Mutex::default(),
    };
    tasks.spawn("reads", Arc::clone(&shared.reads).run(rounds));

    // The heartbeats of this node to the leader.
    let describing = Arc::clone(shared);
    let acknowledging = Arc::clone(shared);
    let facts = options.facts.clone();
    let reporter = Reporter {
        heartbeats: Arc::clone(&shared.heartbeats),
        leader: shared.leader.clone(),
        node: options.node,
        transport: transport(),
        describe: Box::new(move |wall| Heartbeat {
            incarnation: describing.incarnation,
            disk: describing.disk,
            facts: facts.clone(),
            wall,
            checksum: describing.store.checksums().last().copied(),
            applied: describing.publisher.view().index(),
            disk_nearly_full: describing.sequencer.disk_nearly_full(),
            unused: None,
        }),
        acknowledge: Box::new(move |heartbeat| acknowledging.acknowledge(heartbeat)),
    };
    tasks.spawn("heartbeats", reporter.run());

    let trigger = snapshot_trigger::run(raft(), shared.store.clone(), options.timing.clone());
    tasks.spawn("snapshots", trigger);
    tasks.spawn("disk", self_check::watch_disk(Arc::clone(shared)));
    tasks.spawn("syncs", self_check::watch_syncs(Arc::clone(shared)));
    tasks.spawn("clock", self_check::watch_clock(Arc::clone(shared)));
    tasks.spawn("raft", self_check::watch_raft(Arc::clone(shared), Arc::clone(&parts.fatal)));
    tasks.spawn("identity", bootstrap::remember_cluster(Arc::clone(shared), Arc::clone(&parts.fatal)));

    // A node that behaves like the first release lacks these tasks.
    if options.newest > versions::FIRST {
        let refreshing = refresh::run(Arc::clone(shared), transport(), options.seeds.clone());
        tasks.spawn("peers", refreshing);
        tasks.spawn("upgrades", upgrades::report(Arc::clone(shared), transport()));
        tasks.spawn("last leader", last_leader::keep(Arc::clone(shared)));
    }

    let bootstrapper = Bootstrap {
        node: options.node,
        voters: options.voters.clone(),
        raft: raft(),
        transport: transport(),
        entropy: Arc::clone(&parts.entropy),
        handle: ClusterHandle { shared: Arc::clone(shared) },
    };
    tasks.spawn("founding", bootstrapper.run());
}

impl NodeCore {
    /// Whether this node believes that it leads.
    pub(crate) fn leads(&self) -> bool {
        self.leadership.borrow().is_some()
    }

    /// Whether a leader is known and acknowledges this node.
    pub(crate) fn has_acknowledging_leader(&self) -> bool {
        self.leader.borrow().is_some() && self.heartbeats.is_acknowledged()
    }

    pub(crate) async fn not_leader(&self) -> ForwardError {
        let leader =
            self.raft.current_leader().await.map(NodeId).filter(|leader| *leader != self.incarnation.node);
        ForwardError::NotLeader { leader }
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.store
            .identity()
            .get()
            .cluster
            .or_else(|| self.publisher.view().state().cluster.map(|cluster| cluster.id))
    }
}
