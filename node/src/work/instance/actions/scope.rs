//! The context of a step.

use std::{
    convert::Infallible,
    future::pending,
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

use super::run::GRACE;
use crate::work::instance::{
    driver::{Driver, Keep, OutputEvent, StepId, Stream},
    readiness::Readiness,
};

/// The most bytes of output that are held back.
const HELD_BYTES_MAX: usize = 64 * 1024;

/// The context of a step, which it inherits from the steps around it and passes to those inside.
#[derive(Debug, Clone)]
pub struct Scope {
    source: Arc<str>,
    /// `None` if no other incarnation of the node continues the step.
    step: Option<StepId>,
    held: Option<HeldOutput>,
    cancel: CancellationToken,
    /// The time from SIGTERM to SIGKILL.
    grace: Duration,
    /// Empty unless a restarted node continues the instance. Then it has one replay for the whole instance,
    /// and one for each scope around this one that can be cancelled alone.
    replays: Vec<Replay>,
    readiness: Option<Arc<Readiness>>,
    /// The version of the LRP, for the line about a stop; `None` if it has no versions.
    version: Option<u32>,
}

/// Set when the steps that a restarted node begins again have got all earlier results.
type Replay = Arc<SetOnce<()>>;

/// The buffered output of an action of an instance. Its caller decides later whether to log it.
#[derive(Debug, Clone, Default)]
pub struct HeldOutput(Arc<Mutex<Vec<u8>>>);

impl Scope {
    /// For steps that write to the output of the instance, under the name of `source`.
    pub fn new(source: Arc<str>, cancel: CancellationToken) -> Self {
        Self {
            source,
            step: None,
            held: None,
            cancel,
            grace: GRACE,
            replays: vec![],
            readiness: None,
            version: None,
        }
    }

    /// The same for a step at this place in the tree of actions.
    #[must_use]
    pub fn at(&self, step: StepId) -> Self {
        Self { step: Some(step), ..self.clone() }
    }

    /// The same for a step inside this one. Each step inside has its own number.
    #[must_use]
    pub fn inside(&self, number: u32) -> Self {
        Self { step: self.step.map(|step| step.child(number)), ..self.clone() }
    }

    /// The same with another time from SIGTERM to SIGKILL.
    #[must_use]
    pub fn with_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// The same for an instance of this version of its LRP.
    #[must_use]
    pub fn with_version(self, version: Option<u32>) -> Self {
        Self { version, ..self }
    }

    /// The same for an instance that a restarted node continues.
    ///
    /// Its steps begin again, and get the results of all processes that have ended. A stop or a time limit
    /// must not cancel them meanwhile: a step may have succeeded in time. So it waits for
    /// [`Scope::replay_ended`].
    #[must_use]
    pub fn replaying(self) -> Self {
        Self { replays: vec![Replay::default()], ..self }
    }

    /// The same for a health check: its output goes to `held`, and no other incarnation of the node continues
    /// it.
    #[must_use]
    pub fn for_health_check(self, held: HeldOutput) -> Self {
        Self { held: Some(held), step: None, replays: vec![], version: None, ..self }
    }

    /// The same for the steps of the action itself. Their first program counts for the readiness of the
    /// instance.
    #[must_use]
    pub fn with_readiness(self, readiness: Arc<Readiness>) -> Self {
        Self { readiness: Some(readiness), ..self }
    }

    /// Returns a copy of this scope whose output is logged under `source`. An empty `source` keeps the current one.
    #[must_use]
    pub fn with_log_source(&self, source: &Arc<str>) -> Self {
        let mut scope = self.clone();
        if !source.is_empty() {
            scope.source = Arc::clone(source);
        }
        scope
    }

    /// Returns a scope that is cancelled together with this one, but can also be cancelled alone. If a restarted node
    /// is continuing the instance, the child tracks the end of its own replay.
    #[must_use]
    pub fn child(&self) -> Self {
        let mut child = Self { cancel: self.cancel.child_token(), ..self.clone() };
        if !child.replays.is_empty() {
            child.replays.push(Replay::default());
        }
        child
    }

    /// Cancels all steps of this scope.
    pub fn cancel(&self) {
        self.cancel.cancel();
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancel.is_cancelled()
    }

    pub async fn cancelled(&self) {
        self.cancel.cancelled().await;
    }

    /// The place in the tree of actions. `None` if no other incarnation of the node continues the step.
    pub fn step(&self) -> Option<StepId> {
        self.step
    }

    pub(super) fn version(&self) -> Option<u32> {
        self.version
    }

    /// The time from SIGTERM to SIGKILL.
    pub(super) fn grace(&self) -> Duration {
        self.grace
    }

    /// The time since the step began, under any incarnation of the node.
    pub async fn since(&self, driver: &dyn Driver) -> Duration {
        match self.step {
            Some(step) => driver.since(step).await,
            None => Duration::ZERO,
        }
    }

    /// Whether the steps of this scope may still get results from an earlier incarnation of the node.
    pub fn is_replaying(&self) -> bool {
        self.replays.last().is_some_and(|replay| !replay.initialized())
    }

    /// Waits until the replay has ended. After a restart, the node runs the steps of this scope again, and they first
    /// get the results that they had before the restart. Returns at once if there is no replay.
    pub async fn replay_ended(&self) {
        if let Some(replay) = self.replays.last() {
            replay.wait().await;
        }
    }

    /// Ends the replay of this scope and of the scopes around it, because a step has got all its results from before
    /// the node's restart.
    pub fn end_replay(&self) {
        for replay in &self.replays {
            // Another step may have set it.
            let _ = replay.set(());
        }
    }

    /// A branch for a biased `select!`, after the branch that awaits the step's process. It is polled only if that
    /// process still runs, so no earlier results are left to replay.
    pub async fn end_replay_and_wait_forever(&self) -> Infallible {
        self.end_replay();
        pending().await
    }

    /// Notes that a program of these steps was executed.
    pub(super) fn note_executed(&self) {
        if let Some(readiness) = &self.readiness {
            readiness.note_executed();
        }
    }

    /// The destination for the output of processes.
    pub fn keep(&self) -> Keep {
        match self.held {
            None => Keep::Output(Arc::clone(&self.source)),
            Some(_) => Keep::Held,
        }
    }

    /// Appends the output of a process to this scope's buffer. Only the scope of a health check has one; for others
    /// this does nothing.
    pub fn hold(&self, bytes: &[u8]) {
        if let Some(held) = &self.held {
            held.add(bytes);
        }
    }

    /// Adds lines of the cell itself to the output, each with its end. Each text of a step needs a `name` of
    /// its own, so that a step that begins again does not repeat it.
    pub fn say(&self, driver: &dyn Driver, stream: Stream, text: &str, name: &str) {
        self.add(driver, stream, text, Some(name), None);
    }

    /// Adds the cell's own lines about `event` to the output of the instance.
    pub fn report(&self, driver: &dyn Driver, event: OutputEvent, text: &str) {
        // A line with a name is not repeated when a restarted node runs its step again.
        let (stream, name) = match event {
            OutputEvent::Created => (Stream::Stdout, Some("created")),
            OutputEvent::Exited { .. } => (Stream::Stdout, Some("exit")),
            OutputEvent::CheckFailed { .. } => (Stream::Stderr, None),
            _ => (Stream::Stdout, None),
        };
        self.add(driver, stream, text, name, Some(event));
    }

    fn add(
        &self,
        driver: &dyn Driver,
        stream: Stream,
        text: &str,
        name: Option<&str>,
        event: Option<OutputEvent>,
    ) {
        let step = self.step.zip(name).map(|(step, name)| step.named(name));
        match &self.held {
            None => driver.say(&self.source, stream, text, step, event),
            Some(held) => held.add(text.as_bytes()),
        }
    }
}

impl HeldOutput {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.lock().expect("no holder panics")).into_owned()
    }

    /// Appends `bytes`, and keeps only the newest [`HELD_BYTES_MAX`] bytes.
    fn add(&self, bytes: &[u8]) {
        let mut held = self.0.lock().expect("no holder panics");
        held.extend_from_slice(bytes);
        let excess = held.len().saturating_sub(HELD_BYTES_MAX);
        held.drain(..excess);
    }
}
