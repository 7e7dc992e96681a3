//! Decides how Raft's membership follows the members in State, one step at a time.
//!
//! Members that are missing in Raft's membership become learners, and get all data. [`votes`] chooses the
//! voters among them. A removed node stays a learner until it knows that it was removed.

mod votes;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use super::{Member, PresentMember, RemovedMember, Role};
use crate::{cluster::labels::MachineNames, ids::NodeId, machine::state::State};

/// A node whose last report is older may be down.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);
/// A node gets a vote only after one incarnation has reported for this time. A node that keeps crashing gets
/// none.
const STEADY_MIN: Duration = Duration::from_secs(10);
/// The time in which a removed node learns of its removal.
const REMOVED_KEPT: Duration = Duration::from_secs(10);
/// A machine that has not started within this time of joining is removed.
pub(crate) const STARTS_WITHIN: Duration = Duration::from_secs(3_600);

/// Raft's membership on the leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembers {
    /// The voters: one set, or the two sets of a change under way.
    pub voters: Vec<BTreeSet<NodeId>>,
    pub learners: BTreeSet<NodeId>,
}

/// A member, as its reports to the leader show it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberReport {
    /// The age of its last report. For a member that has not reported to this leader, the time since the
    /// leader began to lead.
    pub silence: Duration,
    /// The time for which one incarnation has reported without a gap.
    pub steady: Duration,
    /// Whether it has all entries that the log held a second ago.
    pub caught_up: bool,
    /// Whether its clock and its disk are in order.
    pub sound: bool,
}

/// A step towards the wanted membership. Each is safe on its own, whatever follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipChange {
    /// Completes the change of voters that an earlier leader has left unfinished.
    Finish,
    AddLearners(BTreeSet<NodeId>),
    /// Changes the voters to exactly these. Former voters stay as learners.
    SetVoters(BTreeSet<NodeId>),
    /// Ends the replication to removed nodes, none of which votes.
    Drop(BTreeSet<NodeId>),
    /// Makes another voter the leader, because this one is about to lose its vote.
    HandLeadershipTo(NodeId),
    /// Gives a member that was replaced the role [`Role::Leaving`], so that it hands over its work.
    Dismiss(NodeId),
    /// Removes a member, which has neither work nor a vote, from State.
    Forget(NodeId),
}

/// A reason why the membership is not as wanted; for operators.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipObstacle {
    #[error("{}", self.message(&MachineNames::default()))]
    NotFit { node: NodeId, reason: &'static str },
    #[error("too few nodes vote ({voters}): add a machine with capstan node invite")]
    TooFew { voters: usize },
    /// The change of voters would stop the cluster.
    #[error(
        "the voters cannot change: only {up} of {voters} would respond; start the others, or add a \
         machine with capstan node invite"
    )]
    NoMajority { up: usize, voters: usize },
    #[error("the leader keeps its vote until another voter can lead")]
    NoSuccessor,
}

impl MembershipObstacle {
    pub fn message(&self, names: &MachineNames) -> String {
        let Self::NotFit { node, reason } = self else { return self.to_string() };
        format!("node {} does not vote yet: {reason}", names.node(*node))
    }
}

/// Everything that the plan depends on, while no change of voters is under way.
struct PlanInput<'a> {
    state: &'a State,
    me: NodeId,
    voters: &'a BTreeSet<NodeId>,
    learners: &'a BTreeSet<NodeId>,
    seen: &'a BTreeMap<NodeId, MemberReport>,
}

/// The next step of the leader `me`; `Ok(None)` if there is nothing to do.
///
/// `state` must include the first entry of the leader's term. An older State may lack members that Raft's
/// membership has already.
pub fn plan(
    state: &State,
    me: NodeId,
    raft: &RaftMembers,
    seen: &BTreeMap<NodeId, MemberReport>,
) -> Result<Option<MembershipChange>, MembershipObstacle> {
    let voters = match &raft.voters[..] {
        [voters] if state.members.are_known() => voters,
        // Two sets of voters mean a joint configuration.
        [_, _, ..] => {
            mutant!("joint-not-finished", return Ok(None));
            sometimes!("a leader finishes the change of voters that another one began");
            return Ok(Some(MembershipChange::Finish));
        }
        _ => return Ok(None),
    };
    let input = PlanInput { state, me, voters, learners: &raft.learners, seen };
    if let Some(step) = input.change_learners() {
        return Ok(Some(step));
    }
    match input.change_votes() {
        Ok(Some(step)) => Ok(Some(step)),
        // Nodes without a vote can go even if the votes cannot change.
        no_vote_change => input.next_removal_step().map_or(no_vote_change, |step| Ok(Some(step))),
    }
}

impl PlanInput<'_> {
    /// The step that adds new members as learners, or else drops the learners that were removed.
    fn change_learners(&self) -> Option<MembershipChange> {
        let is_new = |node: &NodeId| !self.voters.contains(node) && !self.learners.contains(node);
        let members = self.state.members.present();
        let staying = members.filter(|(_, member)| member.role != Role::Leaving).map(|(node, _)| node);
        let added: BTreeSet<NodeId> = staying.filter(is_new).collect();
        if !added.is_empty() {
            return Some(MembershipChange::AddLearners(added));
        }
        let is_gone = |node: &NodeId| match self.state.members.get(*node) {
            Some(Member::Removed(removed)) => self.knows_of_removal(*node, removed),
            _ => self.state.is_gone(*node),
        };
        let gone: BTreeSet<NodeId> = self.learners.iter().copied().filter(is_gone).collect();
        (!gone.is_empty()).then_some(MembershipChange::Drop(gone))
    }

    /// Whether a removed node has had time to learn of its removal. It stops reporting once it knows.
    fn knows_of_removal(&self, node: NodeId, removed: &RemovedMember) -> bool {
        let is_silent = self.seen.get(&node).is_none_or(|seen| seen.silence >= REMOVED_KEPT);
        is_silent || self.state.log_time().since(removed.at) >= REMOVED_KEPT
    }

    /// The next step towards the removal of a member without a vote.
    fn next_removal_step(&self) -> Option<MembershipChange> {
        let mut members = self.state.members.present().filter(|(node, _)| !self.voters.contains(node));
        members.find_map(|(node, member)| {
            let stays = member.role != Role::Leaving;
            // Never remove a node with volumes automatically: an operator has to accept their loss.
            if stays && self.state.volumes.would_be_lost_with(node).next().is_some() {
                None
            } else if stays && self.has_successor(node) {
                Some(MembershipChange::Dismiss(node))
            } else if self.can_be_removed(node, member) {
                Some(MembershipChange::Forget(node))
            } else {
                None
            }
        })
    }

    /// Whether a member has left, never started, or was unreachable for too long. One that has run must also have no
    /// work, and no blob that the voters have yet to copy.
    fn can_be_removed(&self, node: NodeId, member: &PresentMember) -> bool {
        let is_leaving = member.role == Role::Leaving;
        let report = self.seen.get(&node);
        let Some(record) = self.state.nodes.get(&node) else {
            let has_started = report.is_some_and(|report| !report.steady.is_zero());
            let age = self.state.log_time().since(member.since);
            return is_leaving || (!has_started && age >= STARTS_WITHIN);
        };
        let forget_after = self.state.settings.forget_after();
        let is_silent_too_long =
            report.zip(forget_after).is_some_and(|(report, forget_after)| report.silence >= forget_after);
        (is_leaving || is_silent_too_long)
            && !self.state.has_work(record.incarnation)
            && !self.state.blobs.awaits_copy_from(node, self.voters)
    }

    fn member(&self, node: NodeId) -> Option<&PresentMember> {
        match self.state.members.get(node) {
            Some(Member::Present(member)) => Some(member),
            _ => None,
        }
    }

    /// The node that this one was added to replace.
    fn replaces(&self, node: NodeId) -> Option<NodeId> {
        self.member(node)?.replaces
    }

    /// Whether a node without a vote has a replacement that votes, or is fit to vote. Being fit suffices, because the
    /// cluster may have enough voters already.
    fn has_successor(&self, node: NodeId) -> bool {
        let mut replacements =
            self.state.members.present().filter(|(_, replacement)| replacement.replaces == Some(node));
        replacements.any(|(replacement, _)| {
            self.voters.contains(&replacement) || self.check_can_vote(replacement).is_ok()
        })
    }

    /// Whether the node that replaces this one votes already.
    fn is_replaced(&self, node: NodeId) -> bool {
        self.voters.iter().any(|voter| self.replaces(*voter) == Some(node))
    }
}

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::MemberReport as Seen;

/// Its name in 0.2.0.
#[doc(hidden)]
pub use self::MembershipChange as Step;

#[cfg(test)]
mod tests;
