//! The status of a node, from local knowledge only.

use capstan_model::ids::{ClusterId, NodeId};
use openraft::{ServerState, async_runtime::WatchReceiver as _};

use crate::cluster::NodeCore;

/// A node that is at most this many entries behind counts as caught up.
pub(crate) const CAUGHT_UP_WITHIN: u64 = 1_000;

/// The Raft role of this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Replicates, does not vote.
    Learner,
    Follower,
    Candidate,
    /// Leads as far as it knows.
    Leader,
    /// Raft has stopped.
    Stopped,
}

impl Role {
    /// The name shown to operators.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Learner => "learner",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Stopped => "stopped",
        }
    }
}

/// Raft's state on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    pub node_id: NodeId,
    /// `None` until the cluster is bootstrapped.
    pub cluster_id: Option<ClusterId>,
    /// The leader as far as this node knows.
    pub leader_id: Option<NodeId>,
    pub term: u64,
    pub role: Role,
    /// The last index of its log.
    pub last_log: u64,
    /// The highest index it knows to be committed.
    pub committed: u64,
    /// The highest index it has applied and published.
    pub applied: u64,
    /// The last index of its newest snapshot; 0 without one.
    pub snapshot: u64,
    /// The last index purged from its log; 0 if none was.
    pub purged: u64,
    /// The voting members of the effective membership.
    pub voters: Vec<NodeId>,
    /// The other members.
    pub learners: Vec<NodeId>,
    /// On the leader: the age of the newest message that a quorum has acknowledged, in milliseconds.
    pub quorum_acked_ms: Option<u64>,
    /// This node's wall clock minus the median, in milliseconds, once the leader has reported it.
    pub clock_skew_ms: Option<i64>,
    /// The newest recorded checksum of the live rows: index and sum.
    pub checksum: Option<(u64, u128)>,
    /// Commands that have panicked in apply since this node started.
    pub bugs: u64,
}

/// Whether this node should get traffic. All conditions must hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Readiness {
    /// A leader is known, and has acknowledged this node within the lease.
    pub has_leader: bool,
    /// It has applied the entries that the leader has committed, except for the newest.
    pub caught_up: bool,
    /// Its incarnation is in the node table.
    pub joined: bool,
    /// Its wall clock is within two seconds of the median.
    pub clock_sane: bool,
    pub disk_ok: bool,
    /// No fsync hangs.
    pub disk_responds: bool,
    /// Its state has the majority's checksum.
    pub state_agrees: bool,
    /// No command has panicked in apply.
    pub free_of_bugs: bool,
}

impl Readiness {
    /// The conditions by name.
    pub fn conditions(&self) -> [(&'static str, bool); 8] {
        [
            ("has_leader", self.has_leader),
            ("caught_up", self.caught_up),
            ("joined", self.joined),
            ("clock_sane", self.clock_sane),
            ("disk_ok", self.disk_ok),
            ("disk_responds", self.disk_responds),
            ("state_agrees", self.state_agrees),
            ("free_of_bugs", self.free_of_bugs),
        ]
    }

    pub fn is_ready(&self) -> bool {
        self.conditions().iter().all(|(_, holds)| *holds)
    }
}

impl NodeCore {
    pub(crate) fn status(&self) -> RaftStatus {
        let quorum_acked_ms = self.quorum_age().map(|age| age.as_millis() as u64);
        let view = self.publisher.view();
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: Option<u64>| id.unwrap_or(0);
        let membership = metrics.membership_config.membership();
        let is_leader = metrics.state == ServerState::Leader;
        RaftStatus {
            node_id: self.incarnation.node,
            cluster_id: self.cluster_id(),
            leader_id: metrics.current_leader.map(NodeId),
            term: metrics.current_term,
            role: match metrics.state {
                ServerState::Learner => Role::Learner,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Leader => Role::Leader,
                ServerState::Shutdown => Role::Stopped,
            },
            last_log: index(metrics.last_log_index),
            committed: index(metrics.local_committed.map(|id| id.index)),
            applied: view.index(),
            snapshot: index(metrics.snapshot.map(|id| id.index)),
            purged: index(metrics.purged.map(|id| id.index)),
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            quorum_acked_ms: if is_leader { quorum_acked_ms } else { None },
            clock_skew_ms: self.heartbeats.leader_findings().skew_ms,
            checksum: self.store.checksums().last().copied(),
            bugs: self.publisher.bugs(),
        }
    }

    pub(crate) fn readiness(&self) -> Readiness {
        let status = self.status();
        let view = self.publisher.view();
        let is_near_own_commit_index = status.applied + CAUGHT_UP_WITHIN >= status.committed;
        Readiness {
            has_leader: status.leader_id.is_some() && self.heartbeats.is_acknowledged(),
            caught_up: is_near_own_commit_index && !self.heartbeats.is_behind(status.applied),
            joined: view.state().sessions.of(self.incarnation).is_some(),
            clock_sane: self.heartbeats.clock_sane(),
            disk_ok: !self.sequencer.disk_nearly_full(),
            disk_responds: self.heartbeats.disk_hang().is_none(),
            state_agrees: !self.heartbeats.leader_findings().diverged,
            free_of_bugs: status.bugs == 0,
        }
    }
}
