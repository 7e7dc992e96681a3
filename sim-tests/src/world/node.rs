//! One incarnation of a server: the real store, actors, gateway and API on a simulated machine, and the tasks
//! that observe it.

use std::{
    io,
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use capstan_api::{
    Api, ApiParts,
    ports::{Authorities, NodeHealth},
};
use capstan_client::cluster::Diagnosis;
use capstan_model::{
    cluster::{
        members::{Authority, KeyHash},
        settings::PlainHttp,
    },
    ids::NodeId,
    machine::{
        sha256,
        versions::{self, UpgradeChoice},
    },
    processes::lrp::isolation::Isolation,
    requests::spec_store::SpecFile,
    sometimes,
    time::Timestamp,
};
use capstan_node::{
    actors::leader::backups::BackupTools,
    actors::{self, Alarm, Tools, callbacks::Callbacks, leader::liveness},
    net::{
        blobs::BlobStore,
        gateway::{Gateway, GatewayParts},
        keyring::Keyring,
        link::ServerLink,
    },
    rpc::{
        node_status::AskedNodes,
        tries::{AllTries, Tries, TryList},
    },
    server::{shutdown::lost, specs::seed},
    work::{
        cell::CellTools,
        executor::{Executor, lease},
        instance::monitor::check_permits,
        jobs::JobTypes,
    },
};
use capstan_raft_store::{
    cluster::{self, NodeEnvironment, Options, StartedCluster},
    engine::Disk,
    handle::ClusterHandle,
    peer::{KnownPeer, NodeFacts, Transport},
    ports::{Entropy, FatalSink},
    runtime,
};
use capstan_testing::api::{self, FixedSpecs};
use futures::future::BoxFuture;
use tokio::sync::mpsc;

use super::{
    Ground, Machines,
    clock::{MachineClock, SimEntropy},
    machine::{Machine, Setup},
    names::ResolvingTransport,
    peers::PeerServices,
};
use crate::{
    blob_load,
    certificate_load::SimIssuer,
    data_load::cell::SimVolumes,
    disk::Loss,
    guardian::{SimContainers, SimDrivers, SimExecutor, SimRegistry},
    invariants::ready_nodes_replicate,
    log_load,
    net::{Job, Place, Services},
    oracle::{self, Observation, Oracle},
    repeatable::Repeatable,
    secret_load::keys::SimKeyFile,
};

/// Clients may trust a former authority for this time.
const FORMER_AUTHORITY: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The parts of one incarnation.
pub(crate) struct NodeParts {
    pub(super) node: Place,
    pub(super) incarnation_no: u64,
    pub(super) machines: Arc<Machines>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) blob_disk: Arc<dyn Disk>,
    pub(super) setup: Setup,
    pub(super) clock: Arc<MachineClock>,
    pub(super) executor: SimExecutor,
    pub(super) drivers: SimDrivers,
    /// Whether its guardian is a service of its own.
    pub(super) has_service: bool,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) entropy_seed: u64,
    pub(super) ground: Ground,
}

impl NodeParts {
    /// Starts the node, and runs the work that arrives, until its tasks are dropped.
    pub(super) async fn run(mut self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        let resolving = ResolvingTransport::new(&self.machines, self.node, &self.transport);
        if let Some(resolving) = &resolving {
            self.transport = Arc::new(resolving.clone());
        }

        // Start the Raft store.
        let entropy = Arc::new(SimEntropy::new(self.entropy_seed));
        let parts = NodeEnvironment {
            clock: Arc::clone(&self.clock) as _,
            entropy: Arc::clone(&entropy) as _,
            disk: Arc::clone(&self.disk),
            transport: Arc::clone(&self.transport),
            fatal: Arc::new(Fatal {
                node: self.node,
                incarnation_no: self.incarnation_no,
                machines: Arc::clone(&self.machines),
            }),
        };
        let job_types = self.ground.job_types(self.node);
        let endpoint = &self.setup.endpoint;
        let facts = NodeFacts {
            peer_address: Arc::clone(&endpoint.address),
            http_address: format!("node-{}:8641", self.node).into(),
            slots: self.ground.slots,
            job_types: job_types.names().map(Into::into).collect(),
        };
        let options = Options {
            node: NodeId(self.node),
            voters: self.founders().map(NodeId).collect(),
            facts,
            timing: self.ground.timing.clone(),
            key: endpoint.key,
            newest: endpoint.newest,
            peers: self.configured_peers(),
            seeds: self.setup.seeds.clone(),
        };
        // A start records when this binary first ran. Backdate that, so that the version is raised within the run.
        self.clock.set_behind(self.ground.versions.install_time_backdating());
        let started = cluster::start(options, parts).await;
        self.clock.set_behind(Duration::ZERO);
        let StartedCluster { handle, peers } = match started {
            Ok(started) => started,
            Err(error) => return self.report_failed_start(&error),
        };
        self.raise_version_at_once(&handle);
        let watcher = self.watcher();

        // From here on, the parts start in the same order as in a real node.
        let keeps_instances = self.has_service && handle.view().state().allows(versions::UPDATES);
        let executor: Arc<dyn Executor> = Arc::new(self.executor.with_kept_units(keeps_instances));
        if executor.begin(handle.incarnation()).await.is_err() || self.drivers.take_over().await.is_err() {
            return; // The machine has lost its power.
        }
        handle.begin_reports();
        if let Some(resolving) = resolving {
            runtime::spawn(resolving.follow(handle.clone()));
        }
        runtime::spawn(lease::follow(handle.lease(), Arc::clone(&executor)));
        runtime::spawn(ready_nodes_replicate::watch(
            Arc::clone(&self.machines.oracle),
            handle.clone(),
            Arc::clone(&self.clock) as _,
            self.ground.timing.clone(),
        ));

        // Create the cell, the keyring and the blob store.
        let authorities = Arc::new(RandomAuthorities(Arc::clone(&entropy)));
        let transfers = self.drivers.transfers();
        let mut cell = self.ground.cell(self.node, self.drivers);
        let volumes =
            self.ground.has_repository.then(|| SimVolumes::new(&self.machines, transfers, entropy.u64()));
        if let Some(volumes) = &volumes {
            cell.transfers = Some(Arc::new(volumes.clone()));
            cell.readers = Some(Arc::new(volumes.clone()));
        }
        let api_parts = api::parts(&handle, Arc::clone(&self.clock) as _, Arc::clone(&entropy) as _);
        let Watcher { node, incarnation_no, machines } = watcher.clone();
        let keys = Box::new(SimKeyFile { machines, node, incarnation_no });
        let keyring =
            Keyring::open(keys, handle.clone(), Arc::clone(&self.transport), Arc::clone(&entropy) as _);
        let keyring = keyring.expect("the simulated file can be read");
        runtime::spawn(keyring.clone().follow());
        let machine = self.machines.machine(self.node);
        let blobs = BlobStore::new(
            handle.clone(),
            Arc::clone(&self.transport),
            self.blob_disk,
            blob_load::CHUNK_BYTES,
        );
        runtime::spawn(blobs.clone().follow(Arc::clone(&self.clock) as _));
        let link = ServerLink::new(
            handle.clone(),
            Arc::new(keyring.clone()),
            blobs.clone(),
            Arc::clone(&entropy) as _,
        );
        *machine.server_link() = Some(Arc::new(link));

        // Create the gateway for workers, and the parts of the API.
        let mut api_parts =
            ApiParts { secret_keys: Arc::new(keyring.clone()), blobs: Arc::new(blobs.clone()), ..api_parts };
        if let Some(stand_ins) = &self.ground.stand_ins {
            api_parts.image_tags = Arc::clone(stand_ins) as _;
        } else if self.ground.has_registry {
            api_parts.image_tags = Arc::new(SimRegistry);
        }
        let gateway = Gateway::start(GatewayParts {
            cluster: handle.clone(),
            transport: Arc::clone(&self.transport),
            secret_keys: Arc::clone(&api_parts.secret_keys),
            blobs: blobs.clone(),
            clock: Arc::clone(&self.clock) as _,
            entropy: Arc::clone(&entropy) as _,
            timing: self.ground.timing.clone(),
        });
        let tries = machine.tries(TryList::State(handle.clone()), &executor, &job_types);
        if self.ground.logs.clients > 0 {
            let transport = gateway.transport(Arc::clone(&self.transport));
            let all = Arc::new(AllTries { own: tries.clone(), me: NodeId(self.node), transport });
            runtime::spawn(Arc::clone(&all).prune_logs(handle.clone(), log_load::PRUNE_EVERY));
            api_parts.job_output = all;
        }
        let transport = Arc::clone(&self.transport);
        api_parts.other_nodes = Arc::new(AskedNodes { me: NodeId(self.node), transport, keeper: None });
        let backups = Arc::<OnceLock<BackupTools>>::default();
        if let Some(volumes) = &volumes {
            let tools = backups.get_or_init(|| volumes.backup_tools(&cell, Arc::clone(&self.transport) as _));
            api_parts.repositories = Arc::clone(&tools.repositories);
            api_parts.captures = Arc::clone(&tools.captures);
        }

        // The peer services and the actors refer to the API, which is created after them.
        let own_api = Arc::<OnceLock<Api>>::default();
        let peers = Arc::new(PeerServices {
            store: peers,
            keyring,
            blobs: blobs.clone(),
            gateway: gateway.clone(),
            tries,
            volumes: volumes.map(|volumes| (volumes, cell.clone())),
            api: Arc::clone(&own_api),
        });
        let tools = Tools {
            api: Arc::clone(&own_api),
            backups,
            alarm: Alarm::default(),
            cluster: handle.clone(),
            executor,
            jobs: job_types.clone(),
            specs: Arc::default(),
            secret_keys: Arc::clone(&api_parts.secret_keys),
            blobs: blobs.clone(),
            clock: Arc::clone(&self.clock) as _,
            cell: Some(cell),
            issuer: Arc::new(SimIssuer(Arc::clone(&self.machines.oracle))),
            callbacks: Arc::new(CallbackReceivers {
                entropy: Arc::clone(&entropy),
                oracle: Arc::clone(&self.machines.oracle),
            }),
            entropy: Arc::clone(&entropy) as _,
            owner_lost_after: self.ground.timing.owner_lost_after,
            kill: self.ground.timing.kill,
            cell_silent_after: liveness::cell_silent_after(&self.ground.timing),
            authorities: Arc::clone(&authorities) as _,
            // These are the values for clusters of one bootstrap node, and of several.
            plain_http: if self.ground.nodes == 1 { PlainHttp::Loopback } else { PlainHttp::Anywhere },
            backup_first: None,
            state_bytes_max: self.ground.budget.bytes_of(self.node),
            workers: gateway.roster(),
            name: format!("server-{}", self.node).into(),
        };
        let directory = self.ground.specs.of(self.node).clone();
        let api = Api::new(ApiParts {
            workflows: Arc::new(FixedSpecs(directory.specs)),
            job_types: Arc::new(job_types),
            authorities,
            health: Arc::new(Health(gateway.clone())),
            ..api_parts
        });

        // Serve clients and peers, and start the observers and the actors.
        self.machines
            .handles
            .lock()
            .expect("nothing panics while holding it")
            .insert(self.node, handle.clone());
        own_api.get_or_init(|| api.clone());
        let services = Services { peers, api, gateway, cluster: handle.clone() };
        self.machines.net.serve(self.node, self.incarnation_no, services);
        if !directory.files.is_empty() {
            runtime::spawn(seed(watcher.clone(), directory.files, handle.clone()));
        }
        runtime::spawn(watch_published(watcher.clone(), handle.clone()));
        runtime::spawn(watch_leadership(watcher.clone(), handle.clone()));
        runtime::spawn(end_when_rejected(watcher.clone(), handle));
        tokio::task::spawn_local(watcher.run_actors(actors::run(tools)));
        while let Some(job) = jobs.recv().await {
            runtime::spawn(job());
        }
    }

    /// The bootstrap nodes of the cluster if this node is one of them, and an empty range otherwise.
    fn founders(&self) -> RangeInclusive<Place> {
        let is_founder = self.node <= self.ground.nodes;
        let last = if is_founder { self.ground.nodes } else { 0 };
        1..=last
    }

    /// The other bootstrap nodes, as the configuration of this node names them. A node that bootstraps a cluster alone,
    /// or joins one, needs no such configuration.
    fn configured_peers(&self) -> Vec<KnownPeer> {
        let others = self.founders().filter(|place| *place != self.node);
        let known = |place| {
            let address = self.machines.machine(place).setup().endpoint.address;
            KnownPeer { node: NodeId(place), key: None, address }
        };
        others.map(known).collect()
    }

    /// A new cluster gets the newest version at once, except in runs that are about versions.
    fn raise_version_at_once(&self, handle: &ClusterHandle) {
        let is_old = handle.view().state().version() < self.ground.versions.final_server_version();
        if self.node == 1 && is_old && !self.ground.versions.is_on() {
            // If the disk has failed, the node stops by itself.
            let _ = handle.set_choice(UpgradeChoice::Now);
        }
    }

    pub(super) fn watcher(&self) -> Watcher {
        Watcher { node: self.node, incarnation_no: self.incarnation_no, machines: Arc::clone(&self.machines) }
    }

    /// Reports that the node could not start, with the whole chain of causes. The oracle treats that as a violation
    /// unless a fault explains it.
    fn report_failed_start(&self, error: &(dyn std::error::Error + 'static)) {
        let causes = std::iter::successors(Some(error), |error| error.source());
        let reason = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        self.machines.stopped(
            self.node,
            self.incarnation_no,
            "a node starts on what a crash has left",
            &reason,
        );
    }
}

impl Machine {
    pub(super) fn tries(&self, list: TryList, executor: &Arc<dyn Executor>, jobs: &JobTypes) -> Tries {
        Tries { list, executor: Arc::clone(executor), jobs: jobs.clone(), logs: Arc::clone(&self.logs) as _ }
    }
}

impl Ground {
    pub(super) fn job_types(&self, node: Place) -> JobTypes {
        let mut job_types = JobTypes::built_in();
        job_types.add(Arc::new(Repeatable));
        if self.volumes.runs_jobs_in_images(node) {
            job_types.enable_containers(Arc::new(SimContainers));
        }
        if let Some(stand_ins) = &self.stand_ins {
            stand_ins.add_job_types(&mut job_types);
        }
        job_types
    }

    /// Builds the cell of a node from the plan's resources and the simulated drivers.
    pub(super) fn cell(&self, node: Place, drivers: SimDrivers) -> CellTools {
        let mut rootfs = self.cells.rootfs(node);
        if self.volumes.lacks_images(node) {
            rootfs.schemes.clear();
        }
        if self.stand_ins.is_some() {
            // The manifests of a trial are written for real cells, whose preloaded rootfs is `host`.
            rootfs.preloaded = vec!["host".into()];
        }
        CellTools {
            zone: self.cells.zone(node),
            capacity: self.cells.capacity(),
            rootfs,
            isolation: Isolation::default(),
            transfers: Some(Arc::new(drivers.transfers())),
            drivers: Arc::new(drivers),
            readers: None,
            captures: Default::default(),
            pauses: Default::default(),
            checks: check_permits(),
            shutdown: Default::default(),
        }
    }
}

impl Machines {
    /// Handles a node that has stopped by itself. This is legal only if its disk has failed or is damaged, if
    /// its program is too old for the cluster, or if the cluster has removed it.
    pub(super) fn stopped(&self, node: Place, incarnation_no: u64, invariant: &str, reason: &str) {
        if !self.is_current(node, incarnation_no) {
            return;
        }
        self.trace.event(node, "stopped", &[], &[]);
        if self.disk(node).has_failed() || self.needs_repair(node) {
            self.allow_stop_and_restart(node);
        }
        self.replace_old_program(node);
        let may_stop = self.is_to_start_again(node) || self.is_damaged_for_good(node) || self.is_gone(node);
        if !may_stop {
            self.oracle.violated(invariant, format!("node {node}: {reason}"));
        }
        self.strike(node, Loss::Process);
    }

    /// Installs the newest program on a node, and starts it again, if the cluster has a version that the
    /// program of the node does not know.
    fn replace_old_program(&self, node: Place) {
        let machine = self.machine(node);
        if machine.setup().endpoint.newest < self.oracle.committed_state().version() {
            sometimes!("an old program stops, because the cluster has a version that it does not know");
            machine.set_up(|setup| setup.endpoint.newest = versions::NEWEST);
            self.allow_stop_and_restart(node);
        }
    }
}

/// Observes one incarnation for the oracle.
#[derive(Clone)]
pub(super) struct Watcher {
    pub(super) node: Place,
    pub(super) incarnation_no: u64,
    pub(super) machines: Arc<Machines>,
}

impl Watcher {
    /// Runs the node's actors, which never end by themselves.
    pub(super) async fn run_actors(self, actors: impl Future<Output = ()>) {
        actors.await;
        self.machines.stopped(
            self.node,
            self.incarnation_no,
            "actors end with their node",
            "the actors have ended",
        );
    }
}

/// Ends the incarnation once the cluster has declared it lost, or has removed its node, as a real node does.
async fn end_when_rejected(watcher: Watcher, handle: ClusterHandle) {
    let is_removed = tokio::select! {
        biased;
        () = handle.removed() => true,
        () = lost::declared(handle.clone()) => false,
    };
    let Watcher { node, incarnation_no, machines } = watcher;
    if !machines.is_current(node, incarnation_no) {
        return;
    }
    if is_removed {
        sometimes!("a node learns that it was removed, and ends");
        machines.remove_from_world(node);
    } else {
        machines.trace.event(node, "declared lost", &[incarnation_no], &[]);
        machines.crash_and_restart(node, Loss::Process);
    }
}

/// Gives the files of the node's directory to a cluster without specs, as a real node does.
async fn seed(watcher: Watcher, files: Arc<[SpecFile]>, handle: ClusterHandle) {
    if let Err(rejection) = seed::seed(&files, &handle).await {
        let found = format!("node {}: {rejection}", watcher.node);
        watcher.machines.oracle.violated("a new cluster takes the specs of a node's directory", found);
    }
}

/// Shows each state that this incarnation publishes to the oracle, and any bugs that it has counted. Returns when the
/// incarnation ends.
async fn watch_published(watcher: Watcher, handle: ClusterHandle) {
    let Watcher { node, incarnation_no, machines } = watcher;
    let mut applied = handle.watch();
    loop {
        applied.borrow_and_update();
        if !machines.is_current(node, incarnation_no) {
            return;
        }
        oracle::published(&machines.oracle, node, incarnation_no, &handle.view());
        let bugs = handle.status().bugs;
        if bugs > 0 {
            machines.oracle.observe(&Observation::Bugs { node, bugs });
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Tells the oracle each term in which this incarnation leads. Returns when the incarnation ends.
async fn watch_leadership(watcher: Watcher, handle: ClusterHandle) {
    let Watcher { node, incarnation_no, machines } = watcher;
    let mut leadership = handle.leadership();
    loop {
        let led_term = *leadership.borrow_and_update();
        if !machines.is_current(node, incarnation_no) {
            return;
        }
        if let Some(term) = led_term {
            machines.oracle.observe(&Observation::Leads { node, term });
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Stops this node, and not the simulator.
struct Fatal {
    node: Place,
    incarnation_no: u64,
    machines: Arc<Machines>,
}

impl FatalSink for Fatal {
    fn fatal(&self, reason: &str) {
        self.machines.stopped(
            self.node,
            self.incarnation_no,
            "a node stops by itself only when its disk has failed",
            reason,
        );
    }
}

/// A simulated machine has no problems of its own. The leader reports those of workers.
struct Health(Gateway);

impl NodeHealth for Health {
    fn not_ready(&self) -> Vec<String> {
        Vec::new()
    }

    fn alarms(&self) -> Vec<String> {
        Vec::new()
    }

    fn draining(&self) -> bool {
        false
    }

    fn machine(&self) -> Diagnosis {
        Diagnosis { workers: self.0.summary(), ..Diagnosis::default() }
    }
}

/// Authorities of random bytes. Nothing in the simulator reads a certificate.
struct RandomAuthorities(Arc<SimEntropy>);

impl Authorities for RandomAuthorities {
    fn make(&self, former: Option<&Authority>, now: Timestamp) -> Authority {
        // Nothing in the simulator parses certificates or keys, so 32 random bytes stand for each.
        let draw = || -> Bytes { (0..4).flat_map(|_| self.0.u64().to_le_bytes()).collect() };
        let certificate = draw();
        Authority {
            hash: KeyHash(sha256::of(&certificate)),
            certificate,
            key: draw(),
            former: former.map(|former| (former.certificate.clone(), now.after(FORMER_AUTHORITY))),
            signed_by_former: former.map(|_| draw()),
        }
    }
}

/// The receivers of callbacks. Some are busy, some are gone, and most accept the call. A URL may end with the status
/// to respond with, or with 0 for no response.
struct CallbackReceivers {
    oracle: Arc<Oracle>,
    entropy: Arc<SimEntropy>,
}

impl Callbacks for CallbackReceivers {
    /// Reports a callback to the oracle, and simulates its receiver. A URL that ends with a number gets that status, or
    /// no response for 0. Any other gets a random delay and a random result.
    fn post(&self, url: &str, body: String) -> BoxFuture<'static, io::Result<u16>> {
        self.oracle.observe(&Observation::CalledBack { url, body: &body });
        let last_segment = url.rsplit('/').next().unwrap_or_default();
        if let Ok(status) = last_segment.parse::<u16>() {
            let result = if status == 0 { Err(io::Error::other("nobody is there")) } else { Ok(status) };
            return Box::pin(std::future::ready(result));
        }

        // One random number gives both the delay (its remainder) and the result (its quotient).
        let draw = self.entropy.u64();
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(draw % 200)).await;
            match draw / 200 % 6 {
                0 => Err(io::Error::other("nobody is there")),
                1 => Ok(503),
                _ => Ok(200),
            }
        })
    }
}
