//! Decides when an instance counts as running.

use std::sync::Mutex;

use tokio::sync::mpsc;

use super::observation::Observation;

/// Sends [`Observation::Running`] once: when a program of the action was executed and, with a monitor, a
/// check has succeeded. A successful check is not enough, because another program may have responded to it.
#[derive(Debug)]
pub struct Readiness {
    awaited: Mutex<PendingSignals>,
    observations: mpsc::UnboundedSender<Observation>,
}

/// The events that are still missing.
#[derive(Debug)]
struct PendingSignals {
    program: bool,
    check: bool,
}

impl Readiness {
    /// Creates the tracker that sends [`Observation::Running`] once the program has been executed and the health
    /// check has passed. If the instance `was_healthy` when its node restarted, it waits for neither and sends
    /// nothing.
    pub(super) fn new(was_healthy: bool, observations: mpsc::UnboundedSender<Observation>) -> Self {
        Self {
            awaited: Mutex::new(PendingSignals { program: !was_healthy, check: !was_healthy }),
            observations,
        }
    }

    /// Whether the instance counts as running.
    pub(super) fn is_reached(&self) -> bool {
        let awaited = self.awaited.lock().expect("no holder panics");
        !awaited.program && !awaited.check
    }

    /// Notes that a program was executed.
    pub(super) fn note_executed(&self) {
        self.clear_pending(|awaited| &mut awaited.program);
    }

    /// Notes that a check has succeeded, or that the instance has none.
    pub(super) fn note_healthy(&self) {
        self.clear_pending(|awaited| &mut awaited.check);
    }

    /// Clears the flag that `pending_flag` selects. Sends [`Observation::Running`] if it was the last one.
    fn clear_pending(&self, pending_flag: impl FnOnce(&mut PendingSignals) -> &mut bool) {
        let mut awaited = self.awaited.lock().expect("no holder panics");
        let was_awaited = std::mem::take(pending_flag(&mut awaited));
        if was_awaited && !awaited.program && !awaited.check {
            // The receiver may be gone.
            let _ = self.observations.send(Observation::Running);
        }
    }
}
