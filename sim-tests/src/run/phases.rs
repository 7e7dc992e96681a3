//! The phases of a run: load and faults, healing, the end, and the verdict.

use std::{sync::Arc, time::Duration};

use capstan_model::{cluster::nodes::NodeRecord, ids::NodeId};
use capstan_raft_store::handle::View;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    task::{JoinHandle, JoinSet},
    time::Instant,
};

use super::{doctor, rest};
use crate::{
    auth_load::{self, AuthClients},
    backup_load::Backups,
    blob_load, budget_load, certificate_load, data_load,
    events::{self, Tailers},
    faults,
    history::{self, Call, Outcome, linearizable},
    invariants::{convergence_leaves_nothing, instances_match_desires, updates_end, volumes_keep_their_data},
    log_load,
    lrps::{Lrps, cleaner},
    members_load,
    net::Place,
    oracle::{Observation, Oracle},
    pages_load::Browsers,
    pipelines::Pipelines,
    plan::{Heal, Plan},
    requests::{Requests, control, verdict},
    restart_load,
    retention::{self, Readers},
    rollout_load::Rollouts,
    specs_load::SpecClients,
    stack_load,
    trace::Trace,
    versions_load::{self, NeverUpgraded},
    volume_load, worker_load,
    workload::{self, Load, Workload},
    world::{Machines, World},
};
use crate::{probes, secret_load};
use crate::{scenario, trigger_load};

/// A healed cluster must serve writes through every node within this time, and that of its elections and one
/// step of a snapshot. A node needs it to start and to be admitted again.
const ADMITTED_WITHIN: Duration = Duration::from_secs(6);
/// The clients of the run itself. They write through the healed majority, then through all nodes, and read at
/// the end.
const CORE_CHECKER: u64 = 1_000;
const CHECKER: u64 = 1_001;
const READER: u64 = 1_002;
/// Added to the seed for the clients that save backups, so that their choices change no others.
const SAVERS: u64 = 0xba4b;
/// The same for the browsers.
const BROWSERS: u64 = 0xb205;
/// The same for the new clusters at the end.
const NEW_CLUSTERS: u64 = 0x4e3c;
/// The same for the clients that update LRPs.
const UPDATERS: u64 = 0x0bda;
/// The same for the operators that restart nodes.
const RESTARTERS: u64 = 0x2e5a;
/// The same for the clients of pipelines.
const PIPELINES: u64 = 0x919f;
/// The same for the clients of volumes.
const VOLUMES: u64 = 0x701f;
/// The same for workers, and for their clients.
const WORKERS: u64 = 0x3013;
/// The same for the clients of the blob store.
const BLOBS: u64 = 0xb10b;
/// The same for the readers of logs.
const LOGS: u64 = 0x1065;
/// The same for the clients of a stack.
const STACKS: u64 = 0x57ac;
/// Every request of a healed cluster must end within this time. The longest has three jobs in a row with
/// eight retries, and may wait for slots behind many others.
const SETTLED_WITHIN: Duration = Duration::from_secs(600);
/// The same after a scenario, whose cases a fault or a restore may have cut short. A step may run for 15 minutes. An
/// update without a node and its revert each wait for ten.
const SCENARIO_SETTLED_WITHIN: Duration = Duration::from_mins(25);

/// The tailers of a run, until this is dropped.
struct Tailing {
    tailers: Tailers,
    _tasks: JoinSet<()>,
}

/// The browsers of a run. They stop when this value is dropped.
struct Browsing {
    browsers: Browsers,
    _tasks: JoinSet<()>,
}

/// The world of a run, and its clients.
pub(super) struct Participants<'a> {
    pub(super) plan: &'a Plan,
    pub(super) world: World,
    pub(super) trace: Arc<Trace>,
    pub(super) workload: Workload,
    pub(super) requests: Requests,
    pub(super) lrps: Lrps,
    pub(super) rollouts: Rollouts,
    pub(super) specs: SpecClients,
    pub(super) auth: AuthClients,
    pub(super) readers: Readers,
    pub(super) backups: Backups,
    pub(super) pipelines: Pipelines,
}

impl Participants<'_> {
    /// Runs all phases: starts the clients, injects the faults, heals the cluster, waits until all work has settled,
    /// and judges the results.
    pub(super) async fn run_phases<S, F>(&self, mut rng: SmallRng, scenario: S)
    where
        S: FnOnce(World, Workload) -> F,
        F: Future<Output = ()>,
    {
        let Self { plan, world, trace, workload, specs, auth, readers, .. } = self;
        let polling = tokio::task::spawn_local(world.clone().poll_conditions());
        // Random numbers for the newer clients, so that they do not change the choices of others.
        let mut newer_rng = SmallRng::seed_from_u64(plan.seed ^ 0x10ad);
        if plan.auth.clients > 0 || plan.scenario.is_some() {
            auth.set_up(newer_rng.random()).await;
        }

        // Start the clients, and let the workers join.
        let mut clients: Vec<_> = (1..=plan.load.clients)
            .map(|id| tokio::task::spawn_local(workload.client(id, rng.random()).run(plan.load.clone())))
            .collect();
        let tailing = self.tail();
        let browsing = self.browse();
        clients.extend((1..=plan.auth.clients).map(|id| {
            tokio::task::spawn_local(auth.client(id, newer_rng.random()).run(plan.auth.think_max))
        }));
        clients.extend((0..plan.retention.clients).map(|_| {
            tokio::task::spawn_local(readers.client(newer_rng.random()).run(plan.retention.think_max))
        }));
        let trimming = plan
            .retention
            .keeps_few()
            .then(|| tokio::task::spawn_local(retention::keep_few(world.clone(), plan.retention.clone())));
        clients.extend((1..=plan.specs.clients).map(|id| {
            tokio::task::spawn_local(specs.client(id, newer_rng.random()).run(plan.specs.think_max))
        }));
        if plan.specs.has_projects {
            clients.push(tokio::task::spawn_local(specs.clone().push_for_projects(plan.specs.think_max)));
        }
        clients.extend(self.spawn_work_clients(&mut rng));
        let joining = worker_load::join_all(world.clone(), plan.workers.machines, plan.seed ^ WORKERS);
        let joining = tokio::task::spawn_local(joining);
        let mut scenario_cluster = None;
        if plan.scenario.is_some() {
            let has_faults = plan.has_faulty_scenario();
            scenario_cluster = Some(
                scenario::Cluster::set_up(world.clone(), Arc::clone(trace), plan.seed, has_faults).await,
            );
        }

        // Inject the faults while the operators and the scenario run.
        let fault_injector = tokio::task::spawn_local(faults::carry_out(
            world.clone(),
            Arc::clone(trace),
            plan.schedule.clone(),
        ));
        let operators = self.operate(newer_rng.random());
        let story = scenario(world.clone(), workload.clone());
        tokio::join!(tokio::time::sleep(plan.safety), story);
        if let Some((cluster, name)) = scenario_cluster.zip(plan.scenario.as_ref()) {
            cluster.run(name).await;
        }
        fault_injector.abort();
        drop(operators);
        // The aborted task ends its faults only when it is dropped, so wait for that. Otherwise a fault that wakes in
        // this instant would outlast the healing.
        drop(fault_injector.await);

        // Heal a majority first if the plan says so, and then all nodes.
        let mut undraining = None;
        if plan.heal == Heal::CoreFirst {
            let core = faults::heal_majority(world, &mut rng);
            trace.event(0, "core healed", &core, &[]);
            world.machines.oracle.tell(format!("the faults end for the nodes {core:?}"));
            undraining = Some(tokio::task::spawn_local(faults::keep_undrained(world.clone())));
            self.check_writes_succeed(&core, 4 * self.election_time(), CORE_CHECKER, rng.random()).await;
        }
        trace.event(0, "healed", &[], &[]);
        world.machines.oracle.tell("all faults end".to_owned());
        faults::heal(world);
        let undraining =
            undraining.unwrap_or_else(|| tokio::task::spawn_local(faults::keep_undrained(world.clone())));
        let mut cleaning_up = JoinSet::new();
        if plan.has_faulty_scenario() {
            cleaning_up.spawn_local(scenario::clean_up(world.clone()));
        }
        self.settle_servers().await;
        worker_load::settle(world, joining).await;

        // Stop the clients, and check that every node serves.
        browsing.browsers.stay(world.serving());
        self.close_loads();
        if let Some(trimming) = trimming {
            trimming.abort();
        }
        for client in clients {
            client.await.expect("clients do not panic");
        }
        self.check_writes_succeed(&world.serving(), self.election_time(), CHECKER, rng.random()).await;
        self.read_everything(&plan.load, rng.random()).await;

        // Let the remaining work of each load end, and check the cluster at rest.
        data_load::settle(world).await;
        stack_load::settle(world).await;
        let cleaning = tokio::task::spawn_local(cleaner::clean(world.clone()));
        let approving = tokio::task::spawn_local(control::cleaner::clean(world.clone()));
        trigger_load::settle(&mut self.pipelines.client(plan.seed)).await;
        if plan.pipelines.secrets > 0 {
            certificate_load::settle(&mut self.pipelines.client(plan.seed)).await;
        }
        secret_load::settle(world).await;
        let settled_within = if plan.scenario.is_some() { SCENARIO_SETTLED_WITHIN } else { SETTLED_WITHIN };
        settle(world, settled_within).await;
        // The clean-up keeps resetting all settings, which would undo the changes of the next two checks.
        drop(cleaning_up);
        log_load::settle(world, plan.seed ^ LOGS).await;
        blob_load::settle(world).await;
        approving.abort();
        tailing.tailers.settle(world.serving()).await;
        drop(tailing);
        undraining.abort();
        browsing.browsers.settle().await;
        drop(browsing);
        rest::await_rest(world).await;
        doctor::examine(world).await;
        cleaning.abort();
        polling.abort();

        if plan.scenario.is_none() {
            self.judge_loads();
        }
        if plan.backups.is_on() && world.machines.oracle.violations().is_empty() {
            let seed = plan.seed ^ NEW_CLUSTERS;
            let history = workload.history();
            self.backups
                .begin_anew(&plan.backups, seed, &history, self.election_time(), settled_within)
                .await;
        }
    }

    /// Starts the clients of requests, LRPs and pipelines.
    fn spawn_work_clients(&self, rng: &mut SmallRng) -> Vec<JoinHandle<()>> {
        let Self { plan, requests, lrps, .. } = self;
        let mut clients = Vec::new();
        for id in 1..=plan.requests.clients {
            clients.push(tokio::task::spawn_local(requests.client(id, rng.random(), &plan.requests).run()));
        }
        for client in requests.control_clients(&plan.control, plan.seed, plan.requests.run_max) {
            clients.push(tokio::task::spawn_local(client.run()));
        }
        for id in 1..=plan.lrps.clients {
            clients.push(tokio::task::spawn_local(lrps.client(id, rng.random(), &plan.lrps).run()));
        }
        for client in self.rollouts.clients(&plan.rollouts, plan.seed ^ UPDATERS) {
            clients.push(tokio::task::spawn_local(client.run()));
        }
        if plan.pipelines.is_on() {
            clients.push(tokio::task::spawn_local(self.pipelines.clone().run(plan.seed ^ PIPELINES)));
        }
        clients
    }

    /// Waits for the repairs of a healed cluster, and settles its versions, members and budget.
    async fn settle_servers(&self) {
        let Self { plan, world, .. } = self;
        tokio::time::sleep(Duration::from_secs(2)).await;
        faults::await_repairs(world, self.election_time()).await;
        if plan.versions.never_upgraded != NeverUpgraded::All {
            versions_load::settle(world, self.election_time()).await;
        }
        if plan.members.is_on() || plan.has_faulty_scenario() {
            members_load::settle(world, self.election_time()).await;
        }
        if plan.budget.kib.is_some() {
            budget_load::settle(world).await;
        }
    }

    /// Tells the clients to stop.
    fn close_loads(&self) {
        self.workload.close();
        self.requests.close();
        self.lrps.close();
        self.rollouts.close();
        self.specs.close();
        self.auth.close();
        self.readers.close();
        self.pipelines.close();
    }

    /// Checks the histories that the clients have recorded.
    fn judge_loads(&self) {
        judge(&self.world, &self.workload, &self.requests);
        self.rollouts.judge();
        self.specs.judge();
        self.auth.judge();
        self.readers.judge();
        self.pipelines.calls.judge();
    }

    /// Starts the operators that change nodes and their programs, and those that save backups, manage
    /// volumes or place work. Dropping the result ends them.
    fn operate(&self, seed: u64) -> JoinSet<()> {
        let Self { plan, world, backups, .. } = self;
        let mut operators = JoinSet::new();
        for client in backups.clients(&plan.backups, plan.seed ^ SAVERS) {
            operators.spawn_local(client.run());
        }
        for operator in members_load::operators(world, &plan.members, seed) {
            operators.spawn_local(operator.run());
        }
        if plan.members.is_on() {
            operators.spawn_local(members_load::finish_removals(world.clone()));
        }
        if plan.versions.is_on() {
            operators.spawn_local(versions_load::operate(world.clone(), plan.versions.clone(), seed));
        }
        if plan.budget.kib.is_some() {
            operators.spawn_local(budget_load::operate(world.clone(), seed));
        }
        if plan.pipelines.secrets > 0 {
            operators.spawn_local(certificate_load::operate(
                self.pipelines.client(seed),
                !plan.is_faultless(),
                certificate_load::has_proxies(plan),
            ));
        }
        if plan.pipelines.secrets > 0 && !plan.is_faultless() {
            operators.spawn_local(secret_load::lose_keys(world.clone(), seed));
        }
        if plan.volumes.clients > 0 {
            operators.spawn_local(volume_load::move_spares(world.clone()));
        }
        for number in 0..plan.volumes.clients {
            let seed = (plan.seed ^ VOLUMES).wrapping_add(number << 32);
            operators.spawn_local(volume_load::operate(world.clone(), plan.volumes, seed));
        }
        for number in 0..plan.logs.clients {
            let seed = (plan.seed ^ LOGS).wrapping_add(number << 32);
            operators.spawn_local(log_load::operate(world.clone(), seed));
        }
        blob_load::operate(&mut operators, world, plan, plan.seed ^ BLOBS);
        stack_load::operate(&mut operators, world, plan.stacks, plan.seed ^ STACKS);
        data_load::operate(&mut operators, world, plan.data, plan.seed ^ STACKS);
        worker_load::operate(&mut operators, world, plan.workers, plan.seed ^ WORKERS);
        for number in 0..plan.restarts.operators {
            let seed = plan.seed ^ RESTARTERS ^ number;
            operators.spawn_local(restart_load::operate(world.clone(), plan.restarts.clone(), seed));
        }
        operators
    }

    /// Starts the tailers.
    fn tail(&self) -> Tailing {
        let Self { plan, world, .. } = self;
        let machines = &world.machines;
        let tailers = Tailers::new(Arc::clone(&machines.net), Arc::clone(&machines.oracle));
        let mut tasks = JoinSet::new();
        for tailer in tailers.all(&plan.tailing, plan.seed) {
            tasks.spawn_local(tailer.run());
        }
        if plan.tailing.tailers > 0 {
            tasks.spawn_local(events::keep_few(world.clone(), plan.tailing.kept));
        }
        Tailing { tailers, _tasks: tasks }
    }

    /// Starts the browsers.
    fn browse(&self) -> Browsing {
        let machines = &self.world.machines;
        let browsers = Browsers::new(Arc::clone(&machines.net), Arc::clone(&machines.oracle));
        let mut tasks = JoinSet::new();
        for browser in browsers.all(&self.plan.pages, self.plan.seed ^ BROWSERS) {
            tasks.spawn_local(browser.run());
        }
        Browsing { browsers, _tasks: tasks }
    }

    /// Five of the longest elections. While other nodes are broken, it may take four times as long. A leader
    /// that receives nothing steps down only after ten elections, and the next candidate may lack entries.
    fn election_time(&self) -> Duration {
        5 * self.plan.timing.election_max
    }

    /// Writes through each healed node. Each write must succeed in time.
    async fn check_writes_succeed(
        &self,
        healed: &[Place],
        election_time: Duration,
        as_client: u64,
        seed: u64,
    ) {
        let timing = &self.plan.timing;
        let within = ADMITTED_WITHIN + election_time + timing.snapshot_step;
        let machines = &self.world.machines;
        let start = Instant::now();
        // Repeats through other nodes could reach one that is still broken.
        let mut client = self.workload.client(as_client, seed).never_with_key();
        for node in healed.iter().copied() {
            loop {
                if matches!(client.put_new(node, "progress").await, Outcome::Put { .. }) {
                    break;
                }
                if start.elapsed() > within {
                    let is_up = machines.incarnation_of(node).is_some();
                    let status = machines.handle(node).map(|handle| handle.status());
                    let found =
                        format!("not through node {node} (up: {is_up}) within {within:?}: {status:?}");
                    return machines.oracle.violated("a healed cluster serves writes", found);
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }

    /// Reads every key through every node, so that the history shows the final values.
    async fn read_everything(&self, load: &Load, seed: u64) {
        let mut client = self.workload.client(READER, seed);
        for number in 0..load.keys {
            for node in self.world.serving() {
                client.call(node, &workload::key(number), Call::Get).await;
            }
        }
    }
}

/// Waits until every request has ended and all desired instances run, or until `within` has passed. Then
/// gives the final state to the invariants, which judge whatever is left.
pub(crate) async fn settle(world: &World, within: Duration) {
    let start = Instant::now();
    let Machines { oracle, processes, instances, .. } = &*world.machines;
    let mut stopping = JoinSet::new();
    stopping.spawn_local(worker_load::stop_unmatched(world.clone()));
    loop {
        let serving = [world.serving(), world.machines.workers()].concat();
        let state = oracle.committed_state();
        let running = processes.running();
        let are_nodes_available =
            serving.iter().filter_map(|node| state.record(NodeId(*node))).all(NodeRecord::is_available);
        let units = instances.running();
        let is_settled = state.requests.is_empty()
            && state.triggers.pending().next().is_none()
            && running.is_empty()
            && are_nodes_available
            && convergence_leaves_nothing::away(&state).is_none()
            && instances_match_desires::difference(&state, &units).is_none()
            && volumes_keep_their_data::pending_removal_or_transfer(&state).is_none()
            && updates_end::unfinished(&state).is_none();
        if is_settled || start.elapsed() > within {
            return oracle.observe(&Observation::Settled {
                state: &state,
                processes: &running,
                units: &units,
                serving: &serving,
            });
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Compares what the clients were told with the newest view of any serving node, and checks that the history of every
/// key is linearizable.
fn judge(world: &World, workload: &Workload, requests: &Requests) {
    let oracle = &world.machines.oracle;
    let history = workload.history();
    // A node with damaged data may be unable to read its rows.
    let views = world
        .serving()
        .into_iter()
        .filter_map(|node| world.machines.handle(node))
        .map(|handle| handle.view());
    if let Some(view) = views.max_by_key(View::index) {
        history::witness::check(&history, oracle, view.state());
        verdict::check(requests, oracle, &view);
        auth_load::verdict::check(oracle, &view);
    }

    let name = "every key is linearizable";
    if !probes::excused(name, !keys_were_remembered(oracle))
        && let Err(found) = linearizable::check(&history)
    {
        oracle.violated(name, found);
    }
}

/// Whether too little log time has passed for any idempotency key to be forgotten. After that, a repeated
/// call may rightly have a second effect. The model of the log judges such cases, because it knows when keys
/// end.
fn keys_were_remembered(oracle: &Oracle) -> bool {
    let Some(beginning) = oracle.first_log_time() else { return true };
    let end = oracle.committed_state();
    let are_remembered = end.log_time().since(beginning) < end.settings.idempotency_window();
    capstan_model::sometimes!("an idempotency key may be forgotten during a run", !are_remembered);
    are_remembered
}
