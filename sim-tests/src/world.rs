//! Real nodes on one thread, in virtual time. Each has its own set of tasks, which a crash drops.
//!
//! Faults can strike [`Machines`] from inside a node, for example when its storage fails. That freezes disk
//! and network at once. Later [`World`] drops the set of tasks. Their destructors run then, but have no
//! effect, as after a real kill.

mod clock;
mod guardians;
mod host;
mod machine;
mod node;
mod peers;
mod worker;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use capstan_model::{command, sometimes, versions};
use capstan_node::worker::connection::WorkerLink;
use capstan_raft_store::{
    handle::ClusterHandle,
    timing::{Timing, WorkerTiming},
    witness::Position,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::{LocalSet, spawn_local},
    time::Instant,
};

use self::host::Host;
pub(crate) use self::{
    clock::{EPOCH_NS, MachineClock, RIGHT, SimEntropy},
    machine::Machine,
    node::NodeParts,
    worker::is_copy,
};
use crate::{
    budget_load::BudgetLoad,
    disk::{Loss, SimDisk},
    guardian,
    instances::Instances,
    ledger::Broken,
    lrps::CellLoad,
    net::{Latency, Net, Place},
    oracle::{Observation, Oracle},
    processes::Processes,
    restart_load::RestartLoad,
    specs_load::Directories,
    trace::Trace,
    versions_load::VersionsLoad,
    volume_load::{VolumeLoad, directories::VolumeDirectories},
};

/// The pause before a supervisor starts a node again that has stopped by itself.
const STARTED_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The parts of the world that outlive the processes of the nodes.
pub struct Machines {
    pub net: Arc<Net>,
    pub oracle: Arc<Oracle>,
    trace: Arc<Trace>,
    /// The start of the run.
    start: Instant,
    /// The machine of each node, also of those that are gone.
    by_place: Mutex<BTreeMap<Place, Arc<Machine>>>,
    /// Nodes that the cluster has removed, or whose machine is lost. They are no part of the world any more.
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
    guardians: Mutex<BTreeMap<Place, guardian::Watch>>,
    struck: Notify,
    next_incarnation: AtomicU64,
}

impl Machines {
    /// Ends a node at once. From this moment on it has no effect.
    pub fn strike(&self, node: Place, loss: Loss) {
        let is_up =
            self.incarnations.lock().expect("nothing panics while holding it").remove(&node).is_some();
        if is_up {
            self.trace.event(node, if loss == Loss::Power { "power lost" } else { "killed" }, &[], &[]);
            for worker in
                self.workers().into_iter().filter(|worker| self.net.gateway_of(*worker) == Some(node))
            {
                self.oracle
                    .observe(&Observation::GatewayLost { worker, silent_after: self.timing.silent_after() });
            }
            self.net.disconnect(node, loss);
            self.disk(node).crash(loss);
            self.handles.lock().expect("nothing panics while holding it").remove(&node);
            self.links.lock().expect("nothing panics while holding it").remove(&node);
        }
        let has_guardian = self.strike_guardian(node, loss, is_up);
        if loss == Loss::Power && (is_up || has_guardian) {
            if !is_up {
                self.trace.event(node, "power lost without a node", &[], &[]);
            }
            self.processes.power_lost(node);
            self.instances.power_lost(node);
        }
        if is_up {
            self.oracle.crashed(node, loss);
            self.struck.notify_one();
        }
    }

    /// Cuts the power of all servers.
    pub fn strike_all(&self) {
        for node in self.net.nodes() {
            self.strike(node, Loss::Power);
        }
    }

    /// Whether this incarnation of the node still runs.
    pub fn is_current(&self, node: Place, incarnation_no: u64) -> bool {
        self.incarnation_of(node) == Some(incarnation_no)
    }

    /// The current incarnation of a node that is up.
    pub fn incarnation_of(&self, node: Place) -> Option<u64> {
        self.incarnations.lock().expect("nothing panics while holding it").get(&node).copied()
    }

    /// The handle of a node that has started.
    pub fn handle(&self, node: Place) -> Option<ClusterHandle> {
        self.handles.lock().expect("nothing panics while holding it").get(&node).cloned()
    }

    /// The link of a worker that has started.
    pub fn link(&self, worker: Place) -> Option<WorkerLink> {
        self.links.lock().expect("nothing panics while holding it").get(&worker).cloned()
    }

    /// All workers, up or down.
    pub fn workers(&self) -> Vec<Place> {
        self.workers.lock().expect("nothing panics while holding it").iter().copied().collect()
    }

    /// All servers, and then all workers.
    pub fn all(&self) -> Vec<Place> {
        self.net.nodes().chain(self.workers()).collect()
    }

    /// A server or a worker, up or down.
    pub(crate) fn any(&self, rng: &mut SmallRng) -> Place {
        let all = self.all();
        all[rng.random_range(0..all.len())]
    }

    pub(crate) fn is_worker(&self, node: Place) -> bool {
        self.machine(node).is_worker()
    }

    pub fn disk(&self, node: Place) -> Arc<SimDisk> {
        Arc::clone(&self.machine(node).disk)
    }

    /// The machine of a node.
    pub(crate) fn machine(&self, node: Place) -> Arc<Machine> {
        let by_place = self.by_place.lock().expect("nothing panics while holding it");
        Arc::clone(by_place.get(&node).expect("every node has a machine"))
    }

    /// Makes a machine that of a node. Returns `false` if another machine has this id.
    fn add(&self, node: Place, machine: Arc<Machine>) -> bool {
        let (disk, is_worker) = (Arc::clone(&machine.disk), machine.is_worker());
        match self.by_place.lock().expect("nothing panics while holding it").entry(node) {
            Entry::Occupied(_) => return false,
            Entry::Vacant(vacant) => vacant.insert(machine),
        };
        if is_worker {
            self.workers.lock().expect("nothing panics while holding it").insert(node);
        } else {
            self.oracle.watch_disk(node, disk);
            self.net.add(node);
        }
        true
    }

    /// An address that no machine has had.
    pub(crate) fn new_address(&self) -> Arc<str> {
        let number = self.next_address.fetch_add(1, Ordering::Relaxed);
        format!("host-{number}:8741").into()
    }

    /// Takes a node out of the world: the cluster has removed it, or its machine is lost. Its process ends.
    pub(crate) fn dismiss(&self, node: Place) {
        if self.gone.lock().expect("nothing panics while holding it").insert(node) {
            self.trace.event(node, "gone", &[], &[]);
            self.net.forget(node);
            self.workers.lock().expect("nothing panics while holding it").remove(&node);
        }
        self.strike(node, Loss::Process);
        self.end_units(node);
    }

    /// The servers that are no part of the world any more.
    pub(crate) fn gone(&self) -> Vec<Place> {
        let gone = self.gone.lock().expect("nothing panics while holding it").clone();
        gone.into_iter().filter(|node| !self.is_worker(*node)).collect()
    }

    fn is_gone(&self, node: Place) -> bool {
        self.gone.lock().expect("nothing panics while holding it").contains(&node)
    }

    /// Ends a node, and starts it again.
    pub(crate) fn begin_again(&self, node: Place, loss: Loss) {
        self.let_stop(node);
        self.strike(node, loss);
    }

    /// Allows a node to stop by itself. It then starts again.
    pub(crate) fn let_stop(&self, node: Place) {
        self.to_start_again.lock().expect("nothing panics while holding it").insert(node);
    }

    /// Makes the wall clock of a node wrong by this much.
    pub fn set_clock(&self, node: Place, off_ms: i64) {
        self.machine(node).clock.set_wall(off_ms);
        // The clocks of workers must not affect log time.
        if off_ms != 0 && !self.is_worker(node) {
            self.oracle.observe(&Observation::ClockOff { node });
        }
    }

    /// Sets the rate of a node's monotonic clock, in thousandths. Timers run at the true rate. Only readings
    /// of the clock change, which decide about leases and silence.
    pub(crate) fn set_clock_rate(&self, node: Place, rate: u32) {
        self.machine(node).clock.set_rate(rate);
        if rate != RIGHT && !self.is_worker(node) {
            self.oracle.observe(&Observation::RateOff);
        }
        if let Some(guardian) = self.guardians.lock().expect("nothing panics while holding it").get(&node) {
            guardian.clock_changed();
        }
    }

    /// Makes this many of a thousand processes fail to start on a machine, guardians included.
    pub(crate) fn set_scarcity(&self, node: Place, per_mille: u32) {
        self.machine(node).scarcity.store(per_mille, Ordering::Relaxed);
    }

    /// The leader, according to the nodes. If there are several, that of the highest term.
    pub fn leader(&self) -> Option<Place> {
        let handles = self.handles.lock().expect("nothing panics while holding it");
        let led = |handle: &ClusterHandle| *handle.leadership().borrow();
        let leaders = || handles.iter().filter_map(|(node, handle)| Some((led(handle)?, *node)));
        sometimes!("two nodes regard themselves as the leader", leaders().count() > 1);
        leaders().max().map(|(_, node)| node)
    }

    /// Notes that the data of a node is damaged for good. It may stop, and refuse to start.
    pub fn retire(&self, node: Place) {
        self.retired.lock().expect("nothing panics while holding it").insert(node);
        self.net.distrust(node);
        self.oracle.observe(&Observation::Damaged { node });
    }

    /// Notes that a part of a node's data is damaged. The node has to replace it by itself.
    pub(crate) fn hurt(&self, node: Place) {
        self.hurt.lock().expect("nothing panics while holding it").insert(node);
        self.oracle.observe(&Observation::Damaged { node });
    }

    /// Notes that a node has replaced its damaged data, or will never do so.
    pub(crate) fn end_repair(&self, node: Place) {
        self.hurt.lock().expect("nothing panics while holding it").remove(&node);
    }

    /// The nodes that still have to replace damaged data.
    pub(crate) fn hurt_nodes(&self) -> Vec<Place> {
        self.hurt.lock().expect("nothing panics while holding it").iter().copied().collect()
    }

    /// Whether no data of a node is damaged.
    pub(crate) fn is_sound(&self, node: Place) -> bool {
        !self.is_retired(node) && !self.is_hurt(node)
    }

    fn is_hurt(&self, node: Place) -> bool {
        self.hurt.lock().expect("nothing panics while holding it").contains(&node)
    }

    /// Keeps a node down after its current incarnation.
    pub fn end_with_this_incarnation(&self, node: Place) {
        self.last_incarnations.lock().expect("nothing panics while holding it").insert(node);
    }

    /// Ends the instances and tasks of nodes that never start again, as an operator does before replacing
    /// them. A node that its peers reject keeps running, like a partitioned one, and so do its instances.
    pub(crate) fn end_units_of_last_incarnations(&self) {
        let nodes = self.last_incarnations.lock().expect("nothing panics while holding it").clone();
        nodes.into_iter().for_each(|node| self.end_units(node));
    }

    /// Whether the data of a node is damaged for good.
    pub fn is_retired(&self, node: Place) -> bool {
        self.retired.lock().expect("nothing panics while holding it").contains(&node)
    }

    fn is_to_start_again(&self, node: Place) -> bool {
        self.to_start_again.lock().expect("nothing panics while holding it").contains(&node)
    }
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

/// The address of a node that founds the cluster. All others know it from their configuration.
fn address_of_founder(node: Place) -> Arc<str> {
    format!("node-{node}:8741").into()
}

/// The configuration of all nodes.
#[derive(Clone)]
pub struct Ground {
    /// The nodes that found the cluster.
    pub nodes: u64,
    /// Whether the members of the cluster change.
    pub are_members_changing: bool,
    /// The programs of the nodes.
    pub versions: VersionsLoad,
    /// The memory of the nodes.
    pub budget: BudgetLoad,
    /// The nodes that run images.
    pub volumes: VolumeLoad,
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
}

impl World {
    /// Creates the machines and the network. No node runs yet.
    pub fn new(seed: u64, ground: Ground, trace: Arc<Trace>) -> Self {
        let oracle = Oracle::new(Arc::clone(&trace));
        Self::with(seed, ground, trace, oracle)
    }

    /// A world without machines for a cluster that was made of the one here. The new cluster has its entries
    /// up to `last`, and `founding` is the entry that has made it.
    pub(crate) fn for_new_cluster(
        &self,
        seed: u64,
        last: u64,
        at: Position,
        founding: &command::Entry,
    ) -> Result<Self, Broken> {
        let (trace, last) = (&self.machines.trace, usize::try_from(last).expect("the log is in memory"));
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
        world.machines.net.call_like(&self.machines.net);
        Ok(world)
    }

    fn with(seed: u64, ground: Ground, trace: Arc<Trace>, oracle: Arc<Oracle>) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let net = Net::new(ground.latency, rng.random(), Arc::clone(&trace), Arc::clone(&oracle));
        let start = trace.started_at();
        let founders: Vec<_> = (1..=ground.nodes)
            .map(|node| {
                let newest = ground.versions.first_program(node, ground.nodes);
                (node, Machine::new(&mut rng, start, address_of_founder(node), newest))
            })
            .collect();
        let machines = Arc::new(Machines {
            net: Arc::clone(&net),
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
        spawn_local(world.clone().bury());
        world
    }

    /// Starts a node that is down.
    pub fn boot(&self, node: Place) {
        let is_kept_down =
            self.machines.kept_down.lock().expect("nothing panics while holding it").contains(&node);
        let had_its_last =
            self.machines.last_incarnations.lock().expect("nothing panics while holding it").contains(&node);
        if !is_kept_down && !had_its_last && !self.machines.is_gone(node) {
            self.start(node);
        }
    }

    /// Starts a node that is gone, on the data that it had.
    pub(crate) fn recall(&self, node: Place) {
        self.start(node);
    }

    fn start(&self, node: Place) {
        if self.machines.incarnation_of(node).is_some() {
            return;
        }
        self.bury_dead();
        let machine = self.machines.machine(node);
        let setup = machine.setup();
        let scarcity = machine.scarcity.load(Ordering::Relaxed);
        let needs_guardian = !self.machines.has_guardian(node);
        if scarcity > 0 && needs_guardian && self.rng.borrow_mut().random_ratio(scarcity, 1_000) {
            sometimes!("a node does not start, because its guardian cannot");
            self.machines.trace.event(node, "guardian not made", &[], &[]);
            return self.boot_later(node, STARTED_AGAIN_AFTER);
        }
        let incarnation_no = self.machines.next_incarnation.fetch_add(1, Ordering::Relaxed);
        self.machines.trace.event(node, "booted", &[incarnation_no], &[]);
        self.machines.oracle.booted(node, setup.endpoint.newest);
        self.machines
            .incarnations
            .lock()
            .expect("nothing panics while holding it")
            .insert(node, incarnation_no);
        let (jobs, given) = mpsc::unbounded_channel();
        let transport = self.machines.net.connect(node, incarnation_no, setup.endpoint.clone(), jobs);
        let (executor, drivers) = self.reach_guardian(node, incarnation_no, &machine);
        let started = NodeParts {
            node,
            incarnation_no,
            machines: Arc::clone(&self.machines),
            disk: machine.disk.handle(),
            setup,
            clock: Arc::clone(&machine.clock),
            executor,
            drivers,
            has_service: self.has_service(node),
            transport,
            entropy_seed: self.rng.borrow_mut().random(),
            ground: self.ground.clone(),
        };
        let tasks = LocalSet::new();
        if machine.is_worker() {
            tasks.spawn_local(started.run_worker(given));
        } else {
            tasks.spawn_local(started.run(given));
        }
        let host = Rc::new(Host::new(node, tasks, self.rng.borrow_mut().random()));
        self.hosts.borrow_mut().insert(node, Rc::clone(&host));
        let machines = Arc::clone(&self.machines);
        spawn_local(host.run(move || machines.is_current(node, incarnation_no)));
    }

    /// Notes that all faults have ended.
    pub(crate) fn make_peace(&self) {
        self.peace.send_replace(true);
    }

    /// Waits until all faults have ended.
    pub(crate) async fn peace(&self) {
        let mut peace = self.peace.subscribe();
        // The sender exists as long as this world.
        let _ = peace.wait_for(|is_peace| *is_peace).await;
    }

    /// Stops a node, and keeps it down until [`Self::release`].
    pub(crate) fn keep_down(&self, node: Place) {
        self.machines.kept_down.lock().expect("nothing panics while holding it").insert(node);
        self.machines.strike(node, Loss::Process);
    }

    /// Allows all nodes to start again.
    pub(crate) fn release(&self) {
        self.machines.kept_down.lock().expect("nothing panics while holding it").clear();
    }

    /// The servers without damaged data.
    pub fn serving(&self) -> Vec<Place> {
        self.machines.net.nodes().filter(|node| self.machines.is_sound(*node)).collect()
    }

    /// The periods of the nodes.
    pub fn timing(&self) -> &Timing {
        &self.ground.timing
    }

    /// Starts all nodes that are down.
    pub fn boot_all(&self) {
        self.machines.all().into_iter().for_each(|node| self.boot(node));
    }

    /// A machine with an empty disk, which belongs to no cluster yet.
    pub(crate) fn new_machine(&self) -> Arc<Machine> {
        let address = self.machines.new_address();
        Machine::new(&mut self.rng.borrow_mut(), self.machines.start, address, versions::NEWEST)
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

    /// Whether some nodes have older programs in this run.
    pub(crate) fn are_programs_changing(&self) -> bool {
        self.ground.versions.is_on()
    }

    /// The newest version that old programs know.
    pub(crate) fn old_version(&self) -> u32 {
        self.ground.versions.old_version
    }

    /// The number of nodes that have founded the cluster.
    pub(crate) fn founders(&self) -> u64 {
        self.ground.nodes
    }

    /// Starts a node after a while, if it is down then.
    pub fn boot_later(&self, node: Place, wait: Duration) {
        let world = self.clone();
        spawn_local(async move {
            tokio::time::sleep(wait).await;
            world.boot(node);
        });
    }

    /// Stops or continues the process of a node.
    pub fn set_paused(&self, node: Place, is_paused: bool) {
        if let Some(host) = self.hosts.borrow().get(&node) {
            host.set_paused(is_paused);
            match is_paused {
                true => self.machines.oracle.observe(&Observation::Paused { node }),
                false => self.machines.oracle.resumed(node),
            }
        }
    }

    /// Stops or continues a whole machine, like a host that pauses a virtual machine. Its monotonic clock
    /// stands still too.
    pub(crate) fn set_still(&self, node: Place, is_still: bool) {
        if is_still {
            self.machines.oracle.observe(&Observation::LeasesOff { node });
        }
        self.machines.set_clock_rate(node, if is_still { 0 } else { RIGHT });
        self.machines.set_guardian_still(node, is_still);
        self.set_paused(node, is_still);
    }

    /// Delays all reactions of a node by up to this much.
    pub(crate) fn set_slowness(&self, node: Place, late_max: Duration) {
        if let Some(host) = self.hosts.borrow().get(&node) {
            host.set_slowness(late_max);
        }
    }

    /// Cuts the power of all nodes for good.
    pub(crate) fn switch_off(&self) {
        let all = self.machines.all();
        all.iter().for_each(|node| self.machines.strike(*node, Loss::Power));
        all.into_iter().for_each(|node| self.keep_down(node));
        self.bury_dead();
    }

    /// Ends all nodes, at the end of a run.
    pub fn end(&self) {
        for node in self.machines.all().into_iter().chain(self.machines.gone()) {
            self.machines.strike(node, Loss::Process);
        }
        self.bury_dead();
    }

    /// Drops the tasks of nodes that were struck, for as long as the world exists. Starts nodes again that
    /// may stop by themselves.
    async fn bury(self) {
        loop {
            self.machines.struck.notified().await;
            self.bury_dead();
        }
    }

    fn bury_dead(&self) {
        let dead: Vec<(Place, Rc<Host>)> = {
            let mut hosts = self.hosts.borrow_mut();
            let dead: Vec<Place> =
                hosts.keys().copied().filter(|node| self.machines.incarnation_of(*node).is_none()).collect();
            dead.into_iter().filter_map(|node| Some((node, hosts.remove(&node)?))).collect()
        };
        for (node, host) in dead {
            host.bury();
            let starts_again =
                self.machines.to_start_again.lock().expect("nothing panics while holding it").remove(&node);
            if starts_again {
                self.boot_later(node, STARTED_AGAIN_AFTER);
            }
        }
    }
}
