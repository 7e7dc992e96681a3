//! Hands over the work of a node before it stops.

use std::time::Duration;

use capstan_model::{
    failpoint, ids::Incarnation, ingress::PROXY, machine::state::State, placement::assignment::HostReport,
    processes::lrp::convergence::stays_during_drain, sometimes,
};
use capstan_raft_store::handle::ClusterHandle;
use futures::TryFutureExt;
use tokio::{sync::watch, time::timeout};
use tracing::{info, warn};

use crate::net::link::{self, Link, LinkError, ReportOutcome};

/// Time for an announcement that this node leaves or restarts. The last node to stop has no leader that could
/// take it.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for stopping jobs, handing over their requests, and starting instances elsewhere. It is longer than a
/// job may take to stop after SIGTERM.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Announces that this server leaves, and waits until it has no requests, nothing that could run elsewhere, and
/// no leadership. After the time limit, other nodes take over the rest as from a lost node.
///
/// A server that `restarts` at once leaves its steps, instances and tasks with the guardian. The next incarnation of
/// the node takes them over.
pub async fn as_server(cluster: &ClusterHandle, restarts: bool) {
    let me = cluster.incarnation();
    // Only reports about ended instances use the random number.
    let unused_random = 0;
    let send = |report| link::propose(cluster, report, me, unused_random).map_ok(|(reported, _)| reported);
    let has_work = || {
        let view = cluster.view();
        if has_jobs(view.state(), me, restarts) {
            return true;
        }
        !restarts && has_movable_units(view.state(), me)
    };
    let may_keep_steps = || cluster.view().state().adoption(me).is_some();
    hand_over(restarts, may_keep_steps, send, wait_while(cluster.watch(), has_work), lease_expired(cluster))
        .await;
    cluster.hand_leadership_over().await;
}

/// Announces that this worker leaves, and waits until its work has moved or `lease_expired` completes. A worker does
/// not know the other cells, so it waits for the replacement of every instance that can move.
pub async fn as_worker(link: &dyn Link, restarts: bool, lease_expired: impl Future<Output = ()>) {
    let has_work = || {
        let assignment = link.assignment();
        if restarts {
            // Tries without a grace period have to end with this incarnation. The guardian keeps everything else.
            return assignment.tries.values().any(|assigned| assigned.job.grace.is_zero());
        }
        let has_movable_instances = assignment
            .instances
            .values()
            .any(|instance| !instance.is_pinned() && instance.key.guid.as_str() != PROXY);
        !assignment.tries.is_empty() || !assignment.tasks.is_empty() || has_movable_instances
    };
    let send = |report| link.report(report);
    let may_keep_steps = || link.assignment().status.adoption.is_some();
    hand_over(restarts, may_keep_steps, send, wait_while(link.changes(), has_work), lease_expired).await;
}

/// Announces that this node leaves, and waits until its work is `handed_over`, its lease has expired, or
/// [`HANDOVER_TIMEOUT`] has passed. A node that `restarts` first asks the cluster to leave its instances and steps in
/// place. Returns at once if an announcement fails.
async fn hand_over<F: Future<Output = Result<ReportOutcome, LinkError>>>(
    restarts: bool,
    may_keep_steps: impl Fn() -> bool,
    send: impl Fn(HostReport) -> F,
    handed_over: impl Future<Output = ()>,
    lease_expired: impl Future<Output = ()>,
) {
    let timed_out = |_| LinkError::Timeout(ANNOUNCEMENT_TIMEOUT);
    // This announcement comes first, because the cluster moves the instances of a leaving node.
    if restarts {
        match timeout(ANNOUNCEMENT_TIMEOUT, send(HostReport::Away)).await.map_err(timed_out).flatten() {
            Ok(ReportOutcome::Accepted) => {}
            Ok(refused) => {
                let rejection = refused.refusal();
                info!(rejection, "the cluster replaces the instances of this node while it restarts");
            }
            // The next incarnation takes over the instances that the cluster has not replaced by then.
            Err(error) => return info!(%error, "cannot announce that this node restarts"),
        }
        if may_keep_steps()
            && let Err(error) =
                timeout(ANNOUNCEMENT_TIMEOUT, send(HostReport::Restarting)).await.map_err(timed_out).flatten()
        {
            return info!(%error, "cannot announce that this node keeps its steps");
        }
        failpoint!("restart: away, not left");
    }

    if let Err(error) =
        timeout(ANNOUNCEMENT_TIMEOUT, send(HostReport::Leaving)).await.map_err(timed_out).flatten()
    {
        return info!(%error, "cannot announce that this node leaves");
    }

    tokio::select! {
        result = timeout(HANDOVER_TIMEOUT, handed_over) => if result.is_err() {
            sometimes!("a node stops before it has handed all work over");
            warn!("no handover within {} s: other nodes take over the rest", HANDOVER_TIMEOUT.as_secs());
        },
        () = lease_expired => {
            sometimes!("no leader acknowledges a node that stops");
            warn!("no leader acknowledges this node: other nodes take over its work");
        }
    }
}

/// Waits until this node's lease has expired, because no leader has acknowledged it in time.
async fn lease_expired(cluster: &ClusterHandle) {
    let mut lease = cluster.lease();
    while cluster.is_acknowledged() {
        // The channel reports renewals of the lease, not its end.
        let _ = timeout(POLL_INTERVAL, lease.changed()).await;
    }
}

/// Checks `has_work` after each change, until it is false.
async fn wait_while(mut changes: watch::Receiver<u64>, has_work: impl Fn() -> bool) {
    while has_work() && changes.changed().await.is_ok() {}
}

/// Whether this incarnation has tasks, or instances that another cell could run.
fn has_movable_units(state: &State, me: Incarnation) -> bool {
    let has_tasks = state.tasks.on_cell(me).next().is_some();
    if has_tasks {
        return true;
    }
    let has_movable_instances =
        state.lrps.on_cell(me).any(|record| !stays_during_drain(state, record.key, record.actual));
    let has_other_cell = || state.lrps.cells().any(|(_, cell)| cell.incarnation != me && cell.is_available());
    has_movable_instances && has_other_cell()
}

/// Whether this incarnation owns requests, or runs placed tries that have to end with it.
fn has_jobs(state: &State, me: Incarnation, restarts: bool) -> bool {
    state.requests.owned_by(me).next().is_some()
        || state.placed_under(me).any(|placed| !restarts || placed.live.grace(placed.place).is_zero())
}
