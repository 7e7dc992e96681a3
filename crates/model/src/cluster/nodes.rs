//! The newest incarnation of each node. The rules hold for servers and workers, but the table has only
//! servers: the record of a [worker](crate::cluster::workers) is a part of its row.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    cluster::members::Member,
    ids::{DiskId, Incarnation, NodeId},
    machine::{
        command::NodeJoined,
        encoding::added,
        event::Event,
        rejection::Rejection,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
        state::State,
        versions,
    },
    requests::{placement::adoption::NodeGuardian, triggers::holds},
    time::Timestamp,
};

/// Every server that ever joined, by id.
pub type Nodes = imbl::OrdMap<NodeId, Arc<NodeRecord>>;

/// The record of a node, written when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The newest one.
    pub incarnation: Incarnation,
    /// The data directory of its first incarnation. It never changes.
    pub disk: DiskId,
    /// `host:port` for its peers.
    pub peer_address: Arc<str>,
    /// `host:port` of its HTTP API.
    pub http_address: Arc<str>,
    /// The most jobs it runs at a time, not counting those that take no slot.
    pub slots: u32,
    /// Sorted.
    pub job_types: Vec<Arc<str>>,
    /// Whether this incarnation was declared lost.
    pub lost: bool,
    /// Whether it takes no new work, and hands over its requests and instances; kept across restarts.
    pub draining: bool,
    /// Whether this incarnation is shutting down. It has the effect of `draining` until the incarnation ends.
    pub leaving: bool,
    /// The most State that it can hold, as it last reported; kept across restarts. See [`crate::machine::budget`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub state_bytes_max: Option<u64>,
    /// Whether it has a problem such as a full disk, and so gets only the jobs that no other machine can run; kept
    /// across restarts.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub is_impaired: bool,
    /// `None` unless its guardian is a service; kept across restarts.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub guardian: Option<NodeGuardian>,
    /// When this incarnation was declared lost. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub lost_at: Option<Timestamp>,
}

impl NodeRecord {
    /// Whether the node can get work.
    pub fn is_available(&self) -> bool {
        !self.lost && !self.draining && !self.leaving
    }

    pub fn offers(&self, job_type: &str) -> bool {
        self.job_types.binary_search_by(|offered| (**offered).cmp(job_type)).is_ok()
    }
}

/// Decides on `NodeJoined`. A higher boot count ends the incarnation before it, and a repeat changes nothing.
/// Other incarnations, another disk and removed nodes are refused.
pub fn join(state: &State, joined: &NodeJoined) -> Result<Vec<Event>, Rejection> {
    let node = joined.node();
    let is_revoked = state.workers.get(node).is_some_and(|worker| worker.is_revoked);
    let is_removed_server = matches!(state.members.get(node), Some(Member::Removed(_)));
    if is_revoked || state.is_forgotten(node) || is_removed_server {
        return Err(Rejection::RemovedMember { node });
    }
    let Some(previous) = state.record(node) else {
        return Ok(join_events(state, joined));
    };
    if previous.disk != joined.disk {
        return Err(Rejection::OtherDisk { node, recorded: previous.disk, found: joined.disk });
    }
    if previous.incarnation == joined.incarnation {
        return Ok(vec![]);
    }
    if previous.incarnation.boot >= joined.incarnation.boot {
        return Err(Rejection::OldIncarnation { incarnation: joined.incarnation });
    }

    sometimes!("a node that was lost joins anew", previous.lost);
    sometimes!("a node joins anew before it is missed", !previous.lost);
    let session_ended = state
        .sessions
        .of(previous.incarnation)
        .map(|_| Event::SessionEnded { incarnation: previous.incarnation });
    Ok(session_ended.into_iter().chain(join_events(state, joined)).collect())
}

/// Returns the events that record a join. The node is also drained if it must take no work: the cluster is restored
/// but not released yet, or the node is a worker that is being removed.
fn join_events(state: &State, joined: &NodeJoined) -> Vec<Event> {
    let node = joined.node();
    let is_drained = state.record(node).is_some_and(|known| known.draining);
    let mut events = vec![Event::NodeJoined(joined.clone())];
    if starts_drained(state, node) && !is_drained {
        events.push(Event::NodeDrained { node, draining: true });
    }
    events
}

/// Whether a node that joins now takes no work.
fn starts_drained(state: &State, node: NodeId) -> bool {
    mutant!("hold-ignored", return is_leaving_worker(state, node));
    state.is_held() || is_leaving_worker(state, node)
}

fn is_leaving_worker(state: &State, node: NodeId) -> bool {
    state.workers.get(node).is_some_and(|worker| worker.is_leaving)
}

/// Decides on `NodeLost`. Changes nothing if the incarnation is outdated or lost already.
///
/// `term` is the term of the leader that proposed the command, and must be the current one. A partitioned or
/// suspended leader receives no heartbeats, and may declare nodes lost long after another leader has replaced it.
pub(crate) fn lose(state: &State, incarnation: Incarnation, term: u64) -> Result<Vec<Event>, Rejection> {
    check_term(state, term)?;
    let known = newest_record(state, incarnation)?;
    Ok(known.map(|record| end(state, record)).unwrap_or_default())
}

/// Ends the newest incarnation of a node, unless it is lost already.
pub(crate) fn end(state: &State, record: &NodeRecord) -> Vec<Event> {
    if record.lost {
        return vec![];
    }
    let incarnation = record.incarnation;
    let ended = state.sessions.of(incarnation).map(|_| Event::SessionEnded { incarnation });
    ended.into_iter().chain([Event::NodeLost { incarnation }]).collect()
}

/// Rejects a command that a leader proposed in the term `given`, unless that is the current term.
fn check_term(state: &State, given: u64) -> Result<(), Rejection> {
    mutant!("stale-term-accepted", return Ok(()));
    let now = state.term();
    if given == now { Ok(()) } else { Err(Rejection::OtherTerm { given, now }) }
}

/// Decides on `NodeLeaving`. An incarnation that has ended changes nothing.
pub(crate) fn leave(state: &State, incarnation: Incarnation) -> Result<Vec<Event>, Rejection> {
    let known = newest_record(state, incarnation)?;
    let is_change = known.is_some_and(|record| !record.lost && !record.leaving);
    Ok(if is_change { vec![Event::NodeLeaving { incarnation }] } else { vec![] })
}

/// Drains a node, unless it is drained already. With `hold_alerts_secs`, it also holds back the alerts about the node
/// for that long.
pub(crate) fn drain(
    state: &State,
    at: Timestamp,
    node: NodeId,
    hold_alerts_secs: Option<u32>,
) -> Result<Vec<Event>, Rejection> {
    let known = state.record(node).ok_or(Rejection::NoSuchNode { node })?;
    let mut events = Vec::new();
    if let Some(secs) = hold_alerts_secs {
        events.push(holds::begin(state, at, node, secs));
    }
    if !known.draining {
        events.push(Event::NodeDrained { node, draining: true });
    }
    Ok(events)
}

/// Decides on `UndrainNode`, which also ends the hold on the node's alerts. A repeat changes nothing. Fails while a
/// restored cluster is not released yet, or the node is being removed.
pub(crate) fn undrain(state: &State, at: Timestamp, node: NodeId) -> Result<Vec<Event>, Rejection> {
    let known = state.record(node).ok_or(Rejection::NoSuchNode { node })?;
    if state.is_held() {
        return Err(Rejection::NotReleased);
    }
    if is_leaving_worker(state, node) {
        return Err(Rejection::BeingRemoved { node });
    }
    let undrained = known.draining.then_some(Event::NodeDrained { node, draining: false });
    Ok(holds::end(state, at, node).into_iter().chain(undrained).collect())
}

/// Decides on `ReportBudget`. An incarnation that has ended changes nothing.
pub(crate) fn report_budget(
    state: &State,
    incarnation: Incarnation,
    bytes_max: u64,
) -> Result<Vec<Event>, Rejection> {
    let is_change =
        newest_record(state, incarnation)?.is_some_and(|record| record.state_bytes_max != Some(bytes_max));
    Ok(if is_change { vec![Event::BudgetReported { node: incarnation.node, bytes_max }] } else { vec![] })
}

/// Decides on `SetImpaired`. An incarnation that has ended changes nothing.
pub(crate) fn set_impaired(
    state: &State,
    incarnation: Incarnation,
    is_impaired: bool,
) -> Result<Vec<Event>, Rejection> {
    let is_change =
        newest_record(state, incarnation)?.is_some_and(|record| record.is_impaired != is_impaired);
    Ok(if is_change { vec![Event::NodeImpaired { node: incarnation.node, is_impaired }] } else { vec![] })
}

/// Returns the record of the incarnation's node, or `None` if the record belongs to another incarnation. Fails if the
/// node is unknown.
fn newest_record(state: &State, incarnation: Incarnation) -> Result<Option<&NodeRecord>, Rejection> {
    let node = incarnation.node;
    let known = state.record(node).ok_or(Rejection::NoSuchNode { node })?;
    Ok(Some(known).filter(|record| record.incarnation == incarnation))
}

/// Marks a node as lost. From cluster version 6 on, its record also stores the time of the loss.
pub(crate) fn evolve_lost(state: &mut State, incarnation: Incarnation, sink: &mut RowSink) {
    let at = state.allows(versions::V6).then(|| state.log_time());
    evolve(state, incarnation.node, sink, |record| {
        record.lost = true;
        record.lost_at = at;
    });
}

/// Changes the record of a server or a worker.
pub(crate) fn evolve(
    state: &mut State,
    node: NodeId,
    sink: &mut RowSink,
    change: impl FnOnce(&mut NodeRecord),
) {
    let mut record = state.record(node).expect("only a known node changes").clone();
    change(&mut record);
    store(state, record, sink);
}

fn store(state: &mut State, record: NodeRecord, sink: &mut RowSink) {
    let node = record.incarnation.node;
    if state.is_worker(node) {
        state.workers.evolve_record(record, state.log_time, sink);
    } else {
        sink.replace(&key(node), state.record(node), Some(&record));
        state.nodes.insert(node, Arc::new(record));
    }
}

/// Stores the record of a new incarnation. The drain, the budget, the impairment and the guardian carry over from the
/// previous one.
pub(crate) fn evolve_joined(state: &mut State, joined: &NodeJoined, sink: &mut RowSink) {
    let previous = state.record(joined.node());
    // A worker that has gone back to an older binary would never report its guardian.
    let reports_guardian = state.allows_on(joined.node(), versions::V5);
    let guardian = if reports_guardian { previous.and_then(|previous| previous.guardian) } else { None };
    let mut record = NodeRecord {
        incarnation: joined.incarnation,
        disk: joined.disk,
        peer_address: joined.peer_address.clone(),
        http_address: joined.http_address.clone(),
        slots: joined.slots,
        job_types: joined.job_types.clone(),
        lost: false,
        leaving: false,
        draining: starts_drained(state, joined.node()) || previous.is_some_and(|previous| previous.draining),
        state_bytes_max: previous.and_then(|previous| previous.state_bytes_max),
        is_impaired: previous.is_some_and(|previous| previous.is_impaired),
        lost_at: None,
        guardian: guardian.map(|guardian| NodeGuardian { restarts: false, ..guardian }),
    };
    mutant!("leave-kept-over-restart", record.leaving = previous.is_some_and(|previous| previous.leaving));
    mutant!("drain-forgotten-at-restart", record.draining = false);
    store(state, record, sink);
}

pub(crate) fn load_row(nodes: &mut Nodes, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
    let node = NodeId(KeyReader::only_u64(key)?);
    nodes.insert(node, Arc::new(rows::decode(key, value)?));
    Ok(())
}

/// Writes every row of the table as if it were new.
pub(crate) fn dump(nodes: &Nodes, sink: &mut RowSink) {
    for (node, record) in nodes {
        sink.replace(&key(*node), None, Some(&**record));
    }
}

fn key(node: NodeId) -> Key {
    Key::new(Table::Node).u64(node.0)
}
