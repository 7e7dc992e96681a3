//! One run of a trial: a new cluster, the user's work, and at most one fault.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::{Arc, OnceLock},
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    FAULTLESS_SEED, FaultKind, StandIns, ViolationSummary,
    fault::{FaultInjector, InjectedFault},
    finding::Finding,
    input::{TrialInput, Work},
    request::RequestTrial,
    service::ServiceTrial,
    setup,
};
use crate::{
    run::{Options, run_as},
    timeline::Timeline,
    trace::Trace,
    world::World,
};

/// The longest virtual time of the run without faults.
const FAULTLESS_TIME_MAX: Duration = Duration::from_secs(2 * 3_600);
/// A run with a fault may take this many times as long as the one without, for its retries.
const SLOWDOWN_MAX: u32 = 5;
/// It also gets this long to recover, which includes the default limit of an update without progress.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(15 * 60);
/// Added to the seed, so that the choices of a trial differ from those of its world.
const TRIAL: u64 = 0x7219;
/// The same for the fault.
const FAULT: u64 = 0xfa17;

/// One run of a trial. It replaces the phases of a plan.
#[derive(Debug)]
pub struct TrialRun {
    input: Arc<TrialInput>,
    seed: u64,
    faults: Vec<FaultKind>,
    /// The outcome of the run without faults; `None` in that run.
    baseline: Option<Arc<RunOutcome>>,
    pub(crate) stand_ins: Arc<StandIns>,
    result: OnceLock<RunResult>,
}

#[derive(Debug, Clone)]
pub(super) enum RunResult {
    Ended(RunOutcome),
    /// The cluster did not accept the work.
    Refused {
        seed: u64,
        reason: String,
    },
    Violated(ViolationSummary),
}

/// What the user's work did in one run.
#[derive(Debug, Clone, Default)]
pub(super) struct RunOutcome {
    pub(super) seed: u64,
    pub(super) fault: Option<InjectedFault>,
    /// From the start of the request or the update to its end.
    pub(super) duration: Duration,
    /// Whether the request completed, or all services run their newest manifests.
    pub(super) is_complete: bool,
    /// Whether all steps of `finally` completed; `None` without `finally`.
    pub(super) is_finally_complete: Option<bool>,
    /// The first error, also of a step with `continue_on_error`.
    pub(super) error: Option<String>,
    /// The names of the steps whose stand-ins have acted.
    pub(super) reached_steps: BTreeSet<String>,
    /// For each service, the time without a healthy instance.
    pub(super) outages: BTreeMap<String, Duration>,
    pub(super) findings: Vec<Finding>,
}

/// What the observer of a request or of services needs from its run.
pub(super) struct RunContext<'a> {
    pub(super) world: &'a World,
    pub(super) trace: &'a Arc<Trace>,
    pub(super) run: &'a TrialRun,
    pub(super) rng: SmallRng,
}

impl TrialRun {
    pub(super) fn faultless(input: &Arc<TrialInput>) -> Self {
        Self {
            input: Arc::clone(input),
            seed: FAULTLESS_SEED,
            faults: Vec::new(),
            baseline: None,
            stand_ins: Arc::new(StandIns::new(input.programs.clone())),
            result: OnceLock::new(),
        }
    }

    pub(super) fn with_fault(
        input: &Arc<TrialInput>,
        seed: u64,
        faults: &[FaultKind],
        baseline: &Arc<RunOutcome>,
    ) -> Self {
        Self { seed, faults: faults.to_vec(), baseline: Some(Arc::clone(baseline)), ..Self::faultless(input) }
    }

    /// Simulates this run. The timeline is empty unless `keeps_timeline`.
    pub(super) fn execute(self, keeps_timeline: bool) -> (RunResult, Timeline) {
        let run = Arc::new(self);
        let trial = Some(Arc::clone(&run));
        let options = Options { trial, keeps_timeline, ends_at_violation: true, ..Options::default() };
        let report = run_as(&setup::plan(run.seed), &options);
        let result = match report.violations.first() {
            Some(violation) => RunResult::Violated(ViolationSummary::new(run.seed, violation)),
            None => run.result.get().cloned().expect("only a violation ends a run early"),
        };
        (result, report.timeline.for_users())
    }

    /// Sets up the cluster, runs the work of the trial on it, and stores the result. The servers of `world` must just
    /// have booted.
    pub(crate) async fn play(&self, world: &World, trace: &Arc<Trace>) {
        let rng = SmallRng::seed_from_u64(self.seed ^ TRIAL);
        let result = match self.run_work(RunContext { world, trace, run: self, rng }).await {
            Ok(outcome) => RunResult::Ended(RunOutcome { seed: self.seed, ..outcome }),
            Err(reason) => RunResult::Refused { seed: self.seed, reason },
        };
        self.result.get_or_init(|| result);
    }

    async fn run_work(&self, mut context: RunContext<'_>) -> Result<RunOutcome, String> {
        setup::create_cluster(context.world, &self.input.layout, context.rng.random()).await?;
        match &self.input.work {
            Work::Request(pipeline) => Ok(RequestTrial::start(context, pipeline).await?.observe().await),
            Work::Services(stack) => ServiceTrial::start(context, stack).await?.observe().await,
        }
    }

    /// `None` in the run without faults.
    pub(super) fn baseline(&self) -> Option<&RunOutcome> {
        self.baseline.as_deref()
    }

    /// The virtual time after which the work counts as stuck.
    pub(super) fn time_max(&self) -> Duration {
        self.baseline()
            .map_or(FAULTLESS_TIME_MAX, |baseline| SLOWDOWN_MAX * baseline.duration + RECOVERY_TIME_MAX)
    }
}

impl RunContext<'_> {
    /// Lets stand-ins fail, and injects the fault. Returns when that is over, or at once in the run without faults.
    pub(super) async fn disturb(&self, injector: &FaultInjector) {
        let Some(baseline) = self.run.baseline() else { return };
        self.run.stand_ins.enable_failures();
        let rng = SmallRng::seed_from_u64(self.run.seed ^ FAULT);
        injector.inject(self.world, self.trace, &self.run.faults, baseline.duration, rng).await;
    }

    /// Like [`Self::disturb`], but never returns. In a `select!`, only the end of the work then ends the run.
    pub(super) async fn disturb_then_wait_forever<T>(&self, injector: &FaultInjector) -> T {
        self.disturb(injector).await;
        pending().await
    }
}
