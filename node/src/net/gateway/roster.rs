//! The leader's table of the heartbeats of workers, for one term. Heartbeats never enter the log.
//!
//! The proof of `docs/design/adr/0005` holds for workers because of three rules. A heartbeat is recorded before it
//! is acknowledged, so its lease begins before its heartbeat timeout. Only a leader with a recent quorum records any.
//! And after [`RosterTable::give_up`] the incarnation gets no acknowledgement in this term.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::{
    ids::{Incarnation, NodeId},
    machine::{command::NodeJoined, state::State},
    sometimes,
};
use capstan_raft_store::{
    handle::ClusterHandle,
    timing::{Timing, WorkerTiming},
};
use capstan_types::cluster::WorkerHealth;

use super::{
    heartbeats::{Batch, RelayedHeartbeat},
    protocol::Closure,
    sessions::lock,
};

/// The shared handle of the leader's table of worker heartbeats, which connects its gateway with its actors. Cheap to
/// clone.
#[derive(Clone)]
pub struct Roster {
    timing: WorkerTiming,
    table: Arc<Mutex<RosterTable>>,
}

/// The leader's table of worker heartbeats for one term.
pub(crate) struct RosterTable {
    term: u64,
    timing: WorkerTiming,
    heard: BTreeMap<NodeId, LastHeartbeat>,
    given_up: BTreeMap<NodeId, Incarnation>,
    /// New incarnations with their newest versions, until the liveness actor takes them.
    pub(crate) joining: BTreeMap<NodeId, (NodeJoined, u32)>,
    /// From the last poll of the liveness actor.
    pub(crate) summary: WorkerHealth,
}

/// The last heartbeat of a worker.
pub(crate) struct LastHeartbeat {
    pub(crate) incarnation: Incarnation,
    /// The time of its arrival, on the monotonic clock.
    pub(crate) at: Duration,
    pub(super) gateway: NodeId,
    /// Whether its gateway has since reported the worker as gone. Otherwise the gateway may be what failed.
    pub(crate) is_gone: bool,
    pub(crate) has_alarm: bool,
    pub(crate) has_other_binary: bool,
}

/// For a node without a gateway.
impl Default for Roster {
    fn default() -> Self {
        Self::new(Timing::default().workers())
    }
}

impl Roster {
    pub(super) fn new(timing: WorkerTiming) -> Self {
        Self { timing, table: Arc::new(Mutex::new(RosterTable::new(0, timing))) }
    }

    pub fn timing(&self) -> WorkerTiming {
        self.timing
    }

    /// On the leader: whether the brake is on, so that it declares no worker lost, because most are unreachable at
    /// once. Nothing should be placed on workers then, and nothing should fail for lack of them.
    pub fn is_braking(&self) -> bool {
        lock(&self.table).summary.brake
    }

    /// On the leader: whether this incarnation has sent a heartbeat in this term.
    pub(crate) fn has_received_heartbeat(&self, incarnation: Incarnation) -> bool {
        lock(&self.table).heard(incarnation.node).is_some_and(|heard| heard.incarnation == incarnation)
    }

    /// On the leader, returns whether this incarnation of a worker is connected and has missed no heartbeat. It is
    /// false for all workers while the brake is on, that is, while most workers are unreachable at once.
    pub(crate) fn has_timely_heartbeats(&self, incarnation: Incarnation, now: Duration) -> bool {
        let table = lock(&self.table);
        let Some(heard) = table.heard(incarnation.node) else { return false };
        let is_connected = heard.incarnation == incarnation && !heard.is_gone;
        let is_recent = now.saturating_sub(heard.at) <= self.timing.response_max();
        !table.summary.brake && is_connected && is_recent
    }

    /// Locks the roster table for the Raft `term`, and resets it if it is from an earlier term. Returns `None` if a
    /// later term has begun.
    pub(crate) fn table_of_term(&self, term: u64) -> Option<MutexGuard<'_, RosterTable>> {
        let mut table = lock(&self.table);
        if table.term < term {
            *table = RosterTable::new(term, self.timing);
        }
        (table.term == term).then_some(table)
    }

    /// The table of the present term; `None` unless this node leads.
    pub(super) fn table_if_leader(&self, cluster: &ClusterHandle) -> Option<MutexGuard<'_, RosterTable>> {
        let term = *cluster.leadership().borrow();
        self.table_of_term(term?)
    }
}

impl RosterTable {
    pub(crate) fn new(term: u64, timing: WorkerTiming) -> Self {
        let (heard, given_up, joining, summary) = Default::default();
        Self { term, timing, heard, given_up, joining, summary }
    }

    pub(crate) fn heard(&self, node: NodeId) -> Option<&LastHeartbeat> {
        self.heard.get(&node)
    }

    /// Acknowledges no more heartbeats of an incarnation. Call it before its loss is proposed, under the same
    /// lock as the judgement.
    pub(crate) fn give_up(&mut self, incarnation: Incarnation) {
        self.given_up.insert(incarnation.node, incarnation);
    }

    pub(crate) fn has_given_up(&self, incarnation: Incarnation) -> bool {
        self.given_up.get(&incarnation.node) == Some(&incarnation)
    }

    /// Forgets lost incarnations and removed workers. [`Self::check`] refuses those by their records in the state.
    pub(crate) fn prune(&mut self, state: &State) {
        self.given_up.retain(|node, given_up| {
            state.record(*node).is_some_and(|record| record.incarnation == *given_up && !record.lost)
        });
        if self.heard.len() > state.workers.len() {
            self.heard.retain(|node, _| !state.is_gone(*node));
        }
    }

    /// Records the batch of a gateway, and returns a verdict for each heartbeat.
    pub(crate) fn receive(
        &mut self,
        state: &State,
        gateway: NodeId,
        batch: Batch,
        now: Duration,
    ) -> Vec<Result<(), Closure>> {
        for incarnation in batch.gone {
            if let Some(heard) = self.heard.get_mut(&incarnation.node) {
                // A report about another gateway or incarnation than that of the last heartbeat is out of date.
                heard.is_gone |= heard.gateway == gateway && heard.incarnation == incarnation;
            }
        }

        let record_heartbeat = |heartbeat: RelayedHeartbeat| {
            self.check(state, &heartbeat, now)?;
            let RelayedHeartbeat { incarnation, disk, has_alarm, has_other_binary, joining } = heartbeat;
            let heard =
                LastHeartbeat { incarnation, at: now, gateway, is_gone: false, has_alarm, has_other_binary };
            self.heard.insert(incarnation.node, heard);
            // A new incarnation waits here for the liveness actor, unless the state has it already.
            if let Some(joining) = joining
                && state.record(incarnation.node).is_none_or(|known| known.incarnation != incarnation)
            {
                let (facts, newest) = *joining;
                let joined = NodeJoined {
                    incarnation,
                    disk,
                    peer_address: facts.peer_address,
                    http_address: facts.http_address,
                    slots: facts.slots,
                    job_types: facts.job_types,
                };
                self.joining.insert(incarnation.node, (joined, newest));
            }
            Ok(())
        };
        batch.heartbeats.into_iter().map(record_heartbeat).collect()
    }

    /// Decides whether the leader may acknowledge a heartbeat. The error tells the worker why it may not.
    fn check(&self, state: &State, heartbeat: &RelayedHeartbeat, now: Duration) -> Result<(), Closure> {
        let incarnation = heartbeat.incarnation;
        let node = heartbeat.incarnation.node;
        match state.workers.get(node) {
            Some(worker) if !worker.is_revoked => {}
            None if !state.is_gone(node) => return Err(Closure::Retry("the leader lags behind".to_owned())),
            _ => return Err(Closure::Revoked),
        }

        let record = state.record(node);
        let last_heartbeat = self.heard.get(&node);
        let is_superseded_by = |known: Incarnation| known != incarnation && known.boot >= incarnation.boot;
        let conflicts_with_state = record
            .is_some_and(|record| record.disk != heartbeat.disk || is_superseded_by(record.incarnation));
        let conflicts_with_heartbeat = last_heartbeat.is_some_and(|last| is_superseded_by(last.incarnation));
        if conflicts_with_state || conflicts_with_heartbeat {
            return Err(Closure::Refused(format!(
                "worker {node} has been started from another copy of this data directory\n\
                 next: delete this copy, and join this machine with a token"
            )));
        }

        let is_lost = record.is_some_and(|record| record.lost && record.incarnation == incarnation);
        if is_lost || self.has_given_up(incarnation) {
            sometimes!("a worker returns after it was declared lost");
            return Err(Closure::Lost);
        }

        // A new incarnation is refused while the one before it still seems connected.
        let is_connected = |last: &LastHeartbeat| {
            !last.is_gone && now.saturating_sub(last.at) <= self.timing.connection_idle_max()
        };
        if last_heartbeat.is_some_and(|last| last.incarnation != incarnation && is_connected(last)) {
            sometimes!("a worker connects while its former incarnation seems connected");
            return Err(Closure::Duplicate);
        }
        Ok(())
    }
}
