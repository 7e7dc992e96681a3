//! Runs one plan: sets up the world, lets `phases.rs` run it, and collects the report.

mod doctor;
mod phases;
mod rest;

use std::{
    cell::RefCell,
    fmt,
    panic::AssertUnwindSafe,
    path::PathBuf,
    rc::Rc,
    sync::{Arc, Once},
    time::Duration,
};

use capstan_raft_store::{runtime, witness};
use futures::future::{Either, FutureExt};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::{
    runtime::{Builder, RngSeed},
    sync::Notify,
    task::LocalSet,
    time::Instant,
};

use self::phases::Participants;
pub(crate) use self::phases::settle;
use crate::{
    auth_load::AuthClients,
    backup_load::Backups,
    faults::OnPurpose,
    health,
    history::Outcome,
    lrps::Lrps,
    oracle::Violation,
    pipelines::Pipelines,
    plan::Plan,
    probes::{Counting, Counts, VerdictCounts},
    requests::Requests,
    retention::Readers,
    rollout_load::Rollouts,
    specs_load::{Directories, SpecClients},
    tally::Tally,
    timeline::Timeline,
    trace::{Event, Trace, TraceSummary},
    trial::TrialRun,
    workload::Workload,
    world::{Ground, World},
};

#[derive(Debug, Clone, Default)]
pub struct Options {
    /// All events go to this file.
    pub trace: Option<PathBuf>,
    /// Whether the report has all events.
    pub keeps_events: bool,
    /// Whether the report has a timeline.
    pub keeps_timeline: bool,
    /// Whether the run ends at the first violation.
    pub ends_at_violation: bool,
    /// A user's own file, which runs in place of the phases.
    pub trial: Option<Arc<TrialRun>>,
}

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Report {
    pub seed: u64,
    /// All violations, in order.
    pub violations: Vec<Violation>,
    /// The hash and the number of the events.
    pub trace: TraceSummary,
    /// The events, if the options ask for them.
    pub events: Vec<Event>,
    /// Empty unless the options ask for it.
    pub timeline: Timeline,
    pub tally: Tally,
    /// The number of times that each place was reached.
    pub counts: Counts,
    pub verdicts: VerdictCounts,
    /// The number of calls of all clients.
    pub operations: u64,
    /// The number of writes with an unknown outcome.
    pub unknown: u64,
    pub virtual_time: Duration,
}

impl Report {
    /// Adds a violation that was found after the end.
    fn note(&mut self, invariant: &str, found: String) {
        let at_us = u64::try_from(self.virtual_time.as_micros()).expect("a run is shorter than 500 years");
        self.violations.push(Violation { at_us, invariant: invariant.to_owned(), found });
    }
}

/// The first violations, and a summary in one line.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Violation { at_us, invariant, found } in self.violations.iter().take(VIOLATIONS_SHOWN) {
            writeln!(f, "at {:?}, violated: {invariant}\n  {found}", Duration::from_micros(*at_us))?;
        }
        write!(
            f,
            "seed {}: {} violations; {} events, hash {:016x}; {:.1} virtual s, {} calls, {} unknown, {}",
            self.seed,
            self.violations.len(),
            self.trace.events,
            self.trace.hash,
            self.virtual_time.as_secs_f64(),
            self.operations,
            self.unknown,
            self.tally,
        )
    }
}

/// Later violations usually follow from the first ones.
const VIOLATIONS_SHOWN: usize = 3;

thread_local! {
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    static PANICKED: Rc<Notify> = Rc::default();
}

pub fn run(plan: &Plan) -> Report {
    run_as(plan, &Options::default())
}

/// Runs a plan with these options. A plan without faults must also pass the checks of a healthy run. Panics if the
/// trace file cannot be created.
pub fn run_as(plan: &Plan, options: &Options) -> Report {
    let mut report = run_story(plan, options, |_, _| std::future::ready(()));
    if plan.is_faultless() {
        for (invariant, found) in health::check(&report) {
            report.note(invariant, found);
        }
    }
    report
}

/// Runs a plan together with a scenario. The scenario must end before the run does.
pub fn run_with<S, F>(plan: &Plan, scenario: S) -> Report
where
    S: FnOnce(World, Workload) -> F,
    F: Future<Output = ()>,
{
    run_story(plan, &Options::default(), scenario)
}

/// Runs a plan and a scenario on a new, seeded runtime with virtual time. Panics and tasks that outlive all nodes
/// become violations in the report.
fn run_story<S, F>(plan: &Plan, options: &Options, scenario: S) -> Report
where
    S: FnOnce(World, Workload) -> F,
    F: Future<Output = ()>,
{
    catch_panics();
    PANICS.set(Some(Vec::new()));
    runtime::seed_thread(plan.seed);
    let counting = Counting::start(plan.buggify);
    let tokio = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&plan.seed.to_le_bytes()))
        .build()
        .expect("a runtime without IO needs nothing");

    let root = LocalSet::new();
    let mut report = root.block_on(&tokio, one_run(plan, options, scenario));
    let leaked_tasks = {
        drop(root);
        tokio.metrics().num_alive_tasks()
    };

    witness::set_witness(None);
    (report.counts, report.verdicts) = counting.end();
    for panic in PANICS.take().unwrap_or_default() {
        report.note("nothing panics", panic);
    }
    if leaked_tasks > 0 {
        report.note("every task belongs to a node", format!("{leaked_tasks} tasks outlived all nodes"));
    }
    report
}

/// Builds the world and the clients of a plan, boots all nodes, and plays the phases or the trial. The caller fills
/// in the counts and the verdicts of the report.
async fn one_run<S, F>(plan: &Plan, options: &Options, scenario: S) -> Report
where
    S: FnOnce(World, Workload) -> F,
    F: Future<Output = ()>,
{
    let start = Instant::now();
    let trace = Trace::start(options.trace.as_deref(), options.keeps_events);
    let trace = Arc::new(trace.expect("the trace file can be created").with_timeline(options.keeps_timeline));
    let mut rng = SmallRng::seed_from_u64(plan.seed ^ 0x5eed);
    let ground = Ground {
        nodes: plan.nodes,
        are_members_changing: plan.members.is_on() || plan.scenario.is_some(),
        versions: plan.versions.clone(),
        budget: plan.budget,
        volumes: plan.volumes,
        logs: plan.logs,
        has_registry: plan.stacks.clients + plan.data.clients > 0,
        has_repository: plan.data.clients > 0,
        restarts: plan.restarts.clone(),
        latency: plan.latency,
        timing: plan.timing.clone(),
        specs: Directories::new(plan.nodes, plan.specs_seed, &plan.specs, plan.workers),
        slots: plan.requests.slots,
        cells: plan.lrps.cells.clone(),
        stand_ins: options.trial.as_ref().map(|trial| Arc::clone(&trial.stand_ins)),
    };
    let world = World::new(rng.random(), ground, Arc::clone(&trace));
    let net = Arc::clone(&world.machines.net);
    let oracle = Arc::clone(&world.machines.oracle);
    if plan.scenario.is_none() {
        oracle.expect_loads();
    }
    if plan.backups.is_on() {
        oracle.keep_log();
    }

    let workload = Workload::new(Arc::clone(&net), Arc::clone(&oracle), Arc::clone(&trace));
    let lrps = Lrps::new(Arc::clone(&net), Arc::clone(&oracle));
    let rollouts = Rollouts::new(Arc::clone(&net), Arc::clone(&oracle));
    let readers = Readers::new(Arc::clone(&net), Arc::clone(&oracle));
    let auth = AuthClients::new(Arc::clone(&net), Arc::clone(&oracle));
    let specs = SpecClients::new(Arc::clone(&net), Arc::clone(&oracle), plan.specs_seed);
    let requests = Requests::new(net, Arc::clone(&oracle));

    let witness_oracle = Arc::clone(&oracle);
    witness::set_witness(Some(Box::new(move |node, step| witness_oracle.stepped(node, step))));
    world.boot_all();

    let participants = Participants {
        plan,
        world: world.clone(),
        trace: Arc::clone(&trace),
        workload: workload.clone(),
        requests,
        lrps,
        rollouts,
        specs,
        auth,
        readers,
        backups: Backups::new(world.clone()),
        pipelines: Pipelines::new(world.clone(), plan.pipelines.clone(), plan.workers, plan.specs_seed),
    };
    let playing = match &options.trial {
        Some(trial) => Either::Left(trial.play(&world, &trace)),
        None => Either::Right(participants.run_phases(rng, scenario)),
    };
    let panicked = PANICKED.with(Rc::clone);
    tokio::select! {
        // Without `biased`, the choice of a branch would draw from the random numbers of the run.
        biased;
        // A panic ends the run, because later violations would only hide it.
        () = panicked.notified() => {}
        () = oracle.first_violation(), if options.ends_at_violation => {}
        // The hook has kept the message of a scenario's failed assertion, and the report shows it.
        _ = AssertUnwindSafe(playing).catch_unwind() => {}
    }

    let history = workload.history();
    let unknown = history
        .iter()
        .filter(|operation| operation.is_write() && operation.outcome == Outcome::Unknown)
        .count();
    // Taken before `world.end()` kills all nodes, so that those crashes are not in the timeline.
    let timeline = trace.take_timeline();
    world.end();
    Report {
        seed: plan.seed,
        violations: oracle.violations(),
        trace: trace.summary(),
        events: trace.take_events(),
        timeline,
        tally: oracle.tally(),
        counts: Counts::new(),
        verdicts: VerdictCounts::new(),
        operations: history.len() as u64
            + participants.requests.calls()
            + participants.lrps.calls()
            + participants.rollouts.count()
            + participants.specs.count()
            + participants.auth.count()
            + participants.readers.count()
            + participants.pipelines.calls.count()
            + participants.backups.count(),
        unknown: unknown as u64,
        virtual_time: start.elapsed(),
    }
}

/// Keeps the panics on threads that simulate, because tokio hides those of tasks. Other threads are not
/// affected.
fn catch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let is_handled = PANICS.try_with(|panics| match &mut *panics.borrow_mut() {
                // A panic that the simulator causes on purpose is neither reported nor printed.
                Some(_) if panic.payload().is::<OnPurpose>() => true,
                Some(panics) => {
                    tracing::error!("{panic}");
                    panics.push(panic.to_string());
                    PANICKED.with(|panicked| panicked.notify_waiters());
                    true
                }
                // This thread runs no simulation.
                None => false,
            });
            if !is_handled.unwrap_or(false) {
                previous_hook(panic);
            }
        }));
    });
}
