//! Raft's membership, for the steward, which adapts it to the members in State.

pub(crate) mod acknowledgements;
pub(crate) mod admission;
pub(crate) mod ballots;
pub(crate) mod bootstrap;
pub(crate) mod heartbeat;
pub(crate) mod known_peers;
pub(crate) mod leadership;
pub(crate) mod lost_terms;
pub(crate) mod new_leader;
pub(crate) mod quorum_loss;
pub(crate) mod replication;
pub(crate) mod upgrades;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Mutex,
    time::Duration,
};

use capstan_model::{
    cluster::members::plan::{MemberReport, MembershipChange, RaftMembers},
    ids::NodeId,
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    ChangeMembers, EmptyNode, EntryPayload, Membership, Precondition,
    async_runtime::WatchReceiver as _,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};

use crate::{
    cluster::NodeCore,
    peer::{Channel, PeerReply, PeerRequest},
    type_config::{StoredMembership, TypeConfig},
};

/// A member has caught up if it has all entries that the log held this long ago.
const CAUGHT_UP_AFTER: Duration = Duration::from_secs(1);
/// The time for which ends of the log are remembered.
const REMEMBERED_FOR: Duration = Duration::from_secs(5);
/// The least time between two ends that are remembered.
const REMEMBERED_EVERY: Duration = Duration::from_millis(200);
/// The time in which a majority of the next voters must respond before the voters change.
const RESPONDS_WITHIN: Duration = Duration::from_secs(2);

/// A change of Raft's membership that was not completed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    #[error("this node does not lead")]
    NotLeader,
    /// The membership is not the one that the change was planned for.
    #[error("the voters or learners have changed meanwhile")]
    Changed,
    /// Nothing has changed.
    #[error("{reason}")]
    Refused { reason: String },
    /// The change may have happened, or a part of it.
    #[error("the outcome of the change is unknown: {reason}")]
    Unknown { reason: String },
}

/// The last index of the leader's Raft log at recent moments.
#[derive(Default)]
pub(crate) struct LogEnds(Mutex<VecDeque<(Duration, u64)>>);

impl LogEnds {
    /// Records `end` as the last log index at `now`, at most once in [`REMEMBERED_EVERY`]. Returns the newest
    /// recorded index that is at least [`CAUGHT_UP_AFTER`] old, if there is one.
    fn remember(&self, now: Duration, end: u64) -> Option<u64> {
        let mut ends = self.0.lock().expect("no holder of this lock panics");
        let age = |at: Duration| now.saturating_sub(at);
        ends.retain(|(at, _)| age(*at) <= REMEMBERED_FOR);
        let earlier_end = ends.iter().rev().find(|(at, _)| age(*at) >= CAUGHT_UP_AFTER).map(|(_, end)| *end);
        if ends.back().is_none_or(|(at, _)| age(*at) >= REMEMBERED_EVERY) {
            ends.push_back((now, end));
        }
        earlier_end
    }
}

impl NodeCore {
    pub(crate) fn raft_members(&self) -> RaftMembers {
        members_of(&self.raft.metrics().borrow_watched().membership_config)
    }

    /// Makes one change to Raft's membership as the leader, if the membership is still `planned_for`. Returns once
    /// the change is committed.
    pub(crate) async fn change_members(
        &self,
        planned_for: &RaftMembers,
        step: &MembershipChange,
    ) -> Result<(), ChangeError> {
        let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(|node| node.0).collect::<BTreeSet<u64>>();
        let change = match step {
            // An empty change only completes a joint configuration.
            MembershipChange::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
            MembershipChange::AddLearners(nodes) => {
                ChangeMembers::AddNodes(ids(nodes).into_iter().map(|id| (id, EmptyNode::default())).collect())
            }
            MembershipChange::SetVoters(nodes) => ChangeMembers::ReplaceAllVoters(ids(nodes)),
            MembershipChange::Drop(nodes) => ChangeMembers::RemoveNodes(ids(nodes)),
            MembershipChange::HandLeadershipTo(node) => {
                return self
                    .lead(*node)
                    .await
                    .map_err(|error| ChangeError::Refused { reason: error.to_string() });
            }
            MembershipChange::Dismiss(node) | MembershipChange::Forget(node) => {
                let reason = format!("node {node} is a member in State, which only a command can change");
                return Err(ChangeError::Refused { reason });
            }
        };

        // Raft applies the change only if neither the leader nor the membership has changed since these checks.
        let leader =
            self.raft.as_leader().map_err(|_forward| ChangeError::NotLeader)?.to_committed_leader_id();
        let membership = self.raft.metrics().borrow_watched().membership_config.clone();
        if members_of(&membership) != *planned_for {
            return Err(ChangeError::Changed);
        }
        let preconditions = |last_membership_log_id| {
            [
                Precondition::CommittedLeaderId { committed_leader_id: leader },
                Precondition::LastMembershipLogId { last_membership_log_id },
            ]
        };

        let mut membership_log_id = *membership.log_id();
        if let MembershipChange::SetVoters(voters) = step {
            self.check_majority_responds(voters).await?;
            // openraft skips joint consensus if the quorums overlap. We keep one protocol for all changes and releases.
            if let [old_voters] = membership.get_joint_config().as_slice()
                && *old_voters != ids(voters)
            {
                let nodes: BTreeSet<u64> = membership.nodes().map(|(node, _)| *node).collect();
                let joint = Membership::new(vec![old_voters.clone(), ids(voters)], nodes)
                    .map_err(|error| ChangeError::Refused { reason: error.to_string() })?;
                let appended = self
                    .raft
                    .append_membership(joint, EntryPayload::Blank, preconditions(membership_log_id))
                    .await;
                membership_log_id = Some(appended.map_err(to_change_error)?.log_id);
            }
        }

        // Former voters stay as learners until the steward drops them.
        let retains_as_learners = true;
        match self
            .raft
            .change_membership_if(change, retains_as_learners, preconditions(membership_log_id))
            .await
        {
            Ok(_committed) => Ok(()),
            Err(error) => Err(to_change_error(error)),
        }
    }

    /// Calls the next voters, and fails unless a majority of them responds.
    ///
    /// Once the change is in the log, commits and elections need this majority, and nothing can revert the
    /// change without it. The plan cannot tell: its reports are up to three seconds old, and a new leader
    /// counts the time without heartbeats of a node only from the start of its term.
    async fn check_majority_responds(&self, voters: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let me = self.incarnation.node;
        let transport = self.transport.upgrade().ok_or(ChangeError::NotLeader)?;
        let call =
            |node: &NodeId| transport.call(*node, Channel::Heartbeat, PeerRequest::Members, RESPONDS_WITHIN);
        let mut calls: FuturesUnordered<_> = voters.iter().filter(|node| **node != me).map(call).collect();
        let mut responding = usize::from(voters.contains(&me));
        while responding <= voters.len() / 2 {
            let Some(reply) = calls.next().await else {
                let reason = format!("only {responding} of the next {} voters respond", voters.len());
                return Err(ChangeError::Refused { reason });
            };
            if matches!(reply, Ok(PeerReply::Members(_))) {
                responding += 1;
            }
        }
        Ok(())
    }

    /// On the leader: the entries that each of its peers lacks.
    pub(crate) fn peer_lags(&self) -> BTreeMap<NodeId, u64> {
        let (end, matched) = self.matched();
        matched.into_iter().map(|(peer, index)| (peer, end.saturating_sub(index))).collect()
    }

    /// The last index of this node's log, and on the leader that of each peer.
    pub(crate) fn matched(&self) -> (u64, BTreeMap<NodeId, u64>) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let peers =
            metrics.replication.iter().flatten().filter(|(node, _)| **node != self.incarnation.node.0);
        let matched = peers.map(|(node, matched)| (NodeId(*node), matched.map_or(0, |id| id.index)));
        (metrics.last_log_index.unwrap_or(0), matched.collect())
    }

    /// On the leader: describes each member of State and of Raft from its heartbeats. A member has caught up if it
    /// has all entries that the log held [`CAUGHT_UP_AFTER`] ago. Each call records the end of the log for that.
    pub(crate) fn seen_members(&self) -> BTreeMap<NodeId, MemberReport> {
        let view = self.publisher.view();
        let mut nodes: BTreeSet<NodeId> = view.state().members.present().map(|(node, _)| node).collect();
        let (last_index, matched) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            nodes.extend(metrics.membership_config.nodes().map(|(node, _)| NodeId(*node)));
            (metrics.last_log_index.unwrap_or(0), metrics.replication.clone().unwrap_or_default())
        };
        let caught_up_index = self.log_ends.remember(self.heartbeats.monotonic(), last_index);
        let has_caught_up = |node: NodeId| {
            let matched_index = matched.get(&node.0).and_then(|matched| Some(matched.as_ref()?.index()));
            node == self.incarnation.node
                || caught_up_index.is_some_and(|caught_up_index| matched_index >= Some(caught_up_index))
        };
        self.heartbeats.members(&nodes, has_caught_up)
    }
}

fn members_of(membership: &StoredMembership) -> RaftMembers {
    let voters = membership.get_joint_config();
    let learners = membership.membership().non_write_voter_ids();
    RaftMembers {
        voters: voters.iter().map(|voters| voters.iter().copied().map(NodeId).collect()).collect(),
        learners: learners.map(NodeId).collect(),
    }
}

fn to_change_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => ChangeError::NotLeader,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeError::Changed,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(
            _,
        ))) => ChangeError::Refused { reason: "the last change is not committed yet".to_owned() },
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            ChangeError::Refused { reason: error.to_string() }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            ChangeError::Unknown { reason: "this node has lost its leadership".to_owned() }
        }
        RaftError::Fatal(error) => ChangeError::Unknown { reason: error.to_string() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_log_is_compared_with_that_of_a_second_ago() {
        let ends = LogEnds::default();
        let at = Duration::from_millis;
        assert_eq!(ends.remember(at(10_000), 5), None, "nobody asked before");
        assert_eq!(ends.remember(at(10_500), 7), None);
        assert_eq!(ends.remember(at(11_000), 8), Some(5));
        assert_eq!(ends.remember(at(11_500), 9), Some(7));
        assert_eq!(ends.remember(at(11_501), 10), Some(7), "asking often changes nothing");
        assert_eq!(ends.remember(at(12_500), 12), Some(9));
        assert_eq!(ends.remember(at(20_000), 99), None, "too long ago");
    }
}
