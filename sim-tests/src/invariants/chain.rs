//! All log entries that any node ever wrote, each with the entry before it.

use std::collections::BTreeMap;

use capstan_raft_store::witness::{LogRow, Position, StorageChange};
use xxhash_rust::xxh3::xxh3_64;

/// All entries that were ever in a log, and the end of each node's log.
#[derive(Default)]
pub(super) struct Chain {
    entries: BTreeMap<Position, Link>,
    last: BTreeMap<u64, Position>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Link {
    /// The hash of its bytes.
    pub(super) written: u64,
    /// The entry before it; `None` for the first one.
    pub(super) before: Option<Position>,
}

impl Chain {
    /// Records a change of a node's log. Fails if an entry has other bytes or another predecessor than in another
    /// node's log, or if its index or term cannot follow those of the previous entry.
    pub(super) fn record_change(&mut self, node: u64, step: &StorageChange<'_>) -> Result<(), String> {
        match step {
            StorageChange::LogOpened { purged, rows, .. } => {
                self.set_last(node, *purged);
                self.add(node, rows)
            }
            StorageChange::Appended(rows) => self.add(node, rows),
            StorageChange::Truncated(last) => {
                self.set_last(node, *last);
                Ok(())
            }
            StorageChange::Restarted(behind) => {
                self.set_last(node, Some(*behind));
                Ok(())
            }
            StorageChange::Purged(upto) if self.last(node).is_none_or(|last| last.index < upto.index) => {
                self.set_last(node, Some(*upto));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The last entry in a node's log.
    pub(super) fn last(&self, node: u64) -> Option<Position> {
        self.last.get(&node).copied()
    }

    pub(super) fn link(&self, at: Position) -> Option<Link> {
        self.entries.get(&at).copied()
    }

    /// The known entries from this one back to the first.
    pub(super) fn back_from(&self, at: Position) -> impl Iterator<Item = (Position, Link)> {
        std::iter::successors(Some(at), |at| self.link(*at)?.before)
            .map_while(|at| Some((at, self.link(at)?)))
    }

    fn set_last(&mut self, node: u64, last: Option<Position>) {
        match last {
            Some(last) => self.last.insert(node, last),
            None => self.last.remove(&node),
        };
    }

    /// Appends all rows to a node's log, even after one of them fails, and returns the first failure.
    fn add(&mut self, node: u64, rows: &[LogRow]) -> Result<(), String> {
        let mut first_failure = Ok(());
        for row in rows {
            first_failure = first_failure.and(self.add_one(node, row));
            self.last.insert(node, row.at);
        }
        first_failure
    }

    /// Records a row as the successor of a node's last entry. Fails if its index or term cannot follow that entry, or
    /// if its position is known with other bytes or another predecessor.
    fn add_one(&mut self, node: u64, row: &LogRow) -> Result<(), String> {
        let at = row.at;
        let before = self.last(node);
        if before.is_some_and(|before| before.index + 1 != at.index || before.term > at.term) {
            return Err(format!("in the log of node {node} {at:?} follows on {before:?}"));
        }
        let link = Link { written: xxh3_64(&row.value), before };
        let known = *self.entries.entry(at).or_insert(link);
        if known == link { Ok(()) } else { Err(format!("{at:?} is {known:?}, and on node {node} {link:?}")) }
    }
}
