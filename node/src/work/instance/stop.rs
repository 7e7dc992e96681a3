//! The rules for stopping instances and tasks.

use std::{convert::Infallible, future::pending, time::Duration};

use capstan_model::placement::assignment::AssignedInstance;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::actions::{Scope, run::GRACE};

/// The drain delay and the grace period with which an instance or a task is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopRules {
    /// From the request to stop to SIGTERM, for a running instance with ports. Meanwhile its callers see that
    /// it has left the lists of endpoints.
    pub after: Duration,
    /// From SIGTERM to SIGKILL.
    pub within: Duration,
}

/// For tasks, and for LRPs without rules.
impl Default for StopRules {
    fn default() -> Self {
        Self { after: Duration::ZERO, within: GRACE }
    }
}

impl From<&AssignedInstance> for StopRules {
    fn from(given: &AssignedInstance) -> Self {
        given.stop_ms.map_or_else(Self::default, |(after, within)| Self {
            after: Duration::from_millis(after),
            within: Duration::from_millis(within),
        })
    }
}

/// Cancels all steps of `scope` when `stop` is cancelled and `drain_delay` has passed. Never completes.
pub(super) async fn cancel_on_stop(
    stop: &CancellationToken,
    scope: &Scope,
    drain_delay: impl Fn() -> Duration,
) -> Infallible {
    stop.cancelled().await;
    // After a restart of the node, the steps must first reattach to their processes. Otherwise those would get only
    // SIGKILL, and no SIGTERM.
    scope.replay_ended().await;
    let delay = drain_delay();
    if !delay.is_zero() {
        sleep(delay).await;
    }
    scope.cancel();
    pending().await
}
