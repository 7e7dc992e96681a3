//! A node that lacks a committed entry does not stay ready, and does not keep its lease.
//!
//! Heartbeats may pass while entries do not. Without its lease the node is unreachable for the leader, which
//! gives its work to others. The check polls the node, so it is not a [`super::Invariant`] of observations.

use std::{sync::Arc, time::Duration};

use capstan_model::machine::versions;
use capstan_raft_store::{handle::ClusterHandle, ports::Clock, timing::Timing};

use crate::{oracle::Oracle, probes};

const NAME: &str = "a node that does not replicate is not ready, and loses its lease";
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The time until a heartbeat tells the node of the entry, also with lost messages and a change of leader, is
/// at most a lease. This is added for late messages and polls.
const SLACK: Duration = Duration::from_secs(2);

/// Polls one incarnation, and reports a violation if it lacks a committed entry for too long while it is ready or has a
/// lease.
pub(crate) async fn watch(oracle: Arc<Oracle>, handle: ClusterHandle, clock: Arc<dyn Clock>, timing: Timing) {
    let ready_max = timing.lease + timing.lag_max() + timing.ack_age_max + SLACK;
    // Polls are counted instead of time, because the process may be paused.
    let mut awaited_index = 0;
    let mut ready_for = Duration::ZERO;
    let mut leased_for = Duration::ZERO;
    loop {
        let before = clock.monotonic();
        tokio::time::sleep(POLL_EVERY).await;
        // A node with a slow clock takes longer to notice.
        let waited = (clock.monotonic() - before).min(POLL_EVERY);
        let view = handle.view();
        // The leaders of older versions do not tell their commit index.
        if view.index() >= awaited_index || !view.state().allows(versions::MEMBERS) {
            awaited_index = oracle.committed_state().index();
            ready_for = Duration::ZERO;
            leased_for = Duration::ZERO;
            continue;
        }
        let extend_streak = |holds: bool, time: Duration| if holds { time + waited } else { Duration::ZERO };
        ready_for = extend_streak(handle.readiness().is_ready() || handle.is_acknowledged(), ready_for);
        // A leader acknowledges itself, even if its disk is slower than those of its followers.
        let has_lease = handle.lease().borrow().is_some_and(|until| clock.monotonic() < until);
        leased_for = extend_streak(has_lease && handle.leadership().borrow().is_none(), leased_for);
        probes::judged(NAME);
        if ready_for > ready_max || leased_for > ready_max + timing.lease {
            let found = format!(
                "node {} lacks entry {awaited_index}, and has been ready for {ready_for:?} and leased for {leased_for:?}",
                handle.node_id()
            );
            return oracle.violated(NAME, found);
        }
    }
}
