//! R4 and R6: a committed entry is durable on a majority of the voters, never changes, and is in the log of
//! every later leader (thesis, figure 3.2).

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::verdicts::judged;
use capstan_raft_store::witness::{self, LogRow, Position, StorageChange, Voters};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Invariant,
    chain::{Chain, Link},
};
use crate::{
    net::Place,
    oracle::{Disks, Observation},
};

/// Reads the disks, also those of nodes that are down.
#[derive(Default)]
pub(crate) struct CommittedIsKept {
    chain: Chain,
    /// The term of the committed entry at each index.
    terms: Vec<u64>,
    /// The newest term of any entry.
    term: u64,
    members: BTreeMap<Place, Members>,
    /// Nodes with damaged data. They had the committed entries before, and their disks no longer count.
    damaged: BTreeSet<Place>,
}

/// The voters, as one node knows them.
#[derive(Default)]
struct Members {
    /// By the index of the entry in its log.
    in_log: BTreeMap<u64, Voters>,
    in_state: Voters,
}

impl Invariant for CommittedIsKept {
    fn name(&self) -> &'static str {
        "what is committed is durable on a majority, stays what it is, and is in the log of every later leader"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        if let Observation::Damaged { node } = observation {
            self.damaged.insert(*node);
        }
        let Observation::Stepped { node, step, disks } = observation else { return Ok(()) };
        let leader_check = match step {
            StorageChange::Appended(rows) => self.check_new_leader_log(*node, rows),
            _ => Ok(()),
        };
        // Another invariant judges the logs.
        drop(self.chain.record_change(*node, step));
        self.members.entry(*node).or_default().record_change(step);
        match step {
            StorageChange::Committed(at) | StorageChange::Applying { at, .. } => {
                leader_check.and(self.check_commit(*node, *at, disks))
            }
            _ => leader_check,
        }
    }
}

impl CommittedIsKept {
    /// If these rows begin a new term, checks that the log of its leader has the newest committed entry.
    fn check_new_leader_log(&mut self, node: Place, rows: &[LogRow]) -> Result<(), String> {
        let Some(row) = rows.iter().find(|row| row.at.term > self.term) else { return Ok(()) };
        self.term = row.at.term;
        let Some(newest) = self.newest() else { return Ok(()) };
        let last = self.chain.last(node);
        let mut log = last.into_iter().flat_map(|last| self.chain.back_from(last));
        if log.any(|(at, _)| at == newest) {
            return Ok(());
        }
        Err(format!(
            "node {node} leads term {} with a log that ends at {last:?}, and {newest:?} is committed",
            self.term
        ))
    }

    /// Notes that a node regards an entry as committed. Fails if that contradicts an earlier commit, or if a newly
    /// committed entry is not durable on a majority.
    fn check_commit(&mut self, node: Place, at: Position, disks: &Disks) -> Result<(), String> {
        if let Some(term) = usize::try_from(at.index).ok().and_then(|index| self.terms.get(index)) {
            return if *term == at.term {
                Ok(())
            } else {
                Err(format!("node {node} takes {at:?} for committed, which has term {term}"))
            };
        }

        // The entries between the newest known commit and `at` are committed with it, and must extend that commit.
        let newest = self.newest();
        let newly_committed: Vec<(Position, Link)> = self
            .chain
            .back_from(at)
            .take_while(|(at, _)| newest.is_none_or(|newest| at.index > newest.index))
            .collect();
        let predecessor = newly_committed.last().map_or(Some(at), |(_, link)| link.before);
        self.terms.extend(newly_committed.iter().rev().map(|(at, _)| at.term));
        if predecessor != newest {
            return Err(format!(
                "{at:?} is committed and rests on {predecessor:?}, where {newest:?} is committed"
            ));
        }

        let voters = self.members.get(&node).map(Members::newest).unwrap_or_default();
        let damaged = &self.damaged;
        newly_committed
            .iter()
            .rev()
            .try_for_each(|(at, link)| durable_on_majorities(*at, *link, &voters, disks, damaged))
    }

    fn newest(&self) -> Option<Position> {
        let term = *self.terms.last()?;
        Some(Position { term, index: self.terms.len() as u64 - 1 })
    }
}

impl Members {
    fn record_change(&mut self, step: &StorageChange<'_>) {
        match step {
            StorageChange::LogOpened { rows, .. } => {
                self.in_log.clear();
                self.add(rows);
            }
            StorageChange::Appended(rows) => self.add(rows),
            StorageChange::Truncated(last) => {
                self.in_log.retain(|index, _| last.is_some_and(|last| *index <= last.index));
            }
            StorageChange::Restarted(_) => self.in_log.clear(),
            StorageChange::Opened { voters, .. } => self.in_state.clone_from(voters),
            StorageChange::Installed { at, voters, .. } => {
                self.in_log.retain(|index, _| *index > at.index);
                self.in_state.clone_from(voters);
            }
            _ => {}
        }
    }

    fn add(&mut self, rows: &[LogRow]) {
        for row in rows {
            if let Some(voters) = &row.voters {
                self.in_log.insert(row.at.index, voters.clone());
            }
        }
    }

    /// The voters that a leader counts, even before their entry is committed.
    fn newest(&self) -> Voters {
        self.in_log.last_key_value().map_or_else(|| self.in_state.clone(), |(_, voters)| voters.clone())
    }
}

/// Fails unless a majority of each voter set has the entry on disk. A damaged node counts as a holder, because it may
/// have had the entry before the damage.
fn durable_on_majorities(
    at: Position,
    link: Link,
    voters: &Voters,
    disks: &Disks,
    damaged: &BTreeSet<Place>,
) -> Result<(), String> {
    let key = witness::entry_key(at.index);
    let holds = |voter: &&u64| {
        let row = disks.get(voter).and_then(|disk| disk.durable_row(witness::LOG, &key));
        damaged.contains(voter) || row.is_some_and(|row| xxh3_64(&row) == link.written)
    };
    judged();
    for set in voters {
        let holders: Vec<_> = set.iter().filter(holds).collect();
        if 2 * holders.len() <= set.len() {
            return Err(format!("{at:?} is committed, and of {set:?} only {holders:?} have it on disk"));
        }
    }
    if voters.is_empty() { Err(format!("{at:?} is committed, and nobody votes")) } else { Ok(()) }
}
