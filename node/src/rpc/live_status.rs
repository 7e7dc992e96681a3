//! The real-time status of running tries. Each node collects the statuses of its own tries, and gets those of
//! other nodes with a call.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::{LiveStatus, TryStatus};
use capstan_model::{
    ids::{NodeId, RequestId},
    requests::view::RunningTry,
};
use futures::{
    future::{BoxFuture, FutureExt, TryFutureExt, join_all, ready},
    stream::{self, Stream, StreamExt},
};
use tokio::time::sleep;

use super::tries::{AllTries, Tries, TryList};
use crate::{
    net::{calls::LIVE_STATUS, link::Link},
    work::{
        executor::{Executor, ProcessKey, TryKey},
        jobs::{Run, RunInput, container},
    },
};

/// The time limit of a call to another node.
const CALL_MAX: Duration = Duration::from_secs(1);
/// The time for reading the statuses of this node. It is shorter than [`CALL_MAX`], so that a caller gets
/// those that were read by then.
const READ_MAX: Duration = Duration::from_millis(800);
/// The most bytes of all statuses of one node.
const STATUS_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most tries of one node.
const TRIES_MAX: usize = 4_096;
/// The most status files that are read at the same time.
const READS_AT_ONCE: usize = 32;

/// The source of a status.
enum Source {
    Fixed(&'static str),
    /// The status file of this process.
    Process(ProcessKey),
}

impl Tries {
    /// The statuses of the tries that run on this node, of one request or of all.
    pub(super) fn statuses(&self, request: Option<RequestId>) -> BoxFuture<'static, Vec<TryStatus>> {
        let sources = match &self.list {
            TryList::State(cluster) => {
                let view = cluster.view();
                let me = cluster.incarnation();
                let source = |running: RunningTry<'_>| self.source(&running);
                match request {
                    Some(id) => view.state().running_of(me, id).filter_map(source).take(TRIES_MAX).collect(),
                    None => view.state().running_under(me).filter_map(source).take(TRIES_MAX).collect(),
                }
            }
            // All placed tries are processes.
            TryList::Assignment(link) => {
                let assignment = link.assignment();
                let keys = assignment.tries.values().map(|assigned| TryKey::from(&assigned.id));
                let keys = keys.filter(|key| request.is_none_or(|request| request == key.request));
                keys.map(|key| (key, Source::Process(key.into()))).take(TRIES_MAX).collect()
            }
        };
        read(sources, Arc::clone(&self.executor))
    }

    /// Finds out where the status of a try comes from. `None` if its job type is unknown, or ends at once.
    fn source(&self, running: &RunningTry<'_>) -> Option<(TryKey, Source)> {
        let key = TryKey::from(&running.id);
        let policy = &running.live.policy;
        let job_type = &*running.spec.job_type;
        let has_secrets = policy.jobs.get(&running.place).is_some_and(|job| job.secrets.is_some());
        // The bytes of these jobs do not describe their runs.
        if policy.frame.is_some() || has_secrets || job_type == container::NAME {
            let source =
                if job_type == "sleep" { Source::Fixed("sleeping") } else { Source::Process(key.into()) };
            return Some((key, source));
        }
        // `run` only describes how the job runs, and starts nothing.
        let input =
            RunInput { key, bytes: running.spec.bytes.clone(), job_data: Arc::default(), project: None };
        let source = match self.jobs.get(&running.spec.job_type)?.run(input) {
            Run::Process(_) => Source::Process(key.into()),
            Run::Timer { status, .. } => Source::Fixed(status),
            Run::Done(_) => return None,
        };
        Some((key, source))
    }
}

impl AllTries {
    fn of_node(&self, node: NodeId, request: Option<RequestId>) -> BoxFuture<'static, Vec<TryStatus>> {
        if node == self.me {
            return self.own.statuses(request);
        }
        let call = LIVE_STATUS.call(&*self.transport, node, &request, CALL_MAX).inspect_err(move |reason| {
            tracing::debug!(%node, %reason, "cannot get the statuses of the tries on another node");
        });
        call.map(Result::unwrap_or_default).boxed()
    }
}

/// Reads the status of each try from its source, several at a time and within bounds. Leaves out empty statuses.
fn read(sources: Vec<(TryKey, Source)>, executor: Arc<dyn Executor>) -> BoxFuture<'static, Vec<TryStatus>> {
    let read = move |(key, source): (TryKey, Source)| {
        let executor = Arc::clone(&executor);
        async move {
            let status = match source {
                Source::Fixed(status) => status.to_owned(),
                Source::Process(key) => executor.status(key).await?,
            };
            let TryKey { request, job, try_no, .. } = key;
            (!status.is_empty()).then_some(TryStatus { request, job, try_no, status })
        }
    };
    let statuses = stream::iter(sources).map(read).buffer_unordered(READS_AT_ONCE);
    within_bounds(statuses.filter_map(ready)).boxed()
}

/// Collects statuses until [`READ_MAX`] has passed, or until the next one would bring their total size above
/// [`STATUS_BYTES_MAX`].
async fn within_bounds(statuses: impl Stream<Item = TryStatus>) -> Vec<TryStatus> {
    let in_time = statuses.take_until(sleep(READ_MAX));
    let bounded = in_time.scan(0, |bytes, status| {
        *bytes += status.status.len();
        ready((*bytes <= STATUS_BYTES_MAX).then_some(status))
    });
    bounded.collect().await
}

impl LiveStatus for AllTries {
    fn statuses(
        &self,
        owners: Vec<NodeId>,
        request: Option<RequestId>,
    ) -> BoxFuture<'static, Vec<TryStatus>> {
        let calls: Vec<_> = owners.into_iter().map(|node| self.of_node(node, request)).collect();
        join_all(calls).map(|responses| responses.into_iter().flatten().collect()).boxed()
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::{JobId, TryNo};

    use super::*;

    fn status(bytes: usize) -> TryStatus {
        let request = RequestId([1; 12]);
        let job = JobId(*b"job1");
        TryStatus { request, job, try_no: TryNo(1), status: "x".repeat(bytes) }
    }

    #[tokio::test(start_paused = true)]
    async fn statuses_that_come_in_time_are_kept() {
        let hanging = stream::iter([status(1), status(2)]).chain(stream::pending());
        assert_eq!(within_bounds(hanging).await, [status(1), status(2)]);
    }

    #[tokio::test]
    async fn all_statuses_together_are_bounded() {
        let half = STATUS_BYTES_MAX / 2;
        let many = stream::iter([status(half), status(half), status(1), status(1)]);
        assert_eq!(within_bounds(many).await.len(), 2);
    }
}
