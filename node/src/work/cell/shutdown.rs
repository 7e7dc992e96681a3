//! Stops the instances and tasks of a node that shuts down, each by its own stop rules.

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Tells the instances and tasks of a node that it shuts down, and waits for them to stop. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Shutdown {
    begun: CancellationToken,
    /// Each run holds a receiver.
    runs: watch::Sender<()>,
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

    /// Makes the shutdown wait for `run`, from this call on.
    pub(crate) fn waits_for<F: Future>(&self, run: F) -> impl Future<Output = F::Output> + use<F> {
        let held = self.runs.subscribe();
        async move {
            let _held = held;
            run.await
        }
    }
}
