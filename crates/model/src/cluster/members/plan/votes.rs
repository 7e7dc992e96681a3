//! Chooses the voters.
//!
//! The vote of a node that leaves, was replaced or is unreachable moves to a learner, in one change. If there is
//! none, an unreachable node keeps its vote: it may return, and the cluster must not shrink to the nodes that
//! survived one fault.
//!
//! The number of voters is odd, because four voters tolerate no more losses than three. Two voters stay two,
//! because both have every write. One voter grows to three at once, because two would both have to be up.
//! Four or six voters of the first version stay until a member joins, leaves or changes: an upgrade takes no
//! vote away.

use std::collections::BTreeSet;

use super::{MemberReport, MembershipChange, MembershipObstacle, PlanInput, REPORT_AGE_MAX, STEADY_MIN};
use crate::{
    cluster::members::{Member, Role},
    ids::NodeId,
};

type Nodes = BTreeSet<NodeId>;

impl PlanInput<'_> {
    /// The next step towards the wanted voters; `Ok(None)` if they are the present ones.
    pub(super) fn change_votes(&self) -> Result<Option<MembershipChange>, MembershipObstacle> {
        let mut candidates = self.promotable_learners();
        let mut wanted = self.voters.clone();
        self.move_votes(&mut wanted, &mut candidates);
        self.make_odd(&mut wanted, &mut candidates);
        if wanted == *self.voters {
            return self.check_voter_count().map(|()| None);
        }

        // A leader that is to lose its vote hands the leadership over first.
        if !wanted.contains(&self.me) {
            let mut remaining_voters = self.voters.intersection(&wanted).copied();
            if let Some(successor) = remaining_voters.find(|node| self.check_can_lead(*node).is_ok()) {
                return Ok(Some(MembershipChange::HandLeadershipTo(successor)));
            }
            if wanted.is_subset(self.voters) {
                return Err(MembershipObstacle::NoSuccessor);
            }
            // One of the new voters will lead. Until then this leader keeps its vote.
            wanted.insert(self.me);
        }
        self.check_majority(self.voters)?;
        self.check_majority(&wanted)?;
        Ok(Some(MembershipChange::SetVoters(wanted)))
    }

    fn promotable_learners(&self) -> Nodes {
        let learners = self.learners.iter().copied();
        learners.filter(|node| self.may_vote(*node) && self.check_can_vote(*node).is_ok()).collect()
    }

    /// Edits the `wanted` voters: moves the votes of replaced, leaving and unreachable nodes to the learners in
    /// `candidates`. If no learner is left, an unreachable node keeps its vote, and so does the last voter.
    fn move_votes(&self, wanted: &mut Nodes, candidates: &mut Nodes) {
        for replacement in candidates.clone() {
            if let Some(replaced) = self.replaces(replacement)
                && wanted.remove(&replaced)
            {
                candidates.remove(&replacement);
                wanted.insert(replacement);
            }
        }

        let (leaving, staying): (Vec<NodeId>, Vec<NodeId>) =
            wanted.iter().copied().partition(|voter| self.must_lose_vote(*voter));
        let unreachable = staying.into_iter().filter(|voter| self.is_silent(*voter));
        for voter in leaving.into_iter().chain(unreachable) {
            wanted.remove(&voter);
            let mut drops_vote = self.must_lose_vote(voter);
            mutant!("vote-dropped-for-silence", drops_vote = true);
            if let Some(replacement) = self.take_best_learner(candidates, wanted) {
                wanted.insert(replacement);
            } else if wanted.is_empty() || !drops_vote {
                wanted.insert(voter);
            }
        }
    }

    /// Grows the `wanted` voters to the next odd number if the limit and the `candidates` allow it. Otherwise shrinks
    /// them to an odd number within the limit, except that two voters stay two.
    fn make_odd(&self, wanted: &mut Nodes, candidates: &mut Nodes) {
        let votes_max = self.state.settings.voters_max();
        let next_odd_count = next_odd(wanted.len());
        if next_odd_count <= votes_max && wanted.len() + candidates.len() >= next_odd_count {
            while wanted.len() < next_odd_count
                && let Some(best) = self.take_best_learner(candidates, wanted)
            {
                wanted.insert(best);
            }
            return;
        }

        // An upgrade takes no vote away, so an even number stays until the members change.
        if wanted.len() <= votes_max && self.state.members.are_unchanged() {
            return;
        }

        let target_count = match wanted.len().min(votes_max) {
            even if even > 2 && even.is_multiple_of(2) => even - 1,
            target_count => target_count,
        };
        while wanted.len() > target_count {
            let others = wanted.iter().copied().filter(|node| *node != self.me);
            // A voter that cannot lead goes first, and then one whose zone has the most votes.
            let dispensability =
                |node| (self.check_can_lead(node).is_err(), self.votes_in_zone_of(node, wanted), node);
            let Some(surplus) = others.max_by_key(|node| dispensability(*node)) else { return };
            wanted.remove(&surplus);
        }
    }

    /// Takes the learner whose zone has the fewest votes.
    fn take_best_learner(&self, candidates: &mut Nodes, wanted: &Nodes) -> Option<NodeId> {
        let best =
            candidates.iter().copied().min_by_key(|node| (self.votes_in_zone_of(*node, wanted), *node))?;
        candidates.take(&best)
    }

    fn votes_in_zone_of(&self, node: NodeId, votes: &Nodes) -> usize {
        let zone = self.zone(node);
        votes.iter().filter(|voter| **voter != node && self.zone(**voter) == zone).count()
    }

    /// `None` if the node is not a cell.
    fn zone(&self, node: NodeId) -> Option<&str> {
        let record = self.state.nodes.get(&node)?;
        self.state.lrps.cell_of(record.incarnation).map(|cell| &*cell.zone)
    }

    /// Whether the operators want this voter to have no vote.
    fn must_lose_vote(&self, voter: NodeId) -> bool {
        match self.state.members.get(voter) {
            Some(Member::Present(member)) => member.role != Role::Any || self.is_replaced(voter),
            _ => self.state.is_gone(voter),
        }
    }

    fn is_silent(&self, voter: NodeId) -> bool {
        let silence_max = self.state.settings.voter_silence_max();
        voter != self.me && self.seen.get(&voter).is_some_and(|seen| seen.silence >= silence_max)
    }

    /// Whether the operators let this learner vote.
    fn may_vote(&self, learner: NodeId) -> bool {
        let has_replacement =
            self.state.members.present().any(|(_, replacement)| replacement.replaces == Some(learner));
        !has_replacement && self.member(learner).is_some_and(|member| member.role == Role::Any)
    }

    /// Whether a learner can take a vote; the error is the reason why not.
    pub(super) fn check_can_vote(&self, learner: NodeId) -> Result<(), &'static str> {
        let record = self.state.nodes.get(&learner).ok_or("it has not started yet")?;
        self.check_can_lead(learner)?;
        // A restored cluster drains all nodes until its release, but needs their votes. So that drain does not count.
        let is_drained = record.draining && !self.state.is_held();
        if record.lost || record.leaving || is_drained {
            return Err("it is drained or shutting down");
        }
        let is_steady = self.seen.get(&learner).is_some_and(|seen| seen.steady >= STEADY_MIN);
        if is_steady { Ok(()) } else { Err("it has been up for less than ten seconds") }
    }

    /// Whether a node could lead if it had a vote; the error is the reason why not.
    fn check_can_lead(&self, node: NodeId) -> Result<(), &'static str> {
        let mut seen = *self.recent_report(node).ok_or("it does not respond")?;
        mutant!("promoted-while-behind", seen.caught_up = true);
        if !seen.caught_up {
            return Err("it does not have the whole log yet");
        }
        if seen.sound { Ok(()) } else { Err("its clock or its disk is not in order") }
    }

    fn recent_report(&self, node: NodeId) -> Option<&MemberReport> {
        self.seen.get(&node).filter(|seen| seen.silence <= REPORT_AGE_MAX)
    }

    /// Refuses a set of voters of which no majority responds. To a new leader all reports look recent, so the store
    /// also calls the new voters before it begins the change.
    fn check_majority(&self, voters: &Nodes) -> Result<(), MembershipObstacle> {
        let responds = |node: NodeId| node == self.me || self.recent_report(node).is_some();
        let up = voters.iter().filter(|node| responds(**node)).count();
        let voters = voters.len();
        if up > voters / 2 { Ok(()) } else { Err(MembershipObstacle::NoMajority { up, voters }) }
    }

    /// Explains why the cluster has fewer voters than it should: too few members may vote, or a learner is not fit yet.
    /// Returns `Ok` if nothing is missing.
    fn check_voter_count(&self) -> Result<(), MembershipObstacle> {
        let voters = self.voters.len();
        if self.voters.iter().all(|voter| self.must_lose_vote(*voter)) {
            return Err(MembershipObstacle::TooFew { voters });
        }
        let next_odd_count = next_odd(voters);
        if next_odd_count > self.state.settings.voters_max() {
            return Ok(());
        }
        let learners: Vec<NodeId> =
            self.learners.iter().copied().filter(|node| self.may_vote(*node)).collect();
        // An unfit learner is an obstacle only if there are enough learners to reach the next odd number.
        if voters + learners.len() >= next_odd_count {
            for node in learners {
                self.check_can_vote(node).map_err(|reason| MembershipObstacle::NotFit { node, reason })?;
            }
        }
        let is_alone = self.state.members.present().count() == 1;
        if voters < 3 && !is_alone { Err(MembershipObstacle::TooFew { voters }) } else { Ok(()) }
    }
}

/// The next odd number of voters after this one.
fn next_odd(voters: usize) -> usize {
    voters + 1 + voters % 2
}
