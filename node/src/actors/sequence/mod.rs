//! Starts the tries of one sequence, reports their ends, and proposes its retries when they are due. On a host, one
//! such actor has all placed tries of a request.
//!
//! * `source`: the wanted tries; `plan`: chooses the next steps, a pure function; `prepare`: steps and secrets;
//!   `child`: child requests; `report`: the reports; `retry`: the retries; `waits`: the timers;
//!   `artifacts`: their transfers.

mod artifacts;
mod child;
mod image_build;
mod plan;
pub(crate) mod prepare;
mod report;
mod resources;
mod retry;
mod source;
mod waits;

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message};
use capstan_model::{
    buggify, failpoint,
    ids::{Epoch, JobId, RequestId, TryNo},
    placement::assignment::JobInput,
    requests::{command::TryEnd, trace::TraceParent},
    sometimes,
    time::Timestamp,
};
use capstan_types::words;
use tokio::time::Instant;
use tracing::{Instrument, Span, error_span};

pub(super) use self::{
    child::ChildStarts,
    source::{TryTools, WorkSource},
};
use self::{
    plan::{HeldView, SequenceAction, plan},
    prepare::PreparedTry,
    source::{Snapshot, WantedWork},
    waits::{Wait, Waits},
};
use super::Alarm;
use crate::{
    actors::traces::ids::{self, TRACEPARENT},
    config::environment::MACHINE_NAME,
    work::{
        executor::{Outcome, ProcessKey, ProcessStatus, StartOutcome, StartRefused, StartSpec, TryKey},
        jobs::{Run, RunInput, container},
    },
};

/// The time from SIGTERM to SIGKILL.
const STOP_GRACE: Duration = Duration::from_secs(10);
/// The wait before another attempt, after a start was refused for the moment or a report found no leader.
const TRY_AGAIN: Duration = Duration::from_millis(200);
/// The delay of late steps in simulations.
const SIMULATED_DELAY: Duration = Duration::from_millis(60);

/// A message to the actor that runs a sequence, a group of jobs that are retried together.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum SequenceMessage {
    /// The tries or retries of these jobs have changed.
    JobsChanged(Vec<JobId>),
    /// Anything may have changed. Only these jobs have tries to run or retries to start.
    AnythingChanged(Vec<JobId>),
    Ended(TryKey, Arc<Outcome>),
    /// `None` if the state no longer wanted the try.
    Prepared(TryKey, Option<PreparedTry>),
    /// The child of a try cannot be created, for this reason.
    ChildRefused(TryKey, String),
    StartAnswered(TryKey, Result<StartOutcome, StartRefused>),
    /// The report of a try is committed, or refused for good.
    Reported(TryKey),
    /// A retry was proposed.
    RetryProposed(TryKey),
    /// This sequence has no more work for this node.
    NothingLeft,
}

/// The actor that runs the tries of a sequence (a group of jobs retried together), or a request's tries on a host. All
/// its knowledge about tries comes from its source and the register, except for the timers of `sleep`.
///
/// A sequence may have ten thousand jobs that run side by side. So the end of one must not cost a scan of the
/// others.
pub struct Sequence {
    request: RequestId,
    /// That of the request, whose actor creates this one.
    span: Span,
    tools: Rc<TryTools>,
    alarm: Alarm,
    held: BTreeMap<TryKey, StartedTry>,
    /// Retries that wait, with the ends of their waits; `None` once the retry is proposed.
    retry_timers: BTreeMap<TryKey, Option<Instant>>,
    waits: Waits,
    /// Set by [`SequenceMessage::NothingLeft`]. The actor ends after its last report.
    dismissed: bool,
}

/// A try that this actor has started.
struct StartedTry {
    span: Span,
    stream_bytes_max: usize,
    trace_parent: Option<TraceParent>,
    has_artifacts: bool,
    has_image: bool,
    grace: Duration,
    stage: Stage,
}

enum Stage {
    /// Its work is being prepared.
    Preparing,
    /// The executor runs it.
    Process { stopping: bool },
    /// This actor waits for its time to pass. The wait began at this wall clock time.
    Timer { began: Timestamp, end: Instant },
    /// It has ended, and its report is on the way or committed.
    Reporting,
}

impl Sequence {
    pub(super) fn new(request: RequestId, tools: Rc<TryTools>) -> Self {
        let (held, retry_timers, waits) = Default::default();
        let alarm = tools.host.alarm.clone();
        Self { request, span: Span::current(), tools, alarm, held, retry_timers, waits, dismissed: false }
    }

    /// Reconciles `jobs`, which are all jobs that have work in the state, and every job for which this actor still
    /// holds a try or a retry timer.
    fn reconcile_all(&mut self, mut jobs: Vec<JobId>, ctx: &mut Context<Self>) {
        jobs.extend(self.held.keys().chain(self.retry_timers.keys()).map(|key| key.job));
        jobs.sort_unstable();
        jobs.dedup();
        self.reconcile(&jobs, ctx);
    }

    /// Starts, stops and forgets the tries of these jobs, and sets or cancels their retry timers, to match the state.
    fn reconcile(&mut self, jobs: &[JobId], ctx: &mut Context<Self>) {
        failpoint!("actor: a sequence looks");
        let snapshot = self.tools.snapshot();
        let WantedWork { tries: wanted, retries } = self.tools.wanted(&snapshot, self.request, jobs);
        let mut held = BTreeMap::new();
        let mut retry_timers = BTreeSet::new();
        for job in jobs {
            held.extend(of_job(&self.held, self.request, *job).map(|(key, held)| (*key, held.view())));
            retry_timers.extend(of_job(&self.retry_timers, self.request, *job).map(|(key, _)| *key));
        }
        let due = retries.keys().copied().collect();
        for step in plan(&wanted, &due, &held, &retry_timers) {
            match step {
                SequenceAction::Start(key) if buggify!("buggify: a start is put off") => {
                    ctx.run_later(SIMULATED_DELAY, move |sequence, ctx| sequence.reconcile(&[key.job], ctx));
                }
                SequenceAction::Start(key) => self.start(key, wanted[&key], &snapshot, ctx),
                SequenceAction::Stop(key) => {
                    sometimes!("a try is taken away while it runs", !wanted.contains_key(&key));
                    self.stop(key, ctx);
                }
                SequenceAction::Forget(key) => self.forget(key),
                SequenceAction::ScheduleRetry(key) => self.schedule_retry(retries[&key], key),
                SequenceAction::CancelRetry(key) => {
                    let pending_timer = self.retry_timers.remove(&key).flatten();
                    if let Some(end) = pending_timer {
                        self.waits.cancel(end, Wait::Retry(key));
                    }
                }
            }
        }
        self.fire_timers(ctx);
    }

    /// Begins a try that the state wants. An adopted try is resumed. One whose job type is unknown, or that must
    /// already stop, ends at once. Any other one runs, after a preparation in the background if it needs one.
    fn start(&mut self, key: TryKey, stop_requested: bool, snapshot: &Snapshot, ctx: &mut Context<Self>) {
        let id = self.tools.id(key);
        let span = self.span_of(key);
        let tools = Rc::clone(&self.tools);
        let (job, stream_bytes_max) = snapshot.job(id).expect("the plan found it in this snapshot");
        tracing::debug!(parent: &span, name = &*job.name, "starting");
        let started_try = |stage| StartedTry {
            span,
            stream_bytes_max,
            trace_parent: job.trace_parent,
            has_artifacts: job.has_artifacts(),
            has_image: job.pushes_images(),
            grace: job.grace,
            stage,
        };

        let mut is_adopted = tools.adopted.borrow().contains(&key);
        capstan_model::mutant!("adopted-try-prepared-again", is_adopted = false);
        if is_adopted {
            let stopping = capstan_model::mutant!("adopted-try-never-stopped");
            self.held.insert(key, started_try(Stage::Process { stopping }));
            return self.resume(key, stop_requested, ctx);
        }
        let Some(job_type) = tools.host.jobs.get(&job.job_type) else {
            let node = words::machine(id.incarnation.node, Some(&tools.host.link.assignment().name));
            let reason = format!("no job type {} on node {node}", job.job_type);
            self.held.insert(key, started_try(Stage::Reporting));
            return self.report_end(key, Outcome::not_started(&reason), ctx);
        };
        let mut is_stopped = stop_requested;
        capstan_model::mutant!("stop-not-checked-at-start", is_stopped = false);
        if is_stopped {
            sometimes!("a try is stopped before it is started");
            let now = tools.host.clock.wall();
            self.held.insert(key, started_try(Stage::Reporting));
            return self.report_end(key, Outcome::plain(TryEnd::Stopped, now, now), ctx);
        }
        if !snapshot.is_ready(&**job_type) {
            ctx.run_later(TRY_AGAIN, move |sequence, ctx| sequence.reconcile(&[key.job], ctx));
            return;
        }
        let held = started_try(Stage::Preparing);
        let span = held.span.clone();
        self.held.insert(key, held);
        match &job.input {
            // A plain job without secrets, an image or an offer needs no preparation.
            JobInput::Job { bytes, data, secrets: None, .. }
                if *job.job_type != *container::NAME && !job.is_offer =>
            {
                let job_data = Arc::clone(data);
                let project = job.project.clone();
                let run = job_type.run(RunInput { key, bytes: bytes.clone(), job_data, project });
                self.run(key, run, ctx);
            }
            _ => {
                let actor = ctx.address();
                let alarm = self.alarm.clone();
                let prepare = async move {
                    let _alarm = alarm;
                    // The number of running tries bounds these messages.
                    actor.do_send(SequenceMessage::Prepared(key, prepare::prepare(&tools, id, job).await));
                };
                actix::spawn(prepare.instrument(span));
            }
        }
    }

    /// Takes over a try that survived a restart. Looks it up in the executor's register, because it may have ended
    /// before this actor could get the event.
    fn resume(&mut self, key: TryKey, stop_requested: bool, ctx: &mut Context<Self>) {
        sometimes!("a try is adopted");
        if stop_requested {
            self.stop(key, ctx);
        }
        let register = self.tools.host.executor.register();
        let actor = ctx.address();
        actix::spawn(async move {
            let entry = register.await.into_iter().flatten().find(|entry| entry.key == ProcessKey::Try(key));
            if let Some(ProcessStatus::Ended(outcome)) = entry.map(|entry| entry.status) {
                sometimes!("a try has ended before its adoption");
                actor.do_send(SequenceMessage::Ended(key, outcome));
            }
        });
    }

    /// Starts a try whose preparation has ended, unless it must stop. `None` means that the state no longer wants it.
    fn prepared(&mut self, key: TryKey, prepared: Option<PreparedTry>, ctx: &mut Context<Self>) {
        // The try may have been stopped while it was being prepared.
        if !matches!(self.held.get(&key), Some(StartedTry { stage: Stage::Preparing, .. })) {
            return;
        }
        match prepared {
            Some(_) if self.tools.is_stop_requested(key) => self.stop(key, ctx),
            Some(PreparedTry::Run(run)) => self.run(key, run, ctx),
            Some(PreparedTry::Child(start, permits)) => self.start_child(key, start, permits, ctx),
            None => drop(self.held.remove(&key)),
        }
        self.fire_timers(ctx);
    }

    /// Executes a prepared try: starts its process or its timer, or reports the outcome that it already has.
    fn run(&mut self, key: TryKey, run: Run, ctx: &mut Context<Self>) {
        let Some(held) = self.held.get_mut(&key) else { return };
        match run {
            Run::Process(mut spec) => {
                if self.tools.host.executor.is_traced() {
                    spec.env.push((TRACEPARENT.to_owned(), ids::parent_of(&key, held.trace_parent)));
                }
                if let WorkSource::Host(assignment) = &self.tools.source {
                    spec.env.push((MACHINE_NAME.to_owned(), assignment.borrow().name.to_string()));
                }
                spec.grace = held.grace;
                held.stage = Stage::Process { stopping: false };
                self.start_process(key, spec, ctx);
            }
            Run::Timer { duration, status: _ } => {
                held.stage = Stage::Timer {
                    began: self.tools.host.clock.wall(),
                    end: self.waits.begin(duration, Wait::Try(key)),
                };
            }
            Run::Done(outcome) => self.report_end(key, outcome, ctx),
        }
    }

    fn span_of(&self, key: TryKey) -> Span {
        error_span!(parent: &self.span, "try", job = %key.job, number = key.try_no.0)
    }

    fn start_process(&self, key: TryKey, spec: StartSpec, ctx: &mut Context<Self>) {
        failpoint!("try: claimed, not started");
        let start = self.tools.host.executor.start(spec);
        let actor = ctx.address();
        let alarm = self.alarm.clone();
        actix::spawn(async move {
            let _alarm = alarm;
            let response = start.await;
            // If this actor has stopped, the next one repeats the start with the same key.
            let _ = actor.send(SequenceMessage::StartAnswered(key, response)).await;
        });
    }

    /// Handles the executor's response to the start of a process. After a transient refusal, starts the try again
    /// later.
    fn start_answered(
        &mut self,
        key: TryKey,
        response: Result<StartOutcome, StartRefused>,
        ctx: &mut Context<Self>,
    ) {
        match response {
            Ok(StartOutcome::Now | StartOutcome::Before(ProcessStatus::Running)) => {
                failpoint!("try: started");
            }
            Ok(StartOutcome::Before(ProcessStatus::Ended(outcome))) => self.report_end(key, outcome, ctx),
            Err(StartRefused::Settled { .. }) => {
                // It ran, and its end was committed. The state of this node shows that already, or soon.
                if let Some(held) = self.held.get_mut(&key) {
                    held.stage = Stage::Reporting;
                }
                self.reconcile(&[key.job], ctx);
            }
            Err(refused @ StartRefused::TooLarge { .. }) => {
                self.report_end(key, Outcome::not_started(&refused.to_string()), ctx);
            }
            Err(refused) => {
                sometimes!("a start is refused for a passing reason");
                tracing::warn!(parent: &self.span_of(key), %refused, "a try was not started");
                capstan_model::mutant!("refused-start-not-repeated", return);
                ctx.run_later(TRY_AGAIN, move |actor, ctx| {
                    if matches!(actor.held.get(&key), Some(StartedTry { stage: Stage::Process { .. }, .. })) {
                        actor.held.remove(&key);
                        actor.reconcile(&[key.job], ctx);
                    }
                });
            }
        }
    }

    /// Stops a try. A process gets a signal, and is reported when it ends. A timer or a preparation is reported as
    /// stopped at once.
    fn stop(&mut self, key: TryKey, ctx: &mut Context<Self>) {
        let Some(held) = self.held.get_mut(&key) else { return };
        match &mut held.stage {
            Stage::Process { stopping } => {
                sometimes!("a process gets a stop signal");
                *stopping = true;
                self.tools.host.executor.stop(ProcessKey::Try(key), STOP_GRACE);
            }
            Stage::Timer { began, end } => {
                sometimes!("a timer job is stopped");
                self.waits.cancel(*end, Wait::Try(key));
                let outcome = Outcome::plain(TryEnd::Stopped, *began, self.tools.host.clock.wall());
                self.report_end(key, outcome, ctx);
            }
            Stage::Preparing => {
                let now = self.tools.host.clock.wall();
                self.report_end(key, Outcome::plain(TryEnd::Stopped, now, now), ctx);
            }
            Stage::Reporting => {}
        }
    }

    fn forget(&mut self, key: TryKey) {
        self.held.remove(&key);
        self.tools.host.executor.forget(ProcessKey::Try(key));
    }
}

impl StartedTry {
    fn view(&self) -> HeldView {
        HeldView {
            reporting: matches!(self.stage, Stage::Reporting),
            stopping: matches!(self.stage, Stage::Process { stopping: true }),
        }
    }
}

/// The tries of one job, among those of its request.
fn of_job<V>(
    tries: &BTreeMap<TryKey, V>,
    request: RequestId,
    job: JobId,
) -> impl Iterator<Item = (&TryKey, &V)> {
    let lowest_key = TryKey { request, job, try_no: TryNo(0), epoch: Epoch(0) };
    tries.range(lowest_key..).take_while(move |(key, _)| key.job == job)
}

impl Actor for Sequence {
    type Context = Context<Self>;
}

impl Handler<SequenceMessage> for Sequence {
    type Result = ();

    fn handle(&mut self, message: SequenceMessage, ctx: &mut Self::Context) {
        match message {
            SequenceMessage::JobsChanged(jobs) => self.reconcile(&jobs, ctx),
            SequenceMessage::AnythingChanged(jobs) => self.reconcile_all(jobs, ctx),
            SequenceMessage::Ended(key, outcome) => {
                if matches!(self.held.get(&key), Some(StartedTry { stage: Stage::Process { .. }, .. })) {
                    self.report_end(key, outcome, ctx);
                }
            }
            SequenceMessage::Prepared(key, prepared) => self.prepared(key, prepared, ctx),
            SequenceMessage::ChildRefused(key, reason) => self.report_end(key, Outcome::refused(reason), ctx),
            SequenceMessage::StartAnswered(key, response) => self.start_answered(key, response, ctx),
            SequenceMessage::Reported(key) => self.reconcile(&[key.job], ctx),
            SequenceMessage::RetryProposed(key) => {
                // If the request was paused and resumed meanwhile, the retry has a new timer, which must stay.
                let is_proposed = self.retry_timers.get(&key).is_some_and(Option::is_none);
                if is_proposed {
                    self.retry_timers.remove(&key);
                }
                self.reconcile(&[key.job], ctx);
            }
            SequenceMessage::NothingLeft => {
                self.dismissed = true;
                self.reconcile_all(Vec::new(), ctx);
            }
        }
        // Wait only for reports. Running processes were told to stop, and the executor kills them after the grace.
        if self.dismissed && !self.held.values().any(|held| matches!(held.stage, Stage::Reporting)) {
            ctx.stop();
        }
    }
}
