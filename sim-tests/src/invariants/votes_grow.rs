//! R2: a node never takes back a vote, not even by a crash.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_raft_store::witness::{Ballot, StorageChange};

use super::Invariant;
use crate::oracle::Observation;

/// The vote of a node never decreases, survives crashes, and is for one candidate in each term until a leader
/// is known.
#[derive(Default)]
pub(crate) struct VotesGrow {
    nodes: BTreeMap<u64, Votes>,
}

#[derive(Debug, Default)]
struct Votes {
    /// The newest vote that others may know.
    saved: Option<Ballot>,
    /// The votes written since.
    written: Vec<Ballot>,
    /// The candidate of each term, as far as others may know.
    granted: BTreeMap<u64, u64>,
}

impl Invariant for VotesGrow {
    fn name(&self) -> &'static str {
        "a node's vote never decreases, and is for one candidate a term"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Stepped { node, step, .. } = observation else { return Ok(()) };
        let votes = self.nodes.entry(*node).or_default();
        let holds = match step {
            StorageChange::VoteWritten(vote) => votes.write(*vote),
            StorageChange::VoteSaved(vote) => votes.save(*vote),
            StorageChange::LogOpened { vote, .. } => votes.recover(*vote),
            _ => true,
        };
        if holds { Ok(()) } else { Err(format!("node {node} had {votes:?} before {step:?}")) }
    }
}

impl Votes {
    /// Records a written vote. Returns false if it is weaker than the previous vote, or if it is an uncommitted vote
    /// for a second candidate in the same term.
    fn write(&mut self, vote: Ballot) -> bool {
        let newest = self.written.last().copied().or(self.saved);
        let unsaved = self.written.iter().find(|written| written.term == vote.term && !written.committed);
        let granted = self.granted.get(&vote.term).copied().or(unsaved.map(|unsaved| unsaved.candidate));
        self.written.push(vote);
        judged();
        let is_only_candidate = vote.committed || granted.is_none_or(|candidate| candidate == vote.candidate);
        is_only_candidate && newest.is_none_or(|newest| strength(newest) <= strength(vote))
    }

    /// Notes a durable vote. Returns whether it was written before.
    fn save(&mut self, vote: Ballot) -> bool {
        let position = self.written.iter().position(|written| *written == vote);
        self.set_saved(Some(vote));
        if let Some(position) = position {
            self.written.drain(..=position);
        }
        position.is_some()
    }

    /// Notes the vote that a node finds at its start. Returns whether it is the saved one, or one written since.
    fn recover(&mut self, vote: Option<Ballot>) -> bool {
        let is_known = vote == self.saved || vote.is_some_and(|vote| self.written.contains(&vote));
        self.set_saved(vote);
        self.written.clear();
        is_known
    }

    fn set_saved(&mut self, vote: Option<Ballot>) {
        self.saved = vote;
        if let Some(vote) = vote.filter(|vote| !vote.committed) {
            self.granted.insert(vote.term, vote.candidate);
        }
    }
}

/// A vote for an elected leader is stronger than one for any candidate of the same term.
fn strength(vote: Ballot) -> (u64, bool) {
    (vote.term, vote.committed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::stepped;

    fn vote(term: u64, candidate: u64) -> Ballot {
        Ballot { term, candidate, committed: false }
    }

    fn opened(vote: Option<Ballot>) -> StorageChange<'static> {
        StorageChange::LogOpened { purged: None, committed: None, vote, rows: &[] }
    }

    fn holds(steps: &[StorageChange<'_>]) -> bool {
        let mut votes = VotesGrow::default();
        steps.iter().all(|step| stepped(&mut votes, 1, step).is_ok())
    }

    #[test]
    fn a_vote_is_found_again_after_a_crash() {
        let written = StorageChange::VoteWritten(vote(3, 1));
        let saved = StorageChange::VoteSaved(vote(3, 1));
        assert!(holds(&[written, saved, opened(Some(vote(3, 1)))]));
        assert!(!holds(&[
            StorageChange::VoteWritten(vote(3, 1)),
            StorageChange::VoteSaved(vote(3, 1)),
            opened(None)
        ]));
        assert!(holds(&[StorageChange::VoteWritten(vote(3, 1)), opened(None)]), "nobody was told");
        assert!(
            holds(&[StorageChange::VoteWritten(vote(3, 1)), opened(Some(vote(3, 1)))]),
            "it may have come through"
        );
        assert!(!holds(&[opened(Some(vote(3, 1)))]), "nobody wrote it");
    }

    #[test]
    fn a_term_has_one_candidate_until_it_has_a_leader() {
        assert!(!holds(&[StorageChange::VoteWritten(vote(3, 1)), StorageChange::VoteWritten(vote(3, 2))]));
        assert!(!holds(&[StorageChange::VoteWritten(vote(3, 1)), StorageChange::VoteWritten(vote(2, 1))]));
        let lost =
            [StorageChange::VoteWritten(vote(3, 1)), opened(None), StorageChange::VoteWritten(vote(3, 2))];
        assert!(holds(&lost), "nobody was told of the first");
        let told = [
            StorageChange::VoteWritten(vote(3, 1)),
            opened(Some(vote(3, 1))),
            StorageChange::VoteWritten(vote(3, 2)),
        ];
        assert!(!holds(&told), "it was found again");
        let elected = Ballot { committed: true, ..vote(3, 2) };
        assert!(holds(&[StorageChange::VoteWritten(vote(3, 1)), StorageChange::VoteWritten(elected)]));
        assert!(!holds(&[StorageChange::VoteWritten(elected), StorageChange::VoteWritten(vote(3, 2))]));
    }
}
