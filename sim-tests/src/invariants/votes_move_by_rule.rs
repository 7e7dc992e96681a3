//! Votes move only so that no entry is lost, and no majority becomes smaller because a node is unreachable.

use std::collections::BTreeSet;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    cluster::members::{Member, Role},
    ids::NodeId,
    machine::{command::Command, state::State},
    sometimes,
};
use capstan_raft_store::witness::Voters;

use super::{
    Invariant,
    memberships::{Membership, Memberships},
};
use crate::oracle::Observation;

/// * Each quorum shares a node with each quorum of the next configuration.
/// * The number of voters falls only if a voter leaves, if the operators want fewer, or to an odd number.
/// * One voter gets two others at once: of two voters, both would have to be up.
#[derive(Default)]
pub(crate) struct VotesMoveByRule {
    memberships: Memberships,
    /// Nodes that an operator has kept from voting, or replaced, at any time.
    excused: BTreeSet<u64>,
    /// The smallest number of voters that operators wanted since the last change.
    wanted: Option<usize>,
}

impl Invariant for VotesMoveByRule {
    fn name(&self) -> &'static str {
        "votes move so that quorums overlap, and silence costs none"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let change = self.memberships.heed(observation);
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let is_about_voters =
            |(command, _): &(Command, _)| matches!(command, Command::Members(_) | Command::SetSetting(_));
        if change.is_some() || committed.commands.iter().any(is_about_voters) {
            self.record_operator_choices(&committed.after);
        }
        let Some((before, next)) = change else { return Ok(()) };
        let verdict = self.check_change(&before, &next);
        self.wanted = Some(committed.after.settings.voters_max());
        verdict.map_err(|found| format!("{found}: {:?}, then {:?}", before.voters, next.voters))
    }
}

impl VotesMoveByRule {
    /// Notes the voters that an operator has removed, replaced or kept from voting, and the smallest `voters_max` since
    /// the last change.
    fn record_operator_choices(&mut self, state: &State) {
        let has_replacement =
            |node: NodeId| state.members.present().any(|(_, heir)| heir.replaces == Some(node));
        let is_excused = |node: &u64| match state.members.get(NodeId(*node)) {
            Some(Member::Present(member)) => member.role != Role::Any || has_replacement(NodeId(*node)),
            Some(Member::Removed(_)) => true,
            None => false,
        };
        let voters = self.memberships.committed().iter().flatten().copied();
        self.excused.extend(voters.filter(is_excused));
        let wanted = state.settings.voters_max();
        self.wanted = Some(self.wanted.map_or(wanted, |least| least.min(wanted)));
    }

    /// Fails if the quorums of two consecutive configurations need not overlap, if one voter becomes two, or if the
    /// number of voters falls without a reason.
    fn check_change(&self, before: &Membership, next: &Membership) -> Result<(), &'static str> {
        judged();
        if !do_quorums_overlap(&before.voters, &next.voters) {
            return Err("two quorums have no node in common");
        }
        sometimes!(
            "a change of voters outlives its leader",
            before.voters.len() > 1 && next.voters.len() == 1 && next.term > before.term
        );
        // In a joint configuration, the last set has the new voters.
        let (Some(from), Some(to)) = (before.voters.last(), next.voters.last()) else { return Ok(()) };
        // One voter may become two only if it leaves: it keeps its vote until its only successor leads.
        if (from.len(), to.len()) == (1, 2) && from.is_disjoint(&self.excused) {
            return Err("there are two voters now, and one was enough before");
        }
        let excused_voter_leaves = from.difference(to).any(|node| self.excused.contains(node));
        let operators_want_fewer = self.wanted.is_some_and(|wanted| wanted < from.len());
        let may_fall = excused_voter_leaves || operators_want_fewer || from.len().is_multiple_of(2);
        if to.len() < from.len() && !may_fall {
            return Err("a vote was lost, and no operator wanted that");
        }
        let is_moved = to.len() == from.len() && to != from;
        sometimes!("a vote moves to another node", is_moved);
        sometimes!("a node loses its vote because it was silent", is_moved && !excused_voter_leaves);
        Ok(())
    }
}

/// Whether each quorum of one configuration has a node in common with each quorum of the other one. A quorum
/// has a majority of each set. So it is enough if the majorities of two sets overlap.
fn do_quorums_overlap(one: &Voters, other: &Voters) -> bool {
    let majority = |set: &BTreeSet<u64>| set.len() / 2 + 1;
    let overlap = |a: &BTreeSet<u64>, b: &BTreeSet<u64>| majority(a) + majority(b) > a.union(b).count();
    one.iter().any(|a| other.iter().any(|b| overlap(a, b)))
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::witness::{LogRow, Position, StorageChange};

    use super::*;
    use crate::{invariants::testing::stepped, ledger::Committed};

    fn voters(sets: &[&[u64]]) -> Voters {
        sets.iter().map(|set| set.iter().copied().collect()).collect()
    }

    /// Commits these configurations one after the other, and returns how many were legal.
    fn legal(configurations: &[&[&[u64]]]) -> usize {
        let mut property = VotesMoveByRule::default();
        let mut holds = |index: u64, sets: &[&[u64]]| {
            let at = Position { term: 1, index };
            let row = LogRow { at, value: bytes::Bytes::new(), voters: Some(voters(sets)) };
            stepped(&mut property, 1, &StorageChange::Appended(&[row])).expect("it is not committed yet");
            let before = State::default();
            let after = State::default();
            let (sent, commands, events, rows) = Default::default();
            let committed = Committed {
                index,
                term: 1,
                sent,
                commands,
                events,
                rows,
                before,
                after,
                follows_brake: false,
            };
            property.observe(&Observation::Committed(&committed)).is_ok()
        };
        (0..).zip(configurations).take_while(|(index, sets)| holds(*index, sets)).count()
    }

    #[test]
    fn votes_come_and_move_in_two_steps() {
        let grows: &[&[&[u64]]] = &[&[&[1]], &[&[1], &[1, 2, 3]], &[&[1, 2, 3]]];
        assert_eq!(legal(grows), 3);
        let moves: &[&[&[u64]]] = &[&[&[1, 2, 3]], &[&[1, 2, 3], &[1, 2, 4]], &[&[1, 2, 4]]];
        assert_eq!(legal(moves), 3);
        assert_eq!(legal(&[&[&[1, 2, 3]], &[&[1, 4, 5]]]), 1, "2 and 3 could decide without 4 and 5");
        assert_eq!(legal(&[&[&[1]], &[&[1], &[1, 2]]]), 1, "both would have to be up");
    }

    #[test]
    fn no_vote_is_lost_unless_somebody_leaves() {
        assert_eq!(legal(&[&[&[1, 2, 3]], &[&[1, 2, 3], &[1, 2]]]), 1);
        assert_eq!(legal(&[&[&[1, 2, 3, 4]], &[&[1, 2, 3, 4], &[1, 2, 3]]]), 2, "three are as good as four");
    }
}
