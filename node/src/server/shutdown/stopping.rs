//! Waits until a node has a reason to stop, and stops it.

use std::{sync::Arc, time::Duration};

use futures::future::{BoxFuture, Fuse, FusedFuture, FutureExt};
use tokio::{
    sync::broadcast::{self, error::RecvError},
    time::timeout,
};
use tracing::{error, info, warn};

use super::signals::Stop;
use crate::{
    config::EXIT_CONFIG,
    net::link::Link,
    server::{ExitReason, actor_thread::ActorThread, error::ServerError},
    work::{
        cell::CellTools,
        executor::{ExecEvent, Executor, ProcessStatus, local::HostExecutor},
    },
};

/// The limit for all steps of stopping. After it the process ends as in a crash.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for instances and tasks to stop before that: the defaults of `stop.after` and `stop.within`.
const INSTANCES_STOP_TIMEOUT: Duration = Duration::from_secs(35);
/// The time for the reports of instances and tasks that have just ended, when a guardian keeps the others.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_secs(1);

/// Completes when the guardian has ended.
pub(crate) type GuardianEnd = Fuse<BoxFuture<'static, ()>>;

/// Watches the `events` of the executor for the end of the guardian.
pub(crate) fn guardian_end(events: broadcast::Receiver<ExecEvent>) -> GuardianEnd {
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

/// The steps of stopping in which servers and workers differ.
pub(crate) trait Role {
    /// Waits until the cluster, or a part that only this kind of node has, ends the node.
    async fn ended(&mut self) -> Result<ExitReason, ServerError>;

    /// Whether the next incarnation of this node takes over the steps, instances and tasks of this one.
    fn keeps_instances(&self) -> bool;

    /// Lets other nodes take the work. If the node `restarts`, its instances and tasks stay.
    async fn hand_over(&self, restarts: bool);

    /// Reports that the node takes no new requests.
    fn drain(&self) {}

    /// Accepts no more callers. The result waits for those that are left.
    fn close_api(&mut self) -> impl Future<Output = ()> {
        async {}
    }

    /// Sends no more reports to the cluster.
    async fn disconnect(&mut self);
}

/// A node that runs, with the parts that have to end in order.
pub(crate) struct RunningNode<R> {
    pub(crate) role: R,
    pub(crate) link: Arc<dyn Link>,
    pub(crate) executor: Arc<HostExecutor>,
    pub(crate) guardian_end: GuardianEnd,
    pub(crate) actors: ActorThread,
    /// `None` if the node is not a cell.
    pub(crate) cell: Option<CellTools>,
}

/// Stops the instances and tasks that are still here, also those that another cell has replaced just now.
async fn stop_instances(cell: Option<&CellTools>, link: &dyn Link) {
    let Some(cell) = cell else { return };
    let time_max = INSTANCES_STOP_TIMEOUT.max(longest_pinned_stop(link));
    if timeout(time_max, cell.shutdown.stop_all()).await.is_err() {
        warn!("instances or tasks did not stop within {} s: killing them", time_max.as_secs());
    }
}

/// Returns the longest time that any pinned instance on this node may take to stop. A pinned instance gets its full
/// stop time, because no other cell replaces it and it may have data to write.
fn longest_pinned_stop(link: &dyn Link) -> Duration {
    let assignment = link.assignment();
    let pinned = assignment.instances.values().filter(|instance| instance.is_pinned());
    let stop_rules = pinned.filter_map(|instance| instance.stop_ms);
    let longest_ms = stop_rules.map(|(after, within)| after.saturating_add(within)).max();
    Duration::from_millis(longest_ms.unwrap_or_default())
}

impl<R: Role> RunningNode<R> {
    /// Runs until the node has a reason to stop, and stops it. Returns the reason.
    pub(crate) async fn until_stopped(&mut self, stop: &mut Stop) -> Result<ExitReason, ServerError> {
        let reason = tokio::select! {
            request = stop.requested() => {
                info!("stopping: {request}");
                Ok(ExitReason::Stopped)
            }
            reason = self.role.ended() => reason,
            () = &mut self.guardian_end => Err(ServerError::Guardian),
            () = self.actors.ended() => Err(ServerError::Actors),
        };
        self.stop(&reason, stop).await;
        reason
    }

    /// Hands the work over if other nodes can still take it, and ends everything. If the node starts again
    /// soon, a guardian service keeps its instances and tasks.
    async fn stop(&mut self, reason: &Result<ExitReason, ServerError>, stop: &mut Stop) {
        match reason {
            Ok(ExitReason::Stopped) => {}
            Ok(ExitReason::Lost) => {
                warn!("the cluster has declared this node lost and given its work to others: restarting");
                self.executor.await_successor().await;
            }
            Ok(ExitReason::Removed) => warn!("this node was removed from its cluster: stopping"),
            Err(error) => error!("stopping: {error}"),
        }

        self.role.drain();
        match reason {
            Ok(ExitReason::Stopped) => self.hand_over(stop).await,
            // Other nodes run its work by now.
            Ok(ExitReason::Lost) if self.role.keeps_instances() => self.executor.disconnect_guardian(),
            // After a drain, the last instances may still serve for their `stop.after`, so they stop gracefully. But
            // running jobs have to end at once, and then the next arm ends everything.
            Ok(ExitReason::Removed) if !self.runs_jobs().await => {
                stop_instances(self.cell.as_ref(), &*self.link).await;
            }
            Ok(ExitReason::Lost | ExitReason::Removed) => drop(self.executor.shut_down().await),
            Err(_) => {}
        }

        let keeps_instances = starts_again(reason, stop) && self.role.keeps_instances();
        if timeout(STOP_TIMEOUT, self.end_all(keeps_instances)).await.is_err() {
            warn!("stopping took more than {} s: ending at once", STOP_TIMEOUT.as_secs());
        }
        info!("stopped");
    }

    async fn runs_jobs(&self) -> bool {
        let tries = self.executor.register().await.unwrap_or_default();
        tries.iter().any(|registered| matches!(registered.status, ProcessStatus::Running))
    }

    /// Hands the work over and stops the instances, until that is done or another request to stop arrives.
    async fn hand_over(&mut self, stop: &mut Stop) {
        let restarts = stop.is_restart() && self.role.keeps_instances();
        let handed_over = async {
            self.role.hand_over(restarts).await;
            if !restarts {
                stop_instances(self.cell.as_ref(), &*self.link).await;
            }
        };
        tokio::select! {
            () = handed_over => {}
            () = &mut self.guardian_end => {}
            request = stop.requested() => info!("stopping without a handover: {request}"),
        }
    }

    /// Stops the API, the actors, the connection to the cluster and the guardian, in the reverse order of their
    /// start. With `keeps_instances`, it only disconnects from the guardian, which keeps the processes.
    async fn end_all(&mut self, keeps_instances: bool) {
        let Self { role, executor, guardian_end, actors, cell, link: _ } = self;
        let api_drained = role.close_api();
        if keeps_instances {
            // This comes before the wait for callers, because the cluster already counts the time until the
            // next incarnation.
            actors.stop().await;
            if let Some(cell) = cell {
                // A task whose end is not reported by then counts as failed.
                let _ = timeout(LAST_REPORTS_TIMEOUT, cell.drivers.leave()).await;
            }
            executor.disconnect_guardian();
        }

        api_drained.await;
        actors.stop().await;
        // This comes before the instances end. Otherwise this node would report them as crashed.
        role.disconnect().await;
        if !keeps_instances {
            if let Err(error) = executor.shut_down().await {
                warn!("cannot read the exit status of the guardian: {error}");
            }
            if !executor.is_service() && !guardian_end.is_terminated() {
                // The executor must finish its search for remaining processes.
                guardian_end.await;
            }
        }
    }
}

/// Whether a supervisor, or the node itself, starts another incarnation soon.
fn starts_again(reason: &Result<ExitReason, ServerError>, stop: &Stop) -> bool {
    match reason {
        Ok(ExitReason::Stopped) => stop.is_restart(),
        Ok(ExitReason::Lost) => true,
        Ok(ExitReason::Removed) => false,
        // Another start would fail in the same way.
        Err(error) => error.exit_code() != EXIT_CONFIG,
    }
}
