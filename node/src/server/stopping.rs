//! Waits until a node has a reason to stop, and stops it.

use std::time::Duration;

use capstan_raft_store::handle::ClusterHandle;
use futures::future::{BoxFuture, Fuse, FusedFuture, FutureExt};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    time::{sleep, timeout},
};
use tracing::{error, info, warn};

use super::{End, error::ServerError, open_node::removal, serving::Serving, signals::Stop};
use crate::{
    cell::CellTools,
    config::EXIT_CONFIG,
    executor::{ExecEvent, Executor, Standing},
    instance::stop::StopRules,
    leave, lost,
};

/// The limit for all steps of stopping. After it the process ends as in a crash.
pub(super) const STOP_PATIENCE: Duration = Duration::from_secs(10);
/// The time for instances and tasks to stop before that: the defaults of `stop.after` and `stop.within`.
const INSTANCES_PATIENCE: Duration = Duration::from_secs(35);
/// The time for the reports of instances and tasks that have just ended, when a guardian keeps the others.
const LAST_REPORTS: Duration = Duration::from_secs(1);
/// Longer than the time for which the leader still sends its log to a removed node.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(15);

/// Completes when the guardian has ended.
pub(super) type GuardianEnd = Fuse<BoxFuture<'static, ()>>;

/// `events` are those of the executor.
pub(super) fn guardian_end(events: broadcast::Receiver<ExecEvent>) -> GuardianEnd {
    guardian_gone(events).boxed().fuse()
}

async fn guardian_gone(mut events: broadcast::Receiver<ExecEvent>) {
    loop {
        match events.recv().await {
            Ok(ExecEvent::Gone) | Err(RecvError::Closed) => return,
            Ok(ExecEvent::Ended { .. }) | Err(RecvError::Lagged(_)) => {}
        }
    }
}

/// Waits until another member has refused this node as removed, and returns its reason. It returns late, so
/// that the node can first find its removal in its own log, and end without an error.
async fn refused_as_removed(cluster: &ClusterHandle) -> String {
    let reason = cluster.refused_as_removed().await;
    sleep(REMOVAL_PATIENCE).await;
    reason
}

/// Stops the instances and tasks that are still here, also those that another cell has replaced just now.
async fn stop_instances(cell: Option<&CellTools>, cluster: &ClusterHandle) {
    let Some(cell) = cell else { return };
    let patience = INSTANCES_PATIENCE.max(longest_pinned_stop(cluster));
    if timeout(patience, cell.shutdown.stop_all()).await.is_err() {
        warn!("instances or tasks did not stop within {} s: killing them", patience.as_secs());
    }
}

/// No other cell replaces a pinned instance, and it may have data to write. So it gets all its time.
fn longest_pinned_stop(cluster: &ClusterHandle) -> Duration {
    let view = cluster.view();
    let lrps = &view.state().lrps;
    let rollouts =
        lrps.pinned_to(cluster.node_id()).filter_map(|record| lrps.rollout(record.key.guid.as_str()));
    let stops = rollouts.map(|rollout| StopRules::from(&rollout.rules));
    stops.map(|rules| rules.after + rules.within).max().unwrap_or_default()
}

impl Serving {
    /// Waits until the node has to stop, and returns the reason.
    pub(super) async fn reason_to_stop(&mut self, stop: &mut Stop) -> Result<End, ServerError> {
        let cluster = &self.node.cluster;
        tokio::select! {
            request = stop.requested() => {
                info!("stopping: {request}");
                Ok(End::Stopped)
            }
            () = cluster.removed() => Ok(End::Removed),
            reason = refused_as_removed(cluster) => Err(ServerError::Refused { reason }),
            // Its removal ends this incarnation too.
            () = lost::declared(cluster.clone()) => match removal(cluster) {
                Some(_) => Ok(End::Removed),
                None => Ok(End::Lost),
            },
            Ok(Err(error)) = &mut self.http.task => Err(error),
            () = &mut self.guardian_end => Err(ServerError::Guardian),
            () = self.actors.ended() => Err(ServerError::Actors),
        }
    }

    /// Hands the work over if other nodes can still take it, and ends everything. If the node starts again
    /// soon, a guardian service keeps its instances and tasks.
    pub(super) async fn stop(&mut self, reason: &Result<End, ServerError>, stop: &mut Stop) {
        match reason {
            Ok(End::Stopped) => {}
            Ok(End::Lost) => {
                warn!("the cluster has declared this node lost and given its work to others: restarting");
            }
            Ok(End::Removed) => warn!("this node was removed from its cluster: stopping"),
            Err(error) => error!("stopping: {error}"),
        }
        self.health.drain();
        match reason {
            Ok(End::Stopped) => self.hand_over(stop).await,
            // Other nodes run its work by now.
            Ok(End::Lost) if self.node.keeps_instances() => self.node.executor.let_go(),
            // After a drain, its last instances may be within `stop.after`. Jobs would have to end at once.
            Ok(End::Removed) if !self.runs_jobs().await => {
                stop_instances(self.cell.as_ref(), &self.node.cluster).await;
            }
            Ok(End::Lost | End::Removed) => drop(self.node.executor.shut_down().await),
            Err(_) => {}
        }
        let keeps = starts_again(reason, stop) && self.node.keeps_instances();
        if timeout(STOP_PATIENCE, self.end_all(keeps)).await.is_err() {
            warn!("stopping took more than {} s: ending at once", STOP_PATIENCE.as_secs());
        }
        info!("stopped");
    }

    async fn runs_jobs(&self) -> bool {
        let tries = self.node.executor.register().await.unwrap_or_default();
        tries.iter().any(|registered| matches!(registered.standing, Standing::Running))
    }

    /// Hands the work over and stops the instances, until that is done or another request to stop arrives.
    async fn hand_over(&mut self, stop: &mut Stop) {
        let restarts = stop.is_restart() && self.node.keeps_instances();
        let (cluster, cell) = (&self.node.cluster, self.cell.as_ref());
        let handed_over = async {
            if restarts {
                leave::for_restart(cluster).await;
            } else {
                leave::hand_everything_over(cluster).await;
                stop_instances(cell, cluster).await;
            }
        };
        tokio::select! {
            () = handed_over => {}
            () = &mut self.guardian_end => {}
            request = stop.requested() => info!("stopping without a handover: {request}"),
        }
    }

    /// Ends all parts, in the reverse order of their start. `keeps`: the guardian keeps the instances.
    async fn end_all(&mut self, keeps: bool) {
        let Self { node, guardian_end, actors, cell, http, health: _ } = self;
        http.stop.send_replace(true);
        if keeps {
            // This comes before the wait for callers, because the cluster already counts the time until the
            // next incarnation.
            actors.stop().await;
            if let Some(cell) = cell {
                // A task whose end is not reported by then counts as failed.
                let _ = timeout(LAST_REPORTS, cell.drivers.leave()).await;
            }
            node.executor.let_go();
        }
        // A panic of this task changes nothing here.
        if !http.task.is_terminated() {
            let _ = (&mut http.task).await;
        }
        actors.stop().await;
        // The store stops before the instances end. Otherwise this node would report them as crashed.
        node.cluster.shutdown().await;
        if !keeps {
            if let Err(error) = node.executor.shut_down().await {
                warn!("cannot read the exit status of the guardian: {error}");
            }
            if !node.executor.is_service() && !guardian_end.is_terminated() {
                // The executor must finish its search for remaining processes.
                guardian_end.await;
            }
        }
        node.net.close();
    }
}

/// Whether a supervisor, or the node itself, starts another incarnation soon.
fn starts_again(reason: &Result<End, ServerError>, stop: &Stop) -> bool {
    match reason {
        Ok(End::Stopped) => stop.is_restart(),
        Ok(End::Lost) => true,
        Ok(End::Removed) => false,
        // Another start would fail in the same way.
        Err(error) => error.exit_code() != EXIT_CONFIG,
    }
}
