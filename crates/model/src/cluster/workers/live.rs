//! The workers in State, with their indexes and their rows.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::{
    cluster::{members::KeyHash, nodes::NodeRecord},
    ids::NodeId,
    machine::{
        maps::diff,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    time::Timestamp,
};

/// The row of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Worker {
    pub key: KeyHash,
    /// The newest cluster version that its binary knows.
    pub newest: u32,
    /// Whether it was removed. It stays drained until its work is gone.
    pub is_leaving: bool,
    /// Whether gateways refuse its key. It is leaving too.
    pub is_revoked: bool,
    /// The log time at which it was admitted or lost; `None` while it has a live incarnation.
    pub absent_since: Option<Timestamp>,
    /// `None` before its first incarnation.
    pub record: Option<NodeRecord>,
}

/// All worker nodes in the replicated state, with their indexes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Workers {
    by_id: OrdMap<NodeId, Arc<Worker>>,
    by_key: OrdMap<KeyHash, NodeId>,
    /// The workers that may be forgotten some day.
    forgettable: OrdSet<(ForgetReason, Timestamp, NodeId)>,
    /// The highest id that a worker ever had.
    highest: Option<NodeId>,
}

/// Why a worker may be forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ForgetReason {
    Leaving,
    NotStarted,
    Lost,
}

impl Workers {
    pub fn get(&self, node: NodeId) -> Option<&Worker> {
        self.by_id.get(&node).map(|worker| &**worker)
    }

    /// The worker with this key, also if the key is revoked.
    pub fn by_key(&self, key: KeyHash) -> Option<(NodeId, &Worker)> {
        let node = *self.by_key.get(&key)?;
        Some((node, self.get(node)?))
    }

    /// By id.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Worker)> {
        self.iter_from(NodeId(0))
    }

    /// By id, from this one on.
    pub fn iter_from(&self, first: NodeId) -> impl Iterator<Item = (NodeId, &Worker)> {
        self.by_id.range(first..).map(|(node, worker)| (*node, &**worker))
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Whether no worker has changed between two states. Compares only pointers.
    pub fn is_unchanged(&self, before: &Self) -> bool {
        self.by_id.ptr_eq(&before.by_id)
    }

    /// The workers whose rows differ between two states.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> + 'a {
        diff(&before.by_id, &self.by_id).map(|(node, ..)| *node)
    }

    /// The highest id that a worker ever had; zero before the first.
    pub(crate) fn highest(&self) -> NodeId {
        self.highest.unwrap_or(NodeId(0))
    }

    /// The workers with one reason and the time at which it began, the oldest first.
    pub(super) fn forgettable(&self, reason: ForgetReason) -> impl Iterator<Item = (Timestamp, NodeId)> {
        let from = self.forgettable.range((reason, Timestamp::ZERO, NodeId(0))..);
        from.take_while(move |(found, ..)| *found == reason).map(|(_, since, node)| (*since, *node))
    }

    /// Stores a worker, or removes it if `worker` is `None`. Also tracks the highest id that a worker ever had.
    pub(crate) fn evolve(&mut self, node: NodeId, worker: Option<&Arc<Worker>>, sink: &mut RowSink) {
        if node > self.highest() {
            let before = self.highest.replace(node);
            sink.replace(&Key::new(Table::HighestWorker), before.as_ref(), Some(&node));
        }
        let before = self.replace(node, worker.cloned());
        sink.replace(&key(node), before.as_ref(), worker);
    }

    /// Replaces the node record of a worker. A worker that has just been lost counts as absent from the log time
    /// `at`.
    pub(crate) fn evolve_record(&mut self, record: NodeRecord, at: Timestamp, sink: &mut RowSink) {
        let node = record.incarnation.node;
        let before = self.get(node).expect("only a known worker changes");
        let absent_since = record.lost.then(|| before.absent_since.unwrap_or(at));
        let after = Worker { absent_since, record: Some(record), ..*before };
        self.evolve(node, Some(&Arc::new(after)), sink);
    }

    /// Inserts, replaces or removes (`None`) a worker, updates the indexes, and returns the old row.
    fn replace(&mut self, node: NodeId, after: Option<Arc<Worker>>) -> Option<Arc<Worker>> {
        let before = self.by_id.remove(&node);
        if let Some(worker) = &before {
            self.by_key.remove(&worker.key);
            if let Some(entry) = forgettable_entry(node, worker) {
                self.forgettable.remove(&entry);
            }
        }
        if let Some(worker) = after {
            self.by_key.insert(worker.key, node);
            self.forgettable.extend(forgettable_entry(node, &worker));
            self.by_id.insert(node, worker);
        }
        before
    }

    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        if table == Table::HighestWorker {
            self.highest = Some(rows::decode(key, value)?);
        } else {
            self.replace(NodeId(parts.u64()?), Some(rows::decode(key, value)?));
        }
        parts.end()
    }

    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (node, worker) in self.iter() {
            sink.replace(&key(node), None, Some(worker));
        }
        sink.replace(&Key::new(Table::HighestWorker), None, self.highest.as_ref());
    }
}

/// The entry of a worker in the index `forgettable`; `None` if it is live and stays.
fn forgettable_entry(node: NodeId, worker: &Worker) -> Option<(ForgetReason, Timestamp, NodeId)> {
    if worker.is_leaving {
        return Some((ForgetReason::Leaving, Timestamp::ZERO, node));
    }
    let reason = if worker.record.is_some() { ForgetReason::Lost } else { ForgetReason::NotStarted };
    Some((reason, worker.absent_since?, node))
}

fn key(node: NodeId) -> Key {
    Key::new(Table::Worker).u64(node.0)
}
