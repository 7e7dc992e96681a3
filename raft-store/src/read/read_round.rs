//! Confirms an index for linearizable reads: it covers every write that was acknowledged before the round.
//!
//! The leader's committed index does, as long as there is no newer leader. A newer one needs the votes of a
//! quorum. So the leader collects votes until a quorum still has this leader as its newest choice.
//!
//! A voter that asks the leader for an index names its vote in the question. With three voters, it and the
//! leader are a quorum, so the leader asks no one.
//! `docs/design/adr/0037-votes-confirm-reads.md` has the safety argument.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_model::{ids::NodeId, machine::versions, sometimes};
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{sync::watch, time::Instant};

use crate::{
    membership::{
        acknowledgements::{Acknowledgements, Quorum},
        new_leader,
    },
    peer::{Channel, ForwardError, GivenVote, PeerReply, PeerRequest, Transport, network},
    read::read_index::{Confirm, RoundError},
    storage::log::LogStore,
    type_config::{Raft, StoredMembership},
    write::publish::Publisher,
};

/// The time limit of a round. After it, the reads look for a leader again.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which a leader asks all voters, and not only as many as it needs.
const ASKS_ALL_AFTER: Duration = Duration::from_millis(20);

/// The quorum rounds with which a real node confirms read indexes. They run on the leader, which may be this node or
/// another one.
pub(crate) struct Rounds {
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) publisher: Arc<Publisher>,
    /// The leader as far as this node knows.
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) node: NodeId,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) acknowledgements: Arc<Acknowledgements>,
    /// The voters that confirmed the last round. The next one asks them first.
    pub(crate) last_supporters: Mutex<Vec<NodeId>>,
}

/// This node as a leader, at one moment.
struct Leader {
    vote: GivenVote,
    committed: u64,
    membership: Arc<StoredMembership>,
}

impl Confirm for Rounds {
    /// Runs the round on this node if it leads. Otherwise asks the leader, and gives up when the leader changes.
    async fn confirm(&self) -> Result<u64, RoundError> {
        let leader = (*self.leader.borrow()).ok_or(RoundError::NoLeader)?;
        let counts_votes = self.publisher.view().state().allows(versions::UPDATES);
        if leader == self.node {
            return if counts_votes { self.count_votes().await } else { self.send_heartbeats().await };
        }
        let request = match self.log.vote() {
            Some(vote) if counts_votes => PeerRequest::ReadIndexWith(vote),
            _ => PeerRequest::ReadIndex,
        };
        let call = self.transport.call(leader, Channel::Forward, request, ROUND_TIMEOUT);
        let response = tokio::select! {
            biased;
            response = call => response,
            () = new_leader::other_than(self.leader.clone(), leader) => {
                return Err(RoundError::LeaderChanged);
            }
        };
        match response? {
            PeerReply::ReadIndex(index) => Ok(index?),
            other => Err(ForwardError::Unknown { reason: network::unexpected(&other) }.into()),
        }
    }
}

impl Rounds {
    /// Confirms an index on this node, if it leads: asks voters for their votes until a quorum supports it.
    /// After a refusal or a delay, it asks all remaining voters.
    async fn count_votes(&self) -> Result<u64, RoundError> {
        let leader = Leader::of_this_node(&self.raft).await.ok_or(RoundError::NotLeader)?;
        let mut voters: Vec<NodeId> = leader.membership.voter_ids().map(NodeId).collect();
        voters.retain(|voter| *voter != self.node);
        {
            let last_supporters = self.last_supporters.lock().expect("no holder of this lock panics");
            // The supporters of the last round come first.
            voters.sort_by_key(|voter| !last_supporters.contains(voter));
        }

        // At first, asks only as many voters as a quorum needs.
        let needed = (0..=voters.len()).find(|asked| leader.has_quorum(self.node, &voters[..*asked]));
        let mut asked = needed.unwrap_or(voters.len());
        let ask = |voter: &NodeId| {
            let voter = *voter;
            let call = self.transport.call(voter, Channel::Forward, PeerRequest::GivenVote, ROUND_TIMEOUT);
            async move { (voter, call.await) }
        };
        let mut responses: FuturesUnordered<_> = voters[..asked].iter().map(ask).collect();

        let mut supporters = vec![];
        while !leader.has_quorum(self.node, &supporters) {
            let response = tokio::time::timeout(ASKS_ALL_AFTER, responses.next()).await;
            if let Ok(Some((voter, Ok(PeerReply::GivenVote(Some(vote)))))) = response
                && leader.is_vote_for_self(vote)
            {
                supporters.push(voter);
            } else if asked < voters.len() {
                sometimes!("a read round asks all voters");
                responses.extend(voters[asked..].iter().map(ask));
                asked = voters.len();
            } else if let Ok(None) = response {
                // All calls have ended.
                return Err(RoundError::NoQuorum);
            }
        }
        *self.last_supporters.lock().expect("no holder of this lock panics") = supporters;
        Ok(leader.committed)
    }

    /// Returns the committed index, once a quorum has acknowledged a new heartbeat of this leader. This replaces
    /// [`Self::count_votes`] at old cluster versions, whose nodes cannot be asked for their votes.
    async fn send_heartbeats(&self) -> Result<u64, RoundError> {
        let leader = Leader::of_this_node(&self.raft).await.ok_or(RoundError::NotLeader)?;
        let quorum = Quorum { leader: self.node, term: leader.vote.term, membership: &leader.membership };
        let confirmed = self.acknowledgements.since(&quorum, Instant::now());
        self.raft.trigger().heartbeat().await.map_err(|_stopped| RoundError::NotLeader)?;
        tokio::time::timeout(ROUND_TIMEOUT, confirmed).await.map_err(|_late| RoundError::NoQuorum)?;
        Ok(leader.committed)
    }
}

/// Returns the committed index as a read index, if this node leads, `vote` is for this node, and this node and `voter`
/// form a quorum. In that case, no other voter has to be asked.
pub(crate) async fn confirmed_by(raft: &Raft, voter: NodeId, vote: GivenVote) -> Option<u64> {
    let leader = Leader::of_this_node(raft).await?;
    let is_confirmed = leader.is_vote_for_self(vote) && leader.has_quorum(NodeId(*raft.node_id()), &[voter]);
    sometimes!("a voter's question for an index confirms it", is_confirmed);
    is_confirmed.then_some(leader.committed)
}

impl Leader {
    /// Returns the current leader state of this node. Returns `None` unless it leads and has committed an entry in its
    /// term.
    async fn of_this_node(raft: &Raft) -> Option<Self> {
        let me = *raft.node_id();
        let leader = raft.with_raft_state(move |state| {
            let vote = state.vote_ref();
            let term = vote.leader_id.term;
            // Until it has committed an entry of its own, a leader may not know all committed entries.
            let committed = state.local_committed().filter(|id| {
                capstan_model::mutant!("read-before-first-commit", return true);
                id.committed_leader_id().term == term
            })?;
            let leads = vote.committed && vote.leader_id.voted_for == me;
            leads.then(|| Self {
                vote: GivenVote { term, candidate: NodeId(me) },
                committed: committed.index(),
                membership: Arc::clone(state.membership_state.effective()),
            })
        });
        leader.await.ok()?
    }

    /// Whether a voter's latest vote is for this leader, in this leader's term.
    fn is_vote_for_self(&self, vote: GivenVote) -> bool {
        let is_vote_for_self = vote == self.vote;
        sometimes!("a vote for another leader confirms no read", !is_vote_for_self);
        capstan_model::mutant!("any-vote-confirms-reads", return true);
        is_vote_for_self
    }

    /// Whether the leader and its supporters are a majority. In a joint configuration, they must be one in each set of
    /// voters.
    fn has_quorum(&self, leader: NodeId, supporters: &[NodeId]) -> bool {
        self.membership.get_joint_config().iter().all(|voters| {
            let is_voter = |node: &&NodeId| voters.contains(&node.0);
            let votes = supporters.iter().chain([&leader]).filter(is_voter).count();
            votes > voters.len() / 2
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::Membership;

    use super::*;

    fn leader(voters: &[&[u64]]) -> Leader {
        let sets = voters.iter().map(|set| set.iter().copied().collect()).collect();
        Leader {
            vote: GivenVote { term: 3, candidate: NodeId(1) },
            committed: 7,
            membership: Arc::new(StoredMembership::new(None, Membership::new_with_defaults(sets, []))),
        }
    }

    #[track_caller]
    fn assert_quorum(voters: &[&[u64]], supporters: &[u64], expected: bool) {
        let supporters: Vec<NodeId> = supporters.iter().copied().map(NodeId).collect();
        assert_eq!(leader(voters).has_quorum(NodeId(1), &supporters), expected, "{voters:?} {supporters:?}");
    }

    #[test]
    fn a_quorum_has_more_than_half_of_the_voters() {
        assert_quorum(&[&[1]], &[], true);
        assert_quorum(&[&[1, 2, 3]], &[], false);
        assert_quorum(&[&[1, 2, 3]], &[2], true);
        assert_quorum(&[&[1, 2, 3, 4]], &[2], false);
        assert_quorum(&[&[1, 2, 3, 4, 5]], &[2], false);
        assert_quorum(&[&[1, 2, 3, 4, 5]], &[2, 5], true);
    }

    #[test]
    fn nodes_that_do_not_vote_do_not_count() {
        assert_quorum(&[&[1, 2, 3]], &[4, 5], false);
        assert_quorum(&[&[2, 3]], &[2], false);
        assert_quorum(&[&[2, 3]], &[2, 3], true);
    }

    #[test]
    fn while_the_voters_change_both_groups_must_agree() {
        let change: &[&[u64]] = &[&[1, 2, 3], &[1, 4, 5]];
        assert_quorum(change, &[2], false);
        assert_quorum(change, &[4], false);
        assert_quorum(change, &[2, 4], true);
    }

    #[test]
    fn only_a_vote_for_this_leader_in_this_term_supports_it() {
        let vote = |term, candidate| GivenVote { term, candidate: NodeId(candidate) };
        let leader = leader(&[&[1, 2, 3]]);
        assert!(leader.is_vote_for_self(vote(3, 1)));
        for other in [vote(3, 2), vote(4, 1), vote(2, 1)] {
            assert!(!leader.is_vote_for_self(other), "{other:?}");
        }
    }
}
