//! A scripted machine, for tests in virtual time. Like the guardian, it keeps the processes of an instance
//! until the instance is closed, and a step that begins again gets the process that it has.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::processes::lrp::{
    action::{self, Action, ActionKind, Download, Upload},
    version::Health,
};
use futures::future::{BoxFuture, FutureExt, Shared, ready};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

use super::{
    actions::Scope,
    driver::{
        Driver, DriverError, FetchedArchive, Keep, OpenError, OutputEvent, Process, ProcessEnd, ProcessNo,
        RunningProcess, Secrets, Signal, StepId, Stream, UploadError,
    },
    run::StartPermission,
};

/// The time to find the process of a step that begins again.
const FINDING_TAKES: Duration = Duration::from_millis(10);

/// The behaviour of a program, the same in each run.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    /// Its running time without signals.
    pub(crate) takes: Duration,
    /// Its end without signals. A program with [`ProcessEnd::Failed`] is never executed.
    pub(crate) end: ProcessEnd,
    /// Its running time after SIGTERM and after SIGKILL; `None` is for ever.
    pub(crate) after_term: Option<Duration>,
    pub(crate) after_kill: Option<Duration>,
}

/// A scripted test double of an instance's machine, which records all calls.
#[derive(Debug, Default)]
pub(crate) struct Fake {
    /// By path. The first run uses the first program, and so on. The last one repeats.
    pub(crate) programs: BTreeMap<String, Vec<Program>>,
    pub(crate) fetch: Option<(Duration, Result<u64, String>)>,
    pub(crate) unpack: Option<String>,
    pub(crate) upload: Option<Result<u64, UploadError>>,
    /// The results of the cell's own checks, in their order. The last one repeats.
    pub(crate) health: Vec<Result<(), String>>,
    /// The time of a pull, and the image's health check or the error.
    pub(crate) pull: Option<(Duration, Result<Option<Health>, String>)>,
    refusal: Mutex<Option<OpenError>>,
    happened: Mutex<FakeHistory>,
}

#[derive(Debug, Default)]
struct FakeHistory {
    output: Vec<String>,
    started: Vec<(Process, Instant)>,
    signals: Vec<(ProcessNo, Signal, Instant)>,
    running: BTreeMap<ProcessNo, watch::Sender<Option<Signal>>>,
    fetched: usize,
    checked: Vec<Instant>,
    closed: usize,
    kept: GuardianNotes,
}

/// The notes of the guardian about an instance, by step. They end with the instance.
#[derive(Debug, Default)]
struct GuardianNotes {
    processes: BTreeMap<u64, FakeProcess>,
    /// The times at which fetches began.
    fetches: BTreeMap<u64, Instant>,
    said: BTreeSet<u64>,
    asked: BTreeMap<u64, Instant>,
}

#[derive(Debug, Clone)]
struct FakeProcess {
    process: ProcessNo,
    is_executed: bool,
    end: Shared<BoxFuture<'static, ProcessEnd>>,
}

impl From<FakeProcess> for RunningProcess {
    fn from(started: FakeProcess) -> Self {
        let FakeProcess { process, is_executed, end } = started;
        Self { process, executed: ready(is_executed).boxed(), end: end.boxed() }
    }
}

impl Program {
    pub(crate) fn exits(status: i32, takes: Duration) -> Self {
        Self {
            takes,
            end: ProcessEnd::Exited { status, out_of_memory: false, held: b"written\n".to_vec() },
            after_term: Some(Duration::ZERO),
            after_kill: Some(Duration::ZERO),
        }
    }

    /// Runs until it gets a signal.
    pub(crate) fn serves() -> Self {
        Self::exits(0, Duration::from_secs(1_000_000))
    }
}

impl Fake {
    pub(crate) fn new(programs: impl IntoIterator<Item = (&'static str, Program)>) -> Self {
        let mut fake = Self::default();
        for (path, program) in programs {
            fake.programs.entry(path.to_owned()).or_default().push(program);
        }
        fake
    }

    /// Makes the next [`Driver::open`] fail.
    pub(crate) fn refuse(&self, error: OpenError) {
        *self.refusal.lock().unwrap() = Some(error);
    }

    /// The output, as `out SOURCE TEXT` and `err SOURCE TEXT`.
    pub(crate) fn output(&self) -> Vec<String> {
        self.happened.lock().unwrap().output.clone()
    }

    pub(crate) fn started(&self) -> Vec<(Process, Instant)> {
        self.happened.lock().unwrap().started.clone()
    }

    /// The signals, with their times.
    pub(crate) fn signals(&self) -> Vec<(ProcessNo, Signal, Instant)> {
        self.happened.lock().unwrap().signals.clone()
    }

    /// The number of fetches that have begun.
    pub(crate) fn fetched(&self) -> usize {
        self.happened.lock().unwrap().fetched
    }

    /// The times of the cell's own checks.
    pub(crate) fn checked(&self) -> Vec<Instant> {
        self.happened.lock().unwrap().checked.clone()
    }

    pub(crate) fn closed(&self) -> usize {
        self.happened.lock().unwrap().closed
    }

    /// The time at which the fetch of this step began, which may be now.
    fn begin_fetch(&self, step: Option<StepId>) -> Instant {
        let mut happened = self.happened.lock().unwrap();
        if let Some(step) = step
            && let Some(begun) = happened.kept.fetches.get(&step.0)
        {
            return *begun;
        }
        let begun = Instant::now();
        happened.fetched += 1;
        if let Some(step) = step {
            happened.kept.fetches.insert(step.0, begun);
        }
        begun
    }

    fn next_program(&self, path: &str) -> Option<Program> {
        let programs = self.programs.get(path)?;
        let earlier_runs = self.started().iter().filter(|(process, _)| &*process.path == path).count();
        programs.get(earlier_runs).or(programs.last()).cloned()
    }
}

impl Driver for Fake {
    fn open(&self, _: Secrets) -> BoxFuture<'_, Result<(), OpenError>> {
        let opened = self.refusal.lock().unwrap().take().map_or(Ok(()), Err);
        async { opened }.boxed()
    }

    fn prepare<'a>(&'a self, _: &'a Scope) -> BoxFuture<'a, Result<Option<Health>, DriverError>> {
        let Some((takes, pulled)) = self.pull.clone() else { return ready(Ok(None)).boxed() };
        sleep(takes).map(|()| pulled.map_err(DriverError::Process)).boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        let mut happened = self.happened.lock().unwrap();
        happened.closed += 1;
        happened.kept = GuardianNotes::default();
        async {}.boxed()
    }

    /// Returns the process that this step has started before, as the guardian would. Otherwise records the start, and
    /// runs the next scripted program for its path.
    fn start(&self, process: Process) -> BoxFuture<'_, Result<RunningProcess, DriverError>> {
        let step = process.step.map(|step| step.0);
        let known = step.and_then(|step| self.happened.lock().unwrap().kept.processes.get(&step).cloned());
        if let Some(known) = known {
            return sleep(FINDING_TAKES).map(|()| Ok(known.into())).boxed();
        }

        let Some(program) = self.next_program(&process.path) else {
            return async { Err(DriverError::Process("no such program".to_owned())) }.boxed();
        };
        let mut happened = self.happened.lock().unwrap();
        let held = process.keep == Keep::Held;
        happened.started.push((process, Instant::now()));
        let number = ProcessNo(u32::try_from(happened.started.len()).unwrap());
        let (sender, signals) = watch::channel(None);
        happened.running.insert(number, sender);
        let is_executed = !matches!(program.end, ProcessEnd::Failed(_));
        let end = run(program, signals, held, Instant::now()).boxed().shared();
        let started = FakeProcess { process: number, is_executed, end };
        if let Some(step) = step {
            happened.kept.processes.insert(step, started.clone());
        }
        ready(Ok(started.into())).boxed()
    }

    fn signal(&self, process: ProcessNo, signal: Signal) {
        let mut happened = self.happened.lock().unwrap();
        happened.signals.push((process, signal, Instant::now()));
        happened.running[&process].send_replace(Some(signal));
    }

    fn fetch<'a>(
        &'a self,
        _: &'a Download,
        scope: &'a Scope,
    ) -> BoxFuture<'a, Result<FetchedArchive, DriverError>> {
        let (takes, fetched) = self.fetch.clone().expect("the script has a download");
        let ends_at = self.begin_fetch(scope.step()) + takes;
        async move {
            if Instant::now() < ends_at {
                tokio::select! {
                    () = sleep_until(ends_at) => {}
                    never = scope.end_replay_and_wait_forever() => match never {},
                }
            }
            fetched
                .map(|bytes| FetchedArchive { archive: PathBuf::from("/archive"), bytes })
                .map_err(DriverError::Process)
        }
        .boxed()
    }

    fn unpack<'a>(
        &'a self,
        _: FetchedArchive,
        _: &'a Download,
        _: &'a Scope,
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        let unpacked = self.unpack.clone().map(DriverError::Process).map_or(Ok(()), Err);
        async { unpacked }.boxed()
    }

    fn upload<'a>(&'a self, _: &'a Upload, _: &'a Scope) -> BoxFuture<'a, Result<u64, UploadError>> {
        let sent = self.upload.clone().expect("the script has an upload");
        async { sent }.boxed()
    }

    fn check<'a>(&'a self, _: &'a Health) -> BoxFuture<'a, Result<(), DriverError>> {
        let mut happened = self.happened.lock().unwrap();
        let result = self.health.get(happened.checked.len()).or(self.health.last());
        happened.checked.push(Instant::now());
        ready(result.expect("the script has a check").clone().map_err(DriverError::Process)).boxed()
    }

    fn since(&self, step: StepId) -> BoxFuture<'_, Duration> {
        let mut happened = self.happened.lock().unwrap();
        let asked = happened.kept.asked.entry(step.0).or_insert_with(Instant::now);
        ready(asked.elapsed()).boxed()
    }

    /// Records the lines in the output, unless this step has done so before. Asserts that clients of 0.3.0 would
    /// infer the same `event` from the text.
    fn say(
        &self,
        source: &str,
        stream: Stream,
        text: &str,
        step: Option<StepId>,
        event: Option<OutputEvent>,
    ) {
        let mut happened = self.happened.lock().unwrap();
        if let Some(step) = step {
            let is_first_time = happened.kept.said.insert(step.0);
            if !is_first_time {
                return;
            }
        }
        let stream = match stream {
            Stream::Stdout => "out",
            Stream::Stderr => "err",
        };
        let inferred = text.lines().next().and_then(capstan_types::legacy::output::event);
        assert!(event.is_none() || event == inferred, "clients of 0.3.0 parse {text:?}");
        let lines = text.lines().map(|line| format!("{stream} {source} {line}"));
        happened.output.extend(lines);
    }
}

/// Runs a process to its end. Its time also passes while no task polls this future.
async fn run(
    program: Program,
    mut signals: watch::Receiver<Option<Signal>>,
    held: bool,
    begun: Instant,
) -> ProcessEnd {
    let mut ends_at = begun + program.takes;
    let mut signalled = None;
    while Instant::now() < ends_at {
        tokio::select! {
            biased;
            () = sleep_until(ends_at) => break,
            changed = signals.changed() => {
                changed.expect("the machine outlives its processes");
                signalled = *signals.borrow_and_update();
                let time_to_exit = match signalled {
                    Some(Signal::Kill) => program.after_kill,
                    _ => program.after_term,
                };
                if let Some(time_to_exit) = time_to_exit {
                    ends_at = Instant::now() + time_to_exit;
                }
            }
        }
    }

    // As in a shell: 128 plus the number of SIGKILL or SIGTERM.
    let status_of = |signal| 128 + if signal == Signal::Kill { 9 } else { 15 };
    match (signalled, program.end) {
        (Some(signal), _) => {
            ProcessEnd::Exited { status: status_of(signal), out_of_memory: false, held: Vec::new() }
        }
        (None, ProcessEnd::Exited { status, out_of_memory, held: written }) => {
            ProcessEnd::Exited { status, out_of_memory, held: if held { written } else { Vec::new() } }
        }
        (None, failed) => failed,
    }
}

pub(crate) fn cleared() -> StartPermission {
    ready(Ok(Secrets::default())).boxed()
}

pub(crate) fn action(kind: ActionKind) -> Action {
    Action { kinds: vec![kind] }
}

/// Runs a program by its path.
pub(crate) fn runs(path: &str) -> Action {
    action(ActionKind::Run(action::Run { path: path.into(), user: "vcap".into(), ..action::Run::default() }))
}

pub(crate) fn list(actions: impl IntoIterator<Item = Action>) -> action::List {
    action::List { actions: actions.into_iter().map(Some).collect(), ..action::List::default() }
}

/// An action as a part of another one.
pub(crate) fn boxed(action: Action) -> Option<Box<Action>> {
    Some(Box::new(action))
}

pub(crate) fn machine(programs: impl IntoIterator<Item = (&'static str, Program)>) -> Arc<Fake> {
    Arc::new(Fake::new(programs))
}
