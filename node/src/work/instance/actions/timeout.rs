//! `timeout`: cancels its action when the time is over.

use std::time::Duration;

use capstan_model::processes::lrp::action::Timeout;

use super::{ActionFailure, ActionResult, Scope, VALIDATED, perform as perform_action};
use crate::work::instance::{driver::Driver, go_duration};

/// Runs the inner action. At the time limit, cancels it, waits for its end, and fails with a message that quotes its
/// failure if that is allowed.
pub(super) async fn perform(driver: &dyn Driver, timeout: &Timeout, scope: Scope) -> ActionResult {
    let scope = scope.with_log_source(&timeout.log_source).child();
    let action = timeout.action.as_deref().expect(VALIDATED);
    let mut inner = perform_action(driver, action, scope.inside(0));
    let limit = Duration::from_nanos(u64::try_from(timeout.timeout_ns).expect(VALIDATED));
    tokio::select! {
        biased;
        ended = &mut inner => ended,
        () = wait_for_timeout(driver, &scope, limit) => {
            scope.cancel();
            let mut text = format!("exceeded {} timeout", go_duration::format(timeout.timeout_ns));
            if let Err(failure) = inner.await
                && let Some(quote) = failure.quote()
            {
                text = format!("{text}; {quote}");
            }
            Err(ActionFailure::quotable(text))
        }
    }
}

/// Waits until `limit` has passed since the step first started, so a restart of the node does not extend it. It also
/// waits until a restarted node has replayed the step's earlier results, because the step may have ended in time.
async fn wait_for_timeout(driver: &dyn Driver, scope: &Scope, limit: Duration) {
    let passed = scope.since(driver).await;
    tokio::time::sleep(limit.saturating_sub(passed)).await;
    scope.replay_ended().await;
}
