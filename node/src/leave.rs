//! Hands over the work of a node before it stops.

use std::time::Duration;

use capstan_model::{
    command::Command, failpoint, ids::Incarnation, lrp::command::LrpCommand, sometimes, state::State,
};
use capstan_raft_store::handle::{ClusterHandle, Committed, ProposeError, ProposeOptions};
use tokio::time::timeout;
use tracing::{info, warn};

/// Time for an announcement that this node leaves or restarts. The last node to stop has no leader that could
/// take it.
const ANNOUNCEMENT: Duration = Duration::from_secs(2);
/// Time for stopping jobs, handing over their requests, and starting instances elsewhere. It is longer than a
/// job may take to stop after SIGTERM.
const HANDOVER: Duration = Duration::from_secs(12);
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Announces that this node leaves, and waits until it has no requests, nothing that could run elsewhere, and
/// no leadership. After the time limit, other nodes take over the rest as from a lost node.
pub async fn hand_everything_over(cluster: &ClusterHandle) {
    hand_over(cluster, has_any).await;
    cluster.hand_leadership_over().await;
}

/// Does the same for a node that starts again at once, but leaves its instances and tasks with the guardian.
/// The next incarnation of the node takes them over.
pub async fn for_restart(cluster: &ClusterHandle) {
    let away = Command::Lrp(LrpCommand::CellAway { incarnation: cluster.incarnation() });
    match announce(cluster, away).await {
        Ok(committed) => {
            if let Err(rejection) = committed.reply {
                info!(%rejection, "the cluster replaces the instances of this node while it restarts");
            }
            failpoint!("restart: away, not left");
            // The announcement comes first, because the cluster moves the instances of a leaving node.
            hand_over(cluster, has_requests).await;
        }
        // The next incarnation takes over the instances that the cluster has not replaced by then.
        Err(error) => info!(%error, "cannot announce that this node restarts"),
    }
    cluster.hand_leadership_over().await;
}

async fn announce(cluster: &ClusterHandle, command: Command) -> Result<Committed, ProposeError> {
    let options = ProposeOptions { deadline: ANNOUNCEMENT, ..ProposeOptions::progress() };
    cluster.propose(command, options).await
}

/// Announces that this node leaves, and waits until `has_some` finds none of its work in State.
async fn hand_over(cluster: &ClusterHandle, has_some: fn(&State, Incarnation) -> bool) {
    match announce(cluster, Command::NodeLeaving { incarnation: cluster.incarnation() }).await {
        Ok(_) => {
            let handed_over = timeout(HANDOVER, has_nothing(cluster, has_some));
            tokio::select! {
                result = handed_over => if result.is_err() {
                    sometimes!("a node stops before it has handed all work over");
                    warn!("no handover within {} s: other nodes take over the rest", HANDOVER.as_secs());
                },
                () = unacknowledged(cluster) => {
                    sometimes!("no leader acknowledges a node that stops");
                    warn!("no leader acknowledges this node: other nodes take over its work");
                }
            }
        }
        Err(error) => info!(%error, "cannot announce that this node leaves"),
    }
}

/// Waits until no leader has acknowledged this node within its lease. Its jobs have ended by then.
async fn unacknowledged(cluster: &ClusterHandle) {
    let mut lease = cluster.lease();
    while cluster.is_acknowledged() {
        // The channel reports renewals of the lease, not its end.
        let _ = timeout(LOOK_EVERY, lease.changed()).await;
    }
}

/// Waits until `has_some` finds no work of this incarnation in State.
async fn has_nothing(cluster: &ClusterHandle, has_some: fn(&State, Incarnation) -> bool) {
    let mut applied = cluster.watch();
    while has_some(cluster.view().state(), cluster.incarnation()) {
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Whether this incarnation has requests, tasks, or instances that another cell could run.
fn has_any(state: &State, me: Incarnation) -> bool {
    let is_other_cell = || state.lrps.cells().any(|(_, cell)| cell.incarnation != me && cell.is_available());
    has_requests(state, me)
        || state.tasks.on_cell(me).next().is_some()
        || state.lrps.on_cell(me).any(|record| !record.actual.is_pinned()) && is_other_cell()
}

fn has_requests(state: &State, me: Incarnation) -> bool {
    state.requests.owned_by(me).next().is_some()
}
