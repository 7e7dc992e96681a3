//! Real nodes on one thread, in virtual time. Each has its own set of tasks, which a crash drops.
//!
//! Faults can strike [`Machines`] from inside a node, for example when its storage fails. That freezes disk
//! and network at once. Later [`World`] drops the set of tasks. Their destructors run then, but have no
//! effect, as after a real kill.

mod clock;
mod conditions;
mod damage;
mod guardians;
mod host;
mod impairments;
mod machine;
mod machines;
mod names;
mod node;
mod peers;
mod supervisor;
mod worker;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use capstan_model::{ids::NodeId, machine::command};
use capstan_node::net::worker::connection::WorkerLink;
use capstan_raft_store::{
    handle::ClusterHandle,
    timing::{Timing, WorkerTiming},
    witness::Position,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    sync::{Notify, watch},
    task::spawn_local,
    time::Instant,
};

use self::host::Host;
pub(crate) use self::{
    clock::{EPOCH_NS, MachineClock, RIGHT, SimEntropy},
    machine::Machine,
    node::NodeParts,
    worker::is_copy,
};
pub use self::{
    conditions::Conditions,
    names::{Lookups, NameServer},
};
use crate::{
    budget_load::BudgetLoad,
    data_load::Storage,
    guardian,
    instances::Instances,
    ledger::Broken,
    log_load::LogLoad,
    lrps::CellLoad,
    net::{Latency, Net, Place},
    oracle::{Observation, Oracle},
    processes::Processes,
    restart_load::RestartLoad,
    specs_load::Directories,
    trace::Trace,
    trial::StandIns,
    versions_load::VersionsLoad,
    volume_load::{VolumeLoad, directories::VolumeDirectories},
};

/// The parts of the world that outlive the processes of the nodes.
pub struct Machines {
    pub net: Arc<Net>,
    pub names: Arc<NameServer>,
    pub oracle: Arc<Oracle>,
    trace: Arc<Trace>,
    /// The start of the run.
    pub(crate) start: Instant,
    /// The machine of each node, also of those that are gone.
    by_place: Mutex<BTreeMap<Place, Arc<Machine>>>,
    /// Nodes that the cluster has removed, or whose machine is lost. They are not part of the world any more.
    gone: Mutex<BTreeSet<Place>>,
    /// Counts the addresses of machines that came or moved later.
    next_address: AtomicU64,
    /// The current incarnation of each node that is up.
    incarnations: Mutex<BTreeMap<Place, u64>>,
    /// Nodes that may stop by themselves, and then start again: their disk has failed, or they were declared
    /// lost.
    to_start_again: Mutex<BTreeSet<Place>>,
    /// Nodes that stay down.
    kept_down: Mutex<BTreeSet<Place>>,
    /// Nodes that have to replace damaged data by themselves. Until then they may stop, and start again.
    hurt: Mutex<BTreeSet<Place>>,
    /// Nodes with other damage. They may refuse to start, and healing does not help.
    retired: Mutex<BTreeSet<Place>>,
    /// The nodes among them whose last incarnation has begun.
    last_incarnations: Mutex<BTreeSet<Place>>,
    handles: Mutex<BTreeMap<Place, ClusterHandle>>,
    /// The workers, up or down, without those that are gone. The network lists the servers.
    workers: Mutex<BTreeSet<Place>>,
    links: Mutex<BTreeMap<Place, WorkerLink>>,
    /// The periods of workers.
    timing: WorkerTiming,
    /// The processes of jobs that really run.
    pub processes: Arc<Processes>,
    /// The processes of instances and tasks that really run.
    pub instances: Arc<Instances>,
    pub(crate) directories: Arc<VolumeDirectories>,
    pub(crate) storage: Arc<Storage>,
    guardians: Mutex<BTreeMap<Place, guardian::Watch>>,
    struck: Notify,
    next_incarnation: AtomicU64,
}

/// The world of one run. Clones share it.
#[derive(Clone)]
pub struct World {
    /// The parts that faults can strike from inside a node.
    pub machines: Arc<Machines>,
    hosts: Rc<RefCell<BTreeMap<Place, Rc<Host>>>>,
    rng: Rc<RefCell<SmallRng>>,
    ground: Ground,
    peace: Rc<watch::Sender<bool>>,
}

/// The address of a node that bootstraps the cluster. All others know it from their configuration.
fn address_of_founder(node: Place) -> Arc<str> {
    format!("node-{node}:8741").into()
}

/// The configuration of all nodes.
#[derive(Clone)]
pub struct Ground {
    /// The nodes that bootstrap the cluster.
    pub nodes: u64,
    /// Whether the members of the cluster change.
    pub are_members_changing: bool,
    /// The programs of the nodes.
    pub versions: VersionsLoad,
    /// The memory of the nodes.
    pub budget: BudgetLoad,
    /// The nodes that run images.
    pub volumes: VolumeLoad,
    /// Without these clients, servers neither read output nor prune logs.
    pub logs: LogLoad,
    /// Whether the tags of images have digests.
    pub has_registry: bool,
    /// Whether servers can make backups of volumes.
    pub has_repository: bool,
    /// The guardians that outlive their nodes.
    pub restarts: RestartLoad,
    pub latency: Latency,
    /// The periods of the nodes.
    pub timing: Timing,
    /// The directories of request specs.
    pub specs: Directories,
    /// The number of jobs that a node runs at a time.
    pub slots: u32,
    /// The resources of each cell.
    pub cells: CellLoad,
    /// In a trial, these replace all programs, plugins and images.
    pub stand_ins: Option<Arc<StandIns>>,
}

impl World {
    /// Creates the machines and the network. No node runs yet.
    pub fn new(seed: u64, ground: Ground, trace: Arc<Trace>) -> Self {
        let oracle = Oracle::new(Arc::clone(&trace));
        Self::with(seed, ground, trace, oracle)
    }

    /// Creates a world without machines for a new cluster that is made from this one's data. Its log has this cluster's
    /// entries up to the index `last`, and then the entry `founding` at the position `at`.
    pub(crate) fn for_new_cluster(
        &self,
        seed: u64,
        last: u64,
        at: Position,
        founding: &command::Entry,
    ) -> Result<Self, Broken> {
        let trace = &self.machines.trace;
        let last = usize::try_from(last).expect("the log is in memory");
        let oracle = self
            .machines
            .oracle
            .with_log(|log| Oracle::of_new_cluster(Arc::clone(trace), &log[..last], (at, founding)))?;
        let ground = Ground {
            nodes: 0,
            are_members_changing: true,
            versions: VersionsLoad::default(),
            ..self.ground.clone()
        };
        trace.event(0, "new cluster", &[at.index], &[]);
        let world = Self::with(seed, ground, Arc::clone(trace), oracle);
        // Its nodes may still know addresses of the old cluster.
        let next = self.machines.next_address.load(Ordering::Relaxed);
        world.machines.next_address.store(next, Ordering::Relaxed);
        world.machines.net.copy_default_credentials(&self.machines.net);
        Ok(world)
    }

    /// Creates a world that reports to `oracle`, with the machines of the bootstrap nodes. Starts the tasks that run
    /// the network and clean up after crashes, but no node.
    fn with(seed: u64, ground: Ground, trace: Arc<Trace>, oracle: Arc<Oracle>) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        oracle.observe(&Observation::Configured(&ground.timing));
        let net = Net::new(ground.latency, rng.random(), Arc::clone(&trace), Arc::clone(&oracle));
        let start = trace.started_at();
        let founders: Vec<_> = (1..=ground.nodes)
            .map(|node| {
                let newest = ground.versions.initial_version_of(node, ground.nodes);
                (node, Machine::new(&mut rng, start, address_of_founder(node), newest))
            })
            .collect();

        let machines = Arc::new(Machines {
            net: Arc::clone(&net),
            names: Arc::default(),
            oracle: Arc::clone(&oracle),
            trace: Arc::clone(&trace),
            start,
            by_place: Mutex::default(),
            gone: Mutex::default(),
            next_address: AtomicU64::new(1),
            incarnations: Mutex::default(),
            to_start_again: Mutex::default(),
            kept_down: Mutex::default(),
            retired: Mutex::default(),
            hurt: Mutex::default(),
            last_incarnations: Mutex::default(),
            handles: Mutex::default(),
            workers: Mutex::default(),
            links: Mutex::default(),
            timing: ground.timing.workers(),
            processes: Arc::new(Processes::new(Arc::clone(&trace), Arc::clone(&oracle))),
            instances: Arc::new(Instances::new(Arc::clone(&trace), Arc::clone(&oracle))),
            directories: Arc::new(VolumeDirectories::new(Arc::clone(&trace), Arc::clone(&oracle))),
            storage: Arc::default(),
            guardians: Mutex::default(),
            struck: Notify::new(),
            next_incarnation: AtomicU64::new(1),
        });
        for (node, machine) in founders {
            machines.add(node, machine);
        }

        let world = Self {
            machines,
            hosts: Rc::default(),
            rng: Rc::new(RefCell::new(rng)),
            ground,
            peace: Rc::default(),
        };
        spawn_local(net.run());
        spawn_local(world.clone().reap_crashed_nodes());
        world
    }

    /// Notes that all faults have ended.
    pub(crate) fn note_faults_ended(&self) {
        self.peace.send_replace(true);
    }

    /// Waits until all faults have ended.
    pub(crate) async fn wait_until_faults_end(&self) {
        let mut peace = self.peace.subscribe();
        // The sender exists as long as this world.
        let _ = peace.wait_for(|is_peace| *is_peace).await;
    }

    /// The periods of the nodes.
    pub fn timing(&self) -> &Timing {
        &self.ground.timing
    }

    /// A machine with an empty disk, which belongs to no cluster yet.
    pub(crate) fn new_machine(&self) -> Arc<Machine> {
        self.new_machine_knowing(self.ground.versions.final_server_version())
    }

    /// The same with the binary of a worker.
    pub(crate) fn new_worker_machine(&self) -> Arc<Machine> {
        self.new_machine_knowing(self.ground.versions.worker_version())
    }

    fn new_machine_knowing(&self, newest: u32) -> Arc<Machine> {
        let address = self.machines.new_address();
        Machine::new(&mut self.rng.borrow_mut(), self.machines.start, address, newest)
    }

    /// Removes all data of a node that is down, and its key.
    pub(crate) fn wipe(&self, node: Place) {
        self.machines.machine(node).wipe(&mut self.rng.borrow_mut());
    }

    /// Makes a machine the node that the cluster has admitted, and starts it.
    pub(crate) fn add(&self, node: Place, machine: Arc<Machine>) {
        if self.machines.add(node, machine) {
            self.boot(node);
        } else {
            let found = format!("another machine was admitted as node {node} before");
            self.machines.oracle.violated("a new node gets an id of its own", found);
        }
    }

    /// Whether the members of the cluster change in this run.
    pub(crate) fn are_members_changing(&self) -> bool {
        self.ground.are_members_changing
    }

    /// Whether a node has moved together with all others, and the cluster has not yet recorded its new address. Until
    /// then it finds the others only through its seed.
    pub(crate) fn depends_on_seed(&self, node: Place) -> bool {
        let setup = self.machines.machine(node).setup();
        let state = self.machines.oracle.committed_state();
        let record = state.nodes.get(&NodeId(node));
        let is_recorded = record.is_some_and(|record| record.peer_address == setup.endpoint.address);
        !setup.seeds.is_empty() && !is_recorded
    }

    /// Whether some nodes have older binaries in this run.
    pub(crate) fn are_programs_changing(&self) -> bool {
        self.ground.versions.is_on()
    }

    /// The newest version that old binaries know.
    pub(crate) fn old_version(&self) -> u32 {
        self.ground.versions.old_version
    }

    /// The number of nodes that have bootstrapped the cluster.
    pub(crate) fn founders(&self) -> u64 {
        self.ground.nodes
    }
}
