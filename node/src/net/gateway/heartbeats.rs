//! Takes the heartbeats of a gateway's workers to the leader in batches, and its verdicts back.
//!
//! A gateway never acknowledges a heartbeat by itself: a lease rests on the leader's record of it.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_api::ports::RpcError;
use capstan_model::{
    ids::{DiskId, Incarnation, NodeId},
    mutant, sometimes,
};
use capstan_raft_store::{
    peer::{Channel, NodeFacts},
    timing::WorkerTiming,
};
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::sleep};

use super::{
    GatewayState, RelayError, WORKER_HEARTBEATS,
    protocol::{Acknowledgement, Closure, Heartbeat, Hello, RELEASE},
    sessions::{Mailbox, lock},
};

/// The batches in one period of heartbeats.
const BATCHES: u32 = 8;
/// The most heartbeats in a batch that carry the facts of a new incarnation. Others wait for their next one.
const JOINS_MAX: usize = 256;
/// The most workers that a gateway sheds after a batch.
const SHED_MAX: usize = 3;
/// A gateway keeps this many workers beyond 1.2 times its share, so that small clusters shed none.
const SHED_ABOVE: usize = 10;

/// The worker heartbeats and disconnects that a server's gateway relays to the leader in one RPC.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Batch {
    /// Workers that have closed their connections or stopped sending, through no fault of the gateway.
    pub(crate) gone: Vec<Incarnation>,
    pub(crate) heartbeats: Vec<RelayedHeartbeat>,
}

/// A heartbeat on its way to the leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RelayedHeartbeat {
    pub(crate) incarnation: Incarnation,
    pub(crate) disk: DiskId,
    pub(crate) has_alarm: bool,
    pub(crate) has_other_binary: bool,
    /// The facts and the newest version of an incarnation that the state does not have yet.
    pub(crate) joining: Option<Box<(NodeFacts, u32)>>,
}

/// The leader's reply to a batch of worker heartbeats.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Verdicts {
    /// One for each heartbeat.
    verdicts: Vec<Result<(), Closure>>,
    timing: WorkerTiming,
    /// The number of servers that the leader hears.
    servers: usize,
}

/// The worker heartbeats that wait to be relayed to the leader in the next batch.
#[derive(Default)]
pub(super) struct Queue {
    queued: Mutex<HeartbeatBatch>,
    filled: Notify,
}

#[derive(Default)]
struct HeartbeatBatch {
    gone: BTreeMap<NodeId, Incarnation>,
    /// The newest heartbeat of each session, by its serial number, until the leader has replied to it.
    heartbeats: BTreeMap<u64, PendingHeartbeat>,
}

#[derive(Clone)]
struct PendingHeartbeat {
    session: Arc<Mailbox>,
    hello: Arc<Hello>,
    heartbeat: Heartbeat,
}

impl Queue {
    /// Queues a heartbeat. It replaces an earlier one of the same session.
    pub(super) fn push(&self, session: &Arc<Mailbox>, hello: &Arc<Hello>, heartbeat: Heartbeat) {
        let waiting = PendingHeartbeat { session: Arc::clone(session), hello: Arc::clone(hello), heartbeat };
        lock(&self.queued).heartbeats.insert(session.serial, waiting);
        self.filled.notify_one();
    }

    pub(super) fn remove(&self, session: &Mailbox) {
        lock(&self.queued).heartbeats.remove(&session.serial);
    }

    pub(super) fn report_gone(&self, incarnation: Incarnation) {
        lock(&self.queued).gone.insert(incarnation.node, incarnation);
        self.filled.notify_one();
    }

    /// Waits until the queue has entries. Takes the workers that are gone, and copies the heartbeats, which stay queued
    /// until the leader has replied.
    async fn next(&self) -> (Vec<Incarnation>, Vec<PendingHeartbeat>) {
        loop {
            {
                let mut queued = lock(&self.queued);
                if !queued.gone.is_empty() || !queued.heartbeats.is_empty() {
                    let gone = mem::take(&mut queued.gone).into_values().collect();
                    return (gone, queued.heartbeats.values().cloned().collect());
                }
            }
            self.filled.notified().await;
        }
    }
}

/// Relays the queued heartbeats to the leader in batches, forever, and delivers its verdicts. While the state of this
/// server is stale, it closes all sessions instead.
pub(super) async fn run(shared: Arc<GatewayState>) {
    loop {
        // `gone` is not sent again if the batch fails. The leader then only waits longer for those workers.
        let (gone, waiting) = shared.queue.next().await;
        // The pause begins here, so the time of the call counts towards it.
        let pause = sleep(shared.roster.timing().heartbeat / BATCHES);
        let relayed = match shared.check_state_is_fresh() {
            Ok(()) => Ok(shared.ask_leader(shared.batch(gone, &waiting)).await),
            Err(closure) => Err(closure),
        };
        match relayed {
            Ok(Ok(verdicts)) => shared.deliver(waiting, verdicts),
            _ if mutant!("gateway-acknowledges-alone") => {
                let verdicts = vec![Ok(()); waiting.len()];
                let timing = shared.roster.timing();
                shared.deliver(waiting, Verdicts { verdicts, timing, servers: 1 });
            }
            Ok(Err(reason)) => tracing::debug!(%reason, "the leader did not take the heartbeats of workers"),
            Err(closure) => {
                sometimes!("a gateway without a current state closes its connections");
                let sessions = shared
                    .sessions
                    .all()
                    .into_iter()
                    .chain(waiting.into_iter().map(|pending| pending.session));
                for session in sessions {
                    session.close(closure.clone());
                }
            }
        }
        pause.await;
    }
}

impl GatewayState {
    /// Builds the batch for the leader. Up to [`JOINS_MAX`] heartbeats of new incarnations also carry their facts.
    fn batch(&self, gone: Vec<Incarnation>, waiting: &[PendingHeartbeat]) -> Batch {
        let view = self.parts.cluster.view();
        let mut joins_left = JOINS_MAX;
        let relayed = |PendingHeartbeat { hello, heartbeat, .. }: &PendingHeartbeat| {
            let record = view.state().record(hello.incarnation.node);
            let is_new = record.is_none_or(|record| record.incarnation != hello.incarnation);
            let mut joining = None;
            if is_new && joins_left > 0 {
                joins_left -= 1;
                joining = Some(Box::new((hello.facts.clone(), hello.newest)));
            }
            RelayedHeartbeat {
                incarnation: hello.incarnation,
                disk: hello.disk,
                has_alarm: heartbeat.has_alarm,
                has_other_binary: *hello.release != *RELEASE,
                joining,
            }
        };
        Batch { gone, heartbeats: waiting.iter().map(relayed).collect() }
    }

    async fn ask_leader(&self, batch: Batch) -> Result<Verdicts, RelayError> {
        let leader = self.leader()?;
        if leader == self.parts.cluster.node_id() {
            return self.acknowledge(leader, batch);
        }
        // After a lost call there is time for another before the workers give up.
        let time_max = self.roster.timing().response_max() / 3;
        let request = WORKER_HEARTBEATS.request(&batch);
        let reply = self.parts.transport.call(leader, Channel::Heartbeat, request, time_max).await;
        WORKER_HEARTBEATS.read_reply(reply.map_err(RpcError::from)?)?.map_err(RelayError::Refused)
    }

    /// Records a batch of the gateway `from`, if this server leads and a quorum has acknowledged it lately.
    pub(super) fn acknowledge(&self, from: NodeId, batch: Batch) -> Result<Verdicts, RelayError> {
        let cluster = &self.parts.cluster;
        let timing = self.roster.timing();
        let mut table = self.roster.table_if_leader(cluster).ok_or(RelayError::NoQuorum)?;
        if !cluster.has_quorum() {
            return Err(RelayError::NoQuorum);
        }
        // Both are read under the lock of the table, so they are at least as new as its content.
        let view = cluster.view();
        let now = self.parts.clock.monotonic();
        let verdicts = table.receive(view.state(), from, batch, now);
        drop(table);
        let live_servers =
            cluster.heartbeats().iter().filter(|server| server.silence <= timing.heartbeat).count();
        Ok(Verdicts { verdicts, timing, servers: live_servers })
    }

    /// Passes the leader's verdicts to the sessions, and sheds a few workers if this server has more than its share.
    fn deliver(&self, waiting: Vec<PendingHeartbeat>, Verdicts { verdicts, timing, servers }: Verdicts) {
        let workers = self.parts.cluster.view().state().workers.len();
        let fair_share = workers / servers.max(1);
        let sessions_max = fair_share + fair_share / 5 + SHED_ABOVE;
        let mut left_to_shed = self.sessions.count().saturating_sub(sessions_max).min(SHED_MAX);

        let workers = u32::try_from(workers).unwrap_or(u32::MAX);
        let wall = self.parts.clock.wall();
        for (pending, verdict) in waiting.into_iter().zip(verdicts) {
            let session = pending.session;
            let sent = pending.heartbeat.sent;
            self.dequeue(&session, sent);
            let acknowledged = Some(Acknowledgement { sent, timing, wall, workers });
            match verdict {
                Err(closure) => session.close(closure),
                Ok(()) => session.post(|mail| mail.acknowledged = acknowledged),
            }
            // The leader has just heard this worker, so it has the most time to find another server.
            if left_to_shed > 0 && self.sessions.get(session.node).is_some() {
                left_to_shed -= 1;
                session.close(Closure::Retry("the server has more than its share of workers".to_owned()));
            }
        }
    }

    /// Removes a heartbeat from the queue, unless a newer one has replaced it.
    fn dequeue(&self, session: &Mailbox, sent: Duration) {
        let heartbeats = &mut lock(&self.queue.queued).heartbeats;
        if heartbeats.get(&session.serial).is_some_and(|queued| queued.heartbeat.sent == sent) {
            heartbeats.remove(&session.serial);
        }
    }
}
