//! The part of the interface for members and cluster versions.

use std::{collections::BTreeMap, io, sync::Arc};

use capstan_model::{
    cluster::members::{
        KeyHash, Member, Raise,
        plan::{MemberReport, MembershipChange, RaftMembers},
    },
    ids::{CommandId, NodeId},
    machine::versions::{Upgrade, UpgradeChoice, UpgradeReadiness},
};
use tokio::time::Instant;

use super::{CLIENT_DEADLINE, ClusterHandle, LeadError, PROGRESS_DEADLINE, ProposeError};
use crate::{
    membership::ChangeError,
    peer::{Channel, ForwardError, JoinRefusal, KnownPeer, PeerReply, PeerRequest, network::unexpected},
};

impl ClusterHandle {
    /// The next cluster version, as the leader plans it; `None` if there is none, or if the leader has not
    /// answered yet.
    pub fn upgrade(&self) -> Option<Upgrade> {
        if self.shared.leads() { self.shared.plan_upgrade() } else { self.shared.upgrades.planned() }
    }

    /// Stores the choice of this node's operators for the next version. The leader learns of it within a
    /// second.
    pub fn set_choice(&self, choice: UpgradeChoice) -> io::Result<()> {
        let is_newest = self.view().state().version() >= self.shared.newest;
        // With no upgrade pending, `Now` is not stored, because it would apply to the next upgrade.
        if choice == UpgradeChoice::Now && is_newest {
            Ok(())
        } else {
            self.shared.upgrades.set_choice(choice)
        }
    }

    /// Leaves lost nodes out of the next version if the cluster gets it within a minute. Replaces the nodes
    /// of an earlier call.
    pub fn leave_out(&self, nodes: Vec<NodeId>) {
        self.shared.upgrades.leave_out(nodes);
    }

    /// On the leader: the nodes that know a newer version than the cluster has, this one included.
    pub fn ready_nodes(&self) -> Vec<UpgradeReadiness> {
        self.shared.upgrades.ready(&self.shared.peers)
    }

    /// The keys of all nodes that have connected to this one, and its own.
    pub fn keys(&self) -> BTreeMap<NodeId, KeyHash> {
        let mut keys = self.shared.peers.keys();
        keys.insert(self.node_id(), self.shared.key);
        keys
    }

    /// Raises the cluster version, if this node still leads in `term`. After an error, check the version.
    pub async fn raise(&self, term: u64, raise: Raise) -> Result<(), ProposeError> {
        let started = Instant::now();
        let raised = tokio::time::timeout(PROGRESS_DEADLINE, self.shared.sequencer.raise(term, raise)).await;
        let waited = started.elapsed();
        match raised {
            Ok(Ok(_index)) => Ok(()),
            Ok(Err(ForwardError::NotLeader { .. })) => Err(ProposeError::NoLeader { waited }),
            Ok(Err(ForwardError::QueueFull)) => Err(ProposeError::QueueFull),
            Ok(Err(ForwardError::DiskNearlyFull)) => Err(ProposeError::DiskNearlyFull),
            Ok(Err(ForwardError::Unknown { .. })) | Err(_) => {
                // A version raise is not a command, so the error gets sequence number 0, which no command has.
                let id = CommandId { incarnation: self.incarnation(), seq: 0 };
                Err(ProposeError::OutcomeUnknown { id, waited })
            }
        }
    }

    /// Raft's membership, as this node knows it.
    pub fn raft_members(&self) -> RaftMembers {
        self.shared.raft_members()
    }

    /// Executes one step of [`capstan_model::cluster::members::plan::plan`] on the leader, if the membership is still
    /// the one that the step was planned for. Returns once the change is committed. If the future is dropped,
    /// a change of voters may stay half done, until [`MembershipChange::Finish`] completes it.
    pub async fn change_members(
        &self,
        planned_for: &RaftMembers,
        step: &MembershipChange,
    ) -> Result<(), ChangeError> {
        self.shared.change_members(planned_for, step).await
    }

    /// On the leader: all members, as their reports of this term show them. Call it every second: whether a
    /// member has caught up depends on the log of a second ago.
    pub fn seen_members(&self) -> BTreeMap<NodeId, MemberReport> {
        self.shared.seen_members()
    }

    /// Makes the leader hand its leadership to the voter `node`. Works on any node, which forwards the request to
    /// the leader.
    pub async fn lead(&self, node: NodeId) -> Result<(), LeadError> {
        let leader = *self.shared.leader.borrow();
        let leader = leader.ok_or(LeadError::NoLeader)?;
        if leader == self.node_id() {
            return self.shared.lead(node).await;
        }
        if !self.shared.peers.understands_members(self.view().state(), leader) {
            return Err(LeadError::OldLeader);
        }
        let transport = self.shared.transport.upgrade().ok_or(LeadError::ShuttingDown)?;
        let request = PeerRequest::Lead(node);
        match transport.call(leader, Channel::Forward, request, CLIENT_DEADLINE).await? {
            PeerReply::Lead(result) => result.map_err(LeadError::Remote),
            other => Err(LeadError::Remote(unexpected(&other))),
        }
    }

    /// The keys and addresses of the members, this node included.
    pub fn list_members(&self) -> Vec<KnownPeer> {
        self.shared.list_members()
    }

    /// The refusal of a join token that this node does not know.
    pub fn refuse_token(&self) -> JoinRefusal {
        self.shared.refuse_token()
    }

    /// Resolves once this node has been removed from the cluster. Then it must stop.
    pub fn removed(&self) -> impl Future<Output = ()> + Send + use<> {
        let shared = Arc::clone(&self.shared);
        async move {
            let mut applied = shared.publisher.watch_nodes();
            let node = shared.incarnation.node;
            while !matches!(shared.publisher.view().state().members.get(node), Some(Member::Removed(_))) {
                if applied.changed().await.is_err() {
                    // The node is shutting down, which is not a removal.
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    /// Resolves once another member has refused this node as removed, and returns its reason. A node that was removed
    /// while it was offline learns of that only in this way, because no member replicates the log entry of the
    /// removal to it.
    pub fn refused_as_removed(&self) -> impl Future<Output = String> + Send + use<> {
        let mut removal = self.shared.removal.subscribe();
        async move {
            let reason = removal.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
            match reason {
                Some(reason) => reason,
                // The node is shutting down.
                None => std::future::pending().await,
            }
        }
    }
}
