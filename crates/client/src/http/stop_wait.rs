//! Waits for the processes of instances and tasks that have no record any more.
//!
//! The cluster drops the record of a replaced instance or a cancelled task at once, and its node stops the processes
//! afterwards. So a command first waits for the records, and then for the nodes.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::{CallError, Client, Poller, ReadOptions, segment};
use crate::{
    cluster::{NodeContact, StoppingWork},
    words::{self, escape},
};

const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// The most instances and tasks that one line names.
const NAMED_MAX: usize = 5;

/// The owner of the processes that a [`StopWait`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopSubject<'a> {
    /// The node with this id.
    Node(u64),
    /// The LRP with this guid, which may have been removed.
    Lrp(&'a str),
    /// The task with this guid, which may have been deleted.
    Task(&'a str),
}

/// The result of a [`StopWait`], in words for people.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopOutcome {
    /// Why the wait has failed: its time is over, or a node went down meanwhile.
    pub failure: Option<String>,
    /// The nodes that could not confirm the stop from the beginning.
    pub warnings: Vec<String>,
    /// Whether one of these nodes is down.
    pub has_node_down: bool,
}

/// A wait for the end of processes. Begin it before the wait for their records, so that it notices a node that goes
/// down meanwhile.
#[derive(Debug)]
pub struct StopWait<'a> {
    client: &'a Client,
    subject: StopSubject<'a>,
    poller: Poller,
    nodes: BTreeMap<u64, WatchedNode>,
    /// Whether the called server is of a release before cluster version 7.
    lacks_route: bool,
}

#[derive(Debug)]
struct WatchedNode {
    last: StoppingWork,
    has_responded: bool,
}

impl Client {
    /// Asks the nodes which processes of `subject` they are still stopping. A process can outlive its record in the
    /// cluster.
    pub async fn stopping(&self, subject: StopSubject<'_>) -> Result<Vec<StoppingWork>, CallError> {
        let path = match subject {
            StopSubject::Node(id) => format!("/cluster/v1/machines/{id}/stopping"),
            StopSubject::Lrp(guid) => format!("/cluster/v1/lrps/{}/stopping", segment(guid)?),
            StopSubject::Task(guid) => format!("/cluster/v1/tasks/{}/stopping", segment(guid)?),
        };
        self.read_json(path, Vec::new(), ReadOptions::default()).await
    }
}

impl<'a> StopWait<'a> {
    /// Starts a wait of at most `wait_max` for the processes of `subject` to end. It polls once, to record which nodes
    /// respond at the start.
    pub async fn begin(client: &'a Client, subject: StopSubject<'a>, wait_max: Duration) -> Self {
        let poller = Poller::new(wait_max);
        let mut wait = Self { client, subject, poller, nodes: BTreeMap::new(), lacks_route: false };
        // If an error persists, `finish` returns it.
        drop(wait.poll().await);
        wait
    }

    /// Waits until no process is left. `show` gets a line whenever the reason of the wait changes.
    pub async fn finish(mut self, mut show: impl FnMut(&str)) -> Result<StopOutcome, CallError> {
        let mut reason = "no server responds".to_owned();
        while self.poller.tick().await {
            let Some(nodes) = self.poll().await? else { continue };
            let pending: Vec<_> = nodes.iter().filter(|node| node.is_pending()).map(describe).collect();
            if pending.is_empty() {
                return Ok(self.outcome());
            }
            let pending = pending.join("; ");
            if pending != reason {
                show(&pending);
                reason = pending;
            }
        }
        let failure = format!("timed out before all processes had ended: {reason}");
        Ok(StopOutcome { failure: Some(failure), ..StopOutcome::default() })
    }

    /// Polls for ever, to record which nodes respond. Use it while the cluster itself waits for the processes to end,
    /// as it does before it removes a node.
    pub async fn watch(&mut self) -> Infallible {
        loop {
            sleep(WATCH_INTERVAL).await;
            // Ignore errors, because the server that this calls may be the one that is being removed.
            drop(self.poll().await);
        }
    }

    /// Derives the outcome from the last response about each node. A node that became unreachable during the wait is a
    /// failure. One that never responded gets only a warning.
    pub fn outcome(&self) -> StopOutcome {
        let mut outcome = StopOutcome::default();
        let mut is_unsupported = self.lacks_route;
        for WatchedNode { last, has_responded } in self.nodes.values() {
            let node = name(last);
            match last.contact {
                NodeContact::Responded => {}
                NodeContact::Unreachable | NodeContact::Down if *has_responded => {
                    let text = format!("node {node} became unreachable, so its processes may still run");
                    outcome.failure = Some(text);
                }
                NodeContact::Unreachable | NodeContact::Down => {
                    outcome
                        .warnings
                        .push(format!("node {node} is unreachable, so its processes may still run"));
                    outcome.has_node_down = true;
                }
                // The node cannot report which processes it is stopping.
                _ => is_unsupported = true,
            }
        }
        // Only a wait for a node needs this warning. The instances of a removed LRP keep their records until they have
        // ended, also in older releases.
        if is_unsupported && matches!(self.subject, StopSubject::Node(_)) {
            let text = "replaced instances may still be stopping, which nodes report only from cluster version 7 on; \
                        wait for their stop.after and stop.within before you stop the machine";
            outcome.warnings.push(text.to_owned());
        }
        outcome
    }

    /// Reads what each node is still stopping, and records which nodes have responded. Returns `None` if no server
    /// responds.
    async fn poll(&mut self) -> Result<Option<Vec<StoppingWork>>, CallError> {
        let nodes = match self.poller.read(self.client.stopping(self.subject)).await {
            // Older servers lack this route, and callers limited to Diego's API may not use it. Wait for no node.
            Err(error) if matches!(error.status(), Some(401 | 403 | 404)) => {
                self.lacks_route = error.code() == Some("no_such_route");
                Some(Vec::new())
            }
            read => read?,
        };
        for last in nodes.iter().flatten() {
            let had_responded = self.nodes.get(&last.node).is_some_and(|node| node.has_responded);
            let has_responded = had_responded || last.contact == NodeContact::Responded;
            self.nodes.insert(last.node, WatchedNode { last: last.clone(), has_responded });
        }
        Ok(nodes)
    }
}

fn name(work: &StoppingWork) -> String {
    escape::line(&words::machine(work.node, Some(&work.name)))
}

/// Describes why the wait for a node continues: it is unreachable, or it is still stopping instances or tasks.
fn describe(work: &StoppingWork) -> String {
    let node = name(work);
    if work.contact == NodeContact::Unreachable {
        return format!("node {node} does not respond");
    }
    let names = escape::line(&work.stopping[..work.stopping.len().min(NAMED_MAX)].join(", "));
    match work.stopping.len().saturating_sub(NAMED_MAX) {
        0 => format!("node {node} is stopping {names}"),
        more => format!("node {node} is stopping {names} and {more} more"),
    }
}
