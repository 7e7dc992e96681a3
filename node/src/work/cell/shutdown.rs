//! Knows which instances and tasks still have processes, and stops them when the node shuts down, each by its own
//! stop rules.

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use capstan_api::ports::RunningUnit;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Tells the instances and tasks of a node that it shuts down, and waits for them to stop. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    begun: CancellationToken,
    /// Each run holds a receiver.
    runs: watch::Sender<()>,
    /// Each run holds its unit.
    units: Arc<Mutex<Vec<Weak<RunningUnit>>>>,
}

/// An instance or a task counts as running while this value exists.
pub(crate) struct TrackedRun {
    _receiver: watch::Receiver<()>,
    _unit: Arc<RunningUnit>,
}

impl Shutdown {
    /// Stops all instances and tasks, and waits until their processes have ended.
    pub(crate) async fn stop_all(&self) {
        self.begun.cancel();
        self.runs.closed().await;
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// A token that stops one run. The shutdown cancels it too.
    pub(crate) fn token(&self) -> CancellationToken {
        self.begun.child_token()
    }

    /// Makes the shutdown wait for a unit, from this call on.
    pub(crate) fn track(&self, unit: RunningUnit) -> TrackedRun {
        let unit = Arc::new(unit);
        let mut units = self.units();
        units.retain(|unit| unit.strong_count() > 0);
        units.push(Arc::downgrade(&unit));
        TrackedRun { _receiver: self.runs.subscribe(), _unit: unit }
    }

    /// The units that the shutdown would wait for.
    pub(super) fn tracked(&self) -> Vec<RunningUnit> {
        self.units().iter().filter_map(Weak::upgrade).map(Arc::unwrap_or_clone).collect()
    }

    fn units(&self) -> MutexGuard<'_, Vec<Weak<RunningUnit>>> {
        self.units.lock().expect("no holder panics")
    }
}

impl TrackedRun {
    /// Awaits `run`, which completes when the unit's processes have ended, and then stops tracking the unit for the
    /// shutdown.
    pub(crate) async fn until<F: Future>(self, run: F) -> F::Output {
        let output = run.await;
        drop(self);
        output
    }
}
