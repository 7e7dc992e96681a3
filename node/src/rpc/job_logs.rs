//! The logs of tries in the files of a machine: reads them, and removes those of deleted requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use capstan_api::ports::{JobOutputPiece, ReadJobLog};
use capstan_guardian::{client::Client, logs::LogDirectory, protocol::OutputPlace};
use capstan_model::{
    ids::{Incarnation, NodeId, RequestId},
    machine::versions,
    requests::archive,
};
use capstan_raft_store::handle::{ClusterHandle, Consistency};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{job_output::piece, tries::AllTries};
use crate::net::calls::PRUNE_JOB_LOGS;

/// The time limit of a call about logs, which may wait for a disk.
pub(super) const LOG_CALL_MAX: Duration = Duration::from_secs(5);
/// A machine is pruned after its start, and then at this interval.
const PRUNE_EVERY: Duration = Duration::from_secs(10 * 60);
/// The time between two checks for machines that are due.
const POLL_EVERY: Duration = Duration::from_secs(5);
/// The most requests that a machine lists. They are its oldest, which the cluster deletes first.
const LISTED_MAX: usize = 4_096;

/// The logs of this machine.
#[derive(Clone)]
pub struct JobLogs {
    pub directory: LogDirectory,
    pub guardian: Client,
}

impl JobLogs {
    /// Reads a page. After an empty one, the log has nothing more that the try wrote before this call.
    pub(super) async fn read(self, selection: ReadJobLog) -> io::Result<Vec<JobOutputPiece>> {
        let ReadJobLog { request, job, try_no, after } = selection;
        let after = OutputPlace { stdout: after.stdout, stderr: after.stderr };
        let read = |logs: LogDirectory| spawn_blocking(move || logs.read((request, job, try_no), after));
        let mut pieces = read(self.directory.clone()).await??;
        if pieces.is_empty() && self.guardian.flush_logs().await.is_ok() {
            pieces = read(self.directory).await??;
        }
        Ok(pieces.into_iter().map(piece).collect())
    }

    /// Removes the logs of these requests, and lists requests that still have one.
    pub(super) async fn prune(self, deleted: BTreeSet<RequestId>) -> io::Result<BTreeSet<RequestId>> {
        let kept = spawn_blocking(move || self.directory.prune(&deleted)).await??;
        Ok(kept.into_iter().take(LISTED_MAX).collect())
    }
}

impl AllTries {
    /// While this server leads, prunes all machines, because a worker does not know the archive. Never returns.
    pub(crate) async fn prune_logs(self: Arc<Self>, cluster: ClusterHandle) {
        let mut pruned_at = BTreeMap::<Incarnation, Instant>::new();
        loop {
            sleep(POLL_EVERY).await;
            pruned_at.retain(|_, at| at.elapsed() < PRUNE_EVERY);
            if cluster.leadership().borrow().is_none() {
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

    /// `None` if the machine or a majority does not respond.
    async fn prune_machine(&self, cluster: &ClusterHandle, node: NodeId) -> Option<()> {
        let mut requests = self.prune(node, BTreeSet::new()).await?;
        if requests.is_empty() {
            return Some(());
        }
        // This read begins after the list, so it knows every request that had started a try.
        let view = cluster.read(Consistency::Linearizable).await.ok()?;
        let deleted = spawn_blocking(move || {
            requests.retain(|request| !archive::has_tries(view.state(), &view, *request));
            requests
        });
        let deleted = deleted.await.ok()?;
        self.prune(node, deleted).await.map(drop)
    }

    async fn prune(&self, node: NodeId, deleted: BTreeSet<RequestId>) -> Option<BTreeSet<RequestId>> {
        let pruned = if node == self.me {
            self.own.logs.clone().prune(deleted).await.map_err(|error| error.to_string())
        } else {
            PRUNE_JOB_LOGS.call(&*self.transport, node, &deleted, LOG_CALL_MAX).await.ok()?
        };
        let pruned = pruned.inspect_err(
            |error| tracing::warn!(%node, %error, "cannot remove the output of deleted requests"),
        );
        Some(pruned.unwrap_or_default())
    }
}

fn machines_with_logs(cluster: &ClusterHandle) -> Vec<Incarnation> {
    let view = cluster.view();
    let state = view.state();
    let all = state.nodes.keys().copied().chain(state.workers.iter().map(|(node, _)| node));
    let records =
        all.filter(|node| state.allows_on(*node, versions::V5)).filter_map(|node| state.record(node));
    records.filter(|record| !record.lost).map(|record| record.incarnation).collect()
}
