//! A cluster of one server in virtual time, with a gateway, and workers that reach it through memory.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_api::ports::SecretKeys;
use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        members::{InvitationId, KeyHash},
        workers::{AdmitWorker, InviteWorkers, WorkersCommand},
    },
    ids::{DiskId, Incarnation},
    machine::{command::Command, reply::CommandOutput, versions},
    placement::assignment::{Assignment, HostReport},
    processes::{
        lrp::cell::{Capacity, RootfsProviders},
        task::{
            command::{DesireTask, PlaceTasks, TaskCommand, TaskPlacement},
            definition::TaskDefinition,
        },
    },
};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    peer::{KnownPeer, NodeFacts, PeerReply},
    ports::Clock,
    runtime::{self, JoinHandle},
    timing::Timing,
};
use capstan_testing::{
    VolatileDisk,
    alone::{self, FixedEntropy, NoPeers, VirtualClock},
    api::FixedKeys,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::{
    io::duplex,
    runtime::Builder,
    task::LocalSet,
    time::{sleep, timeout},
};

use crate::net::{
    blobs::{BlobStore, CHUNK_BYTES},
    gateway::{
        Gateway, GatewayParts, Stream,
        protocol::{FromWorker, Heartbeat, Hello, ToWorker},
        wire::{Wire, WireError},
    },
    link::{Link, ReportOutcome},
    worker::connection::{Dialer, DisconnectReason, WorkerLink, WorkerParts},
};

/// The key that [`alone`] gives its node.
pub(super) const SERVER_KEY: KeyHash = KeyHash([1; 32]);
const INVITATION: (InvitationId, SecretHash) = (InvitationId([1; 8]), SecretHash([2; 32]));

pub(super) struct World {
    pub(super) cluster: ClusterHandle,
    pub(super) gateway: Gateway,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) keys: Arc<dyn SecretKeys>,
}

#[derive(Clone, Copy)]
pub(super) struct Machine {
    pub(super) key: KeyHash,
    pub(super) incarnation: Incarnation,
}

pub(super) struct Worker {
    pub(super) link: WorkerLink,
    pub(super) task: JoinHandle<DisconnectReason>,
    pub(super) cable: Arc<Cable>,
}

/// Leads from a worker to the gateway.
pub(super) struct Cable {
    gateway: Gateway,
    key: KeyHash,
    /// The task of the newest session, and whether dialling fails.
    state: Mutex<(Option<JoinHandle<()>>, bool)>,
}

impl Cable {
    pub(super) fn set_cut(&self, is_cut: bool) {
        let mut state = self.state.lock().unwrap();
        state.0.take().iter().for_each(JoinHandle::abort);
        state.1 = is_cut;
    }
}

impl Dialer for Cable {
    fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<(Box<dyn Stream>, KeyHash)>> {
        let mut state = self.state.lock().unwrap();
        if state.1 {
            return ready(Err(io::Error::other("the cable is cut"))).boxed();
        }
        let (stream, session) = connect(&self.gateway, self.key);
        state.0 = Some(session);
        ready(Ok((stream, SERVER_KEY))).boxed()
    }
}

fn connect(gateway: &Gateway, key: KeyHash) -> (Box<dyn Stream>, JoinHandle<()>) {
    let (near, far) = duplex(4_096);
    let gateway = gateway.clone();
    (Box::new(near), runtime::spawn(async move { gateway.serve(Box::new(far), key).await }))
}

/// Runs a test, and fails it after two minutes of virtual time.
pub(super) fn run(test: impl AsyncFnOnce(World)) {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let _entered = runtime::enter(1);
    let limited = async { timeout(Duration::from_secs(120), test(World::start().await)).await };
    LocalSet::new().block_on(&runtime, limited).expect("the test ends");
}

pub(super) async fn assigned(link: &WorkerLink, holds: impl Fn(&Assignment) -> bool) {
    link.changes().wait_for(|_| holds(&link.assignment())).await.unwrap();
}

pub(super) async fn receive(wire: &mut Wire) -> Result<ToWorker, WireError> {
    loop {
        if let Some((message, _)) = wire.advance().await? {
            return Ok(message);
        }
    }
}

fn facts() -> NodeFacts {
    NodeFacts { peer_address: "".into(), http_address: "".into(), slots: 1, job_types: vec![] }
}

impl Machine {
    pub(super) fn hello(&self, index: u64) -> FromWorker {
        let incarnation = self.incarnation;
        let newest = versions::NEWEST;
        let release = "1".into();
        let hello = Hello { incarnation, disk: DiskId(1), facts: facts(), newest, release, index, hash: 0 };
        FromWorker::Hello(Box::new(hello), Heartbeat { sent: Duration::ZERO, has_alarm: false })
    }

    pub(super) fn restarted(self) -> Self {
        Self { incarnation: Incarnation { boot: self.incarnation.boot + 1, ..self.incarnation }, ..self }
    }
}

impl World {
    async fn start() -> Self {
        let clock: Arc<dyn Clock> = Arc::new(VirtualClock::default());
        let cluster = alone::start(Arc::new(VolatileDisk::default()), Arc::clone(&clock), &[]).await;
        capstan_testing::raise(&cluster, None).await;
        let keys: Arc<dyn SecretKeys> = Arc::new(FixedKeys::default());
        let gateway = Gateway::start(GatewayParts {
            cluster: cluster.clone(),
            transport: Arc::new(NoPeers),
            secret_keys: Arc::clone(&keys),
            blobs: BlobStore::new(
                cluster.clone(),
                Arc::new(NoPeers),
                Arc::new(VolatileDisk::default()),
                CHUNK_BYTES,
            ),
            clock: Arc::clone(&clock),
            entropy: Arc::new(FixedEntropy::default()),
            timing: Timing::default(),
        });
        runtime::spawn(admit_incarnations(cluster.clone(), gateway.clone()));
        let world = Self { cluster, gateway, clock, keys };
        let (id, hash) = INVITATION;
        let invite = InviteWorkers { id, hash, lifetime_secs: 3_600, uses: 9, terms: Default::default() };
        world.commit(Command::Workers(WorkersCommand::Invite(Box::new(invite)))).await;
        world
    }

    pub(super) async fn commit(&self, command: Command) -> CommandOutput {
        self.cluster.propose(command, ProposeOptions::progress()).await.unwrap().reply.unwrap()
    }

    pub(super) async fn admit(&self, number: u8) -> Machine {
        let (invitation, hash) = INVITATION;
        let key = KeyHash([100 + number; 32]);
        let admit = AdmitWorker { invitation, hash, key, name: "w".into(), newest: versions::NEWEST };
        let output = self.commit(Command::Workers(WorkersCommand::Admit(Box::new(admit)))).await;
        let CommandOutput::Admitted { node } = output else { panic!("{output:?}") };
        Machine { key, incarnation: Incarnation { node, boot: 1, nonce: 7 } }
    }

    pub(super) fn parts(&self, machine: Machine, dialer: Arc<dyn Dialer>) -> WorkerParts {
        WorkerParts {
            dialer,
            incarnation: machine.incarnation,
            disk: DiskId(1),
            facts: facts(),
            newest: versions::NEWEST,
            servers: vec![KnownPeer {
                node: self.cluster.node_id(),
                key: Some(SERVER_KEY),
                address: "s".into(),
            }],
            seeds: vec![],
            clock: Arc::clone(&self.clock),
            entropy: Arc::new(FixedEntropy::default()),
            timing: Timing::default(),
        }
    }

    /// Starts a worker that replies to each call with its request.
    pub(super) fn start_worker(&self, machine: Machine) -> Worker {
        let cable =
            Arc::new(Cable { gateway: self.gateway.clone(), key: machine.key, state: Mutex::default() });
        let (link, connection) = WorkerLink::new(self.parts(machine, Arc::clone(&cable) as _));
        let task = runtime::spawn(connection.run(Arc::new(|it| ready(PeerReply::Application(it)).boxed())));
        Worker { link, task, cable }
    }

    /// Starts a worker, and announces its cell.
    pub(super) async fn start_cell(&self, machine: Machine) -> Worker {
        let worker = self.start_worker(machine);
        assigned(&worker.link, |assignment| assignment.status.is_admitted).await;
        let announce = HostReport::Announce {
            zone: "z".into(),
            capacity: Capacity { memory_mb: 1, disk_mb: 1, containers: 99 },
            rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec![] },
            isolation: Default::default(),
            kept: vec![],
            network: None,
        };
        assert_eq!(worker.link.report(announce).await, Ok(ReportOutcome::Accepted));
        worker
    }

    /// A connection on which the test speaks for a machine.
    pub(super) fn wire(&self, machine: Machine) -> Wire {
        Wire::new(connect(&self.gateway, machine.key).0, usize::MAX)
    }

    /// Places a task on a machine, and returns the report of its end.
    pub(super) async fn place(&self, guid: &str, definition: TaskDefinition, on: Machine) -> HostReport {
        let definition = Arc::new(TaskDefinition { rootfs: "preloaded:host".into(), ..definition });
        let desire = DesireTask { guid: guid.parse().unwrap(), definition };
        self.commit(Command::Task(TaskCommand::Desire(Arc::new(desire)))).await;
        let task = self.cluster.view().state().tasks.get(guid).unwrap().clone();
        let placement =
            TaskPlacement { guid: task.guid.clone(), updated_at: task.updated_at, cell: on.incarnation };
        let place = PlaceTasks { placements: vec![placement], failures: vec![] };
        self.commit(Command::Task(TaskCommand::Place(Box::new(place)))).await;
        HostReport::TaskEnded {
            guid: task.guid.clone(),
            created_at: task.created_at,
            outcome: Default::default(),
        }
    }
}

/// Stands in for the liveness actor.
async fn admit_incarnations(cluster: ClusterHandle, gateway: Gateway) {
    loop {
        sleep(Duration::from_millis(100)).await;
        let joining = std::mem::take(&mut gateway.roster().table_if_leader(&cluster).unwrap().joining);
        for (joined, newest) in joining.into_values() {
            let command = Command::Workers(WorkersCommand::Joined { joined: Box::new(joined), newest });
            cluster.propose(command, ProposeOptions::progress()).await.unwrap().reply.unwrap();
        }
    }
}
