//! The cluster, as its nodes describe it.

use std::time::Duration;

use super::{FSYNC_HANGS_AFTER, list};
use crate::{
    cluster::{ClusterStatus, Diagnosis, NodeStatus, Role},
    spin_cycle::UtcTime,
};

/// Nodes report every second, and a busy machine may miss some reports.
const SILENT_MS: u64 = 5_000;

/// The node statuses that the doctor's checks read.
pub(super) struct Observations<'a> {
    /// One for each node that responded.
    pub(super) statuses: &'a [&'a ClusterStatus],
    /// The status of the leader, which alone gets the reports of all nodes. Without a leader, that of the
    /// newest term.
    pub(super) best: &'a ClusterStatus,
    pub(super) now: UtcTime,
}

impl<'a> Observations<'a> {
    /// `None` if no node responded.
    pub(super) fn of(statuses: &'a [&'a ClusterStatus], now: UtcTime) -> Option<Self> {
        Some(Self { statuses, best: best(statuses)?, now })
    }

    /// Whether the leader itself has responded, so that `best` is its status.
    pub(super) fn has_leader_status(&self) -> bool {
        self.best.state == Role::Leader
    }

    /// Whether a leader with a majority has recently acknowledged one of the nodes that responded. `leader_id` is only
    /// the fallback, because followers keep naming a dead leader until another one is elected.
    pub(super) fn has_leader(&self) -> bool {
        self.statuses.iter().any(|status| match &status.diagnosis {
            Some(facts) => facts.led,
            None => status.leader_id.is_some(),
        })
    }

    pub(super) fn has_responded(&self, node: u64) -> bool {
        self.statuses.iter().any(|status| status.node_id == node)
    }

    /// Returns how long an fsync of this node has been hanging, according to its own status. Returns `None` below
    /// [`FSYNC_HANGS_AFTER`].
    pub(super) fn disk_hang(&self, node: u64) -> Option<Duration> {
        let (_, facts) = self.diagnoses().find(|(id, _)| *id == node)?;
        let fsync_time = Duration::from_millis(facts.fsync_ms?);
        if fsync_time >= FSYNC_HANGS_AFTER { Some(fsync_time) } else { None }
    }

    /// Whether a node responded, or has reported to the leader a moment ago.
    pub(super) fn is_up(&self, node: u64) -> bool {
        self.has_responded(node) || self.node(node).is_some_and(reports)
    }

    pub(super) fn node(&self, node: u64) -> Option<&'a NodeStatus> {
        self.best.nodes.iter().find(|status| status.id == node)
    }

    /// Nodes with the names of their machines, such as `nodes db-7 and db-8`.
    pub(super) fn node_names(&self, nodes: &[u64]) -> String {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let machine = |id: &u64| self.best.name_of(*id);
        format!("{noun} {}", list(&nodes.iter().map(machine).collect::<Vec<_>>()))
    }

    /// The facts of each node that responded, with its id. Nodes of older releases have none.
    pub(super) fn diagnoses(&self) -> impl Iterator<Item = (u64, &'a Diagnosis)> {
        self.statuses.iter().filter_map(|status| Some((status.node_id, status.diagnosis.as_ref()?)))
    }

    /// The nodes whose facts meet a condition.
    pub(super) fn nodes_where(&self, holds: impl Fn(&Diagnosis) -> bool) -> Vec<u64> {
        self.diagnoses().filter(|(_, diagnosis)| holds(diagnosis)).map(|(node, _)| node).collect()
    }

    /// Whether the cluster has members with keys, and a certificate authority. It gets both with version 2.
    pub(super) fn has_members(&self) -> bool {
        !self.best.members.is_empty()
    }

    /// Whether all nodes run on one machine and only serve callers there. Such a cluster is for development,
    /// and needs neither backups nor tokens.
    pub(super) fn is_dev_cluster(&self) -> bool {
        self.best.nodes.iter().all(|node| crate::cluster::is_loopback(&node.http))
    }
}

/// The status of the leader, which alone gets the reports of all nodes. Without a leader, that of the newest
/// term; `None` if no node responded.
pub fn best<'a>(statuses: &[&'a ClusterStatus]) -> Option<&'a ClusterStatus> {
    statuses.iter().copied().max_by_key(|status| (status.state == Role::Leader, status.term))
}

/// Whether the leader has received a recent report of a node.
pub fn reports(node: &NodeStatus) -> bool {
    !node.lost && node.last_seen_ms.is_some_and(|ms| ms <= SILENT_MS)
}
