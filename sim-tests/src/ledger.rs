//! Replays the committed log beside the nodes. Each entry has its effects once, whichever node applies it
//! first.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

pub use capstan_invariants::{Committed, Sent};
use capstan_model::machine::{
    apply::{ApplyOutput, apply, apply_blank},
    command::Entry,
    rows::RowChange,
    state::State,
};
use capstan_raft_store::witness::{Content, Position, StorageChange};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

const ONE_ENTRY: &str = "what is committed at an index is one entry";
const DETERMINISTIC: &str = "an entry changes the same rows whenever and wherever it is applied";

/// A violated property, and the observation.
pub(crate) type Broken = (&'static str, String);

#[derive(Default)]
pub(crate) struct Ledger {
    state: State,
    /// The hashes of each entry and of its changed rows.
    entries: BTreeMap<u64, Replayed>,
    /// Set once an entry could not be applied. The replay ends there.
    is_broken: bool,
}

#[derive(Clone, Copy)]
struct Replayed {
    entry: u64,
    rows: u64,
}

impl Ledger {
    /// Replays or checks the entry that a node applies. Returns the entry's effects if no node has applied it before.
    /// Fails if another node applied a different entry at this index or changed different rows, or if an index was
    /// skipped.
    pub(crate) fn heed(&mut self, step: &StorageChange<'_>) -> Result<Option<Committed>, Broken> {
        match *step {
            _ if self.is_broken => Ok(None),
            // Index 0 is the first membership, with which every node starts.
            StorageChange::Applying { at, content } if at.index > 0 => self.replay_if_new(at, content),
            StorageChange::Applied { index, rows } if index > 0 => {
                self.compare_rows(index, rows).map(|()| None)
            }
            _ => Ok(None),
        }
    }

    /// Applies an entry to the replayed state and returns its effects; `None` if it was replayed before. Fails if
    /// another entry was applied at its index, or if it leaves a gap in the log.
    fn replay_if_new(&mut self, at: Position, content: Content<'_>) -> Result<Option<Committed>, Broken> {
        let index = at.index;
        let bytes = match content {
            Content::Commands(bytes) => bytes,
            Content::Blank => &[],
        };
        let entry_hash = xxh3_64_with_seed(bytes, at.term);
        if let Some(known) = self.entries.get(&index) {
            let differs = || (ONE_ENTRY, format!("another entry was applied before at index {index}"));
            return if known.entry == entry_hash { Ok(None) } else { Err(differs()) };
        }

        let before = self.state.clone();
        if index != before.index() + 1 {
            let found =
                format!("entry {index} is applied, and the log known so far ends at {}", before.index());
            return Err((ONE_ENTRY, found));
        }
        let (commands, applied) = match content {
            Content::Blank => {
                let rows = apply_blank(&mut self.state, index, at.term);
                (vec![], ApplyOutput { rows, ..ApplyOutput::default() })
            }
            Content::Commands(bytes) => {
                let entry: Entry = postcard::from_bytes(bytes).expect("what nodes apply can be decoded");
                let applied = self.replay(index, &entry)?;
                match entry {
                    Entry::V1 { commands, .. } => (commands, applied),
                    Entry::V2 { .. } => (vec![], applied),
                }
            }
        };

        self.entries.insert(index, Replayed { entry: entry_hash, rows: hash(&applied.rows) });
        Ok(Some(Committed::new(at.term, &commands, applied, before, self.state.clone())))
    }

    /// Creates the ledger of a restored or recovered cluster. Applies `entry`, which begins the new cluster, to
    /// `before`, the last state of the old one. Also returns the effects of that entry.
    pub(crate) fn of_new_cluster(
        before: State,
        at: Position,
        entry: &Entry,
    ) -> Result<(Self, Committed), Broken> {
        let mut ledger = Self { state: before.clone(), ..Self::default() };
        let applied = ledger.replay(at.index, entry)?;
        let committed = Committed::new(at.term, &[], applied, before, ledger.state.clone());
        Ok((ledger, committed))
    }

    /// Applies an entry. Every node applies it too, and [`Self::compare_rows`] compares the rows.
    fn replay(&mut self, index: u64, entry: &Entry) -> Result<ApplyOutput, Broken> {
        let replay = catch_unwind(AssertUnwindSafe(|| apply(&mut self.state, index, entry)));
        replay.map_err(|_| {
            self.is_broken = true;
            (DETERMINISTIC, format!("entry {index} cannot be applied: panic"))
        })
    }

    /// Fails if a node has changed other rows for the entry at `index` than the replay did.
    fn compare_rows(&self, index: u64, rows: &[RowChange]) -> Result<(), Broken> {
        match self.entries.get(&index) {
            Some(known) if known.rows != hash(rows) => {
                Err((DETERMINISTIC, format!("entry {index} changes other rows here: {rows:?}")))
            }
            _ => Ok(()),
        }
    }

    /// The state after the newest entry that any node has applied.
    pub(crate) fn state(&self) -> &State {
        &self.state
    }
}

fn hash(rows: &[RowChange]) -> u64 {
    let mut hash = Xxh3::new();
    for row in rows {
        let (key, value) = match row {
            RowChange::Put { key, value } => (key, Some(value)),
            RowChange::Delete { key } => (key, None),
        };
        for part in [Some(key), value] {
            // The length keeps two parts apart in the hash.
            hash.update(&part.map_or(u64::MAX, |part| part.len() as u64).to_le_bytes());
            hash.update(part.map_or(&[], |part| part));
        }
    }
    hash.digest()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applying(index: u64, term: u64) -> StorageChange<'static> {
        StorageChange::Applying { at: Position { term, index }, content: Content::Blank }
    }

    #[test]
    fn an_index_has_one_entry_and_none_is_left_out() {
        let mut ledger = Ledger::default();
        assert!(ledger.heed(&applying(1, 1)).is_ok_and(|it| it.is_some_and(|it| it.after.index() == 1)));
        assert!(ledger.heed(&applying(1, 1)).is_ok_and(|it| it.is_none()), "another node applies it too");
        assert!(ledger.heed(&applying(1, 2)).is_err_and(|(invariant, _)| invariant == ONE_ENTRY));
        assert!(ledger.heed(&applying(3, 2)).is_err_and(|(invariant, _)| invariant == ONE_ENTRY));
    }

    #[test]
    fn an_entry_changes_the_same_rows_on_every_node() {
        let mut ledger = Ledger::default();
        let rows = apply_blank(&mut State::default(), 1, 1);
        assert!(ledger.heed(&applying(1, 1)).is_ok());
        assert!(ledger.heed(&StorageChange::Applied { index: 1, rows: &rows }).is_ok());
        let other = [RowChange::Delete { key: "a".into() }];
        for rows in [&other[..], &[]] {
            let heeded = ledger.heed(&StorageChange::Applied { index: 1, rows });
            assert!(heeded.is_err_and(|(invariant, _)| invariant == DETERMINISTIC), "{rows:?}");
        }
    }
}
