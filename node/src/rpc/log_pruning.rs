//! Removes the logs of deleted requests from all machines.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    ids::{Incarnation, NodeId, RequestId},
    machine::versions,
    mutant,
    requests::archive,
};
use capstan_raft_store::{
    handle::{ClusterHandle, Consistency},
    runtime::spawn_blocking,
};
use tokio::time::{Instant, sleep};

use super::{job_logs::LOG_CALL_MAX, tries::AllTries};
use crate::net::calls::PRUNE_JOB_LOGS;

/// A machine is pruned after its start, and then at this interval.
pub(crate) const PRUNE_EVERY: Duration = Duration::from_secs(10 * 60);
/// The time between two checks for machines that are due.
const POLL_EVERY: Duration = Duration::from_secs(5);

impl AllTries {
    /// While this server leads, removes the job logs of deleted requests from each machine, once per `every`. The
    /// leader does this because a worker cannot tell which requests are still archived. Never returns.
    pub async fn prune_logs(self: Arc<Self>, cluster: ClusterHandle, every: Duration) {
        let mut pruned_at = BTreeMap::<Incarnation, Instant>::new();
        loop {
            sleep(POLL_EVERY).await;
            pruned_at.retain(|_, at| at.elapsed() < every);
            let is_leader = cluster.leadership().borrow().is_some();
            if !is_leader {
                continue;
            }
            let mut due = machines_with_logs(&cluster);
            due.retain(|machine| !pruned_at.contains_key(machine));
            for machine in due {
                if self.prune_machine(&cluster, machine.node).await.is_some() {
                    pruned_at.insert(machine, Instant::now());
                }
            }
        }
    }

    /// Removes the logs of deleted requests from one machine. `None` if the machine or a majority does not respond.
    async fn prune_machine(&self, cluster: &ClusterHandle, node: NodeId) -> Option<()> {
        // With nothing to delete, the call only lists the requests that have logs.
        let mut requests = self.prune(node, BTreeSet::new()).await?;
        if requests.is_empty() {
            return Some(());
        }
        // This read begins after the listing. So a listed request that it lacks was deleted, and is not merely new.
        let view = cluster.read(Consistency::Linearizable).await.ok()?;
        let deleted = spawn_blocking(move || {
            requests.retain(|request| !archive::has_tries(view.state(), &view, *request));
            requests
        });
        let deleted = deleted.await.ok()?;
        self.prune(node, deleted).await.map(drop)
    }

    /// Removes the logs of the `deleted` requests, and lists requests that still have one. `None` if the machine does
    /// not respond.
    async fn prune(&self, node: NodeId, deleted: BTreeSet<RequestId>) -> Option<BTreeSet<RequestId>> {
        let pruned = if node == self.me {
            self.own.logs.prune(deleted).await.map_err(|error| error.to_string())
        } else {
            PRUNE_JOB_LOGS.call(&*self.transport, node, &deleted, LOG_CALL_MAX).await.ok()?
        };
        let pruned = pruned.inspect_err(
            |error| tracing::warn!(%node, %error, "cannot remove the output of deleted requests"),
        );
        // A machine that responds with an error counts as pruned until the next interval.
        Some(pruned.unwrap_or_default())
    }
}

/// Returns the servers and workers that are not lost, and are new enough to keep the logs of tries.
fn machines_with_logs(cluster: &ClusterHandle) -> Vec<Incarnation> {
    let view = cluster.view();
    let state = view.state();
    let workers = state.workers.iter().map(|(node, _)| node);
    let mut all: Vec<NodeId> = state.nodes.keys().copied().chain(workers).collect();
    mutant!("worker-logs-kept", all = state.nodes.keys().copied().collect());
    let records = all
        .into_iter()
        .filter(|node| state.allows_on(*node, versions::V5))
        .filter_map(|node| state.record(node));
    records.filter(|record| !record.lost).map(|record| record.incarnation).collect()
}
