//! R6: purged entries are in a snapshot, a snapshot has only applied entries, and applied entries are
//! committed and in the log.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_raft_store::witness::{Position, StorageChange};

use super::Invariant;
use crate::{disk::Loss, oracle::Observation};

/// In memory `purged <= snapshot <= applied <= committed <= last`, and all but `last` never decrease. A crash
/// may undo applied entries, but no snapshot. After a crash the log reaches at least as far as the state had
/// flushed.
#[derive(Default)]
pub(crate) struct PositionsInOrder {
    nodes: BTreeMap<u64, Positions>,
}

/// The progress of a node. Its log starts at 0, so `None` is before the first entry.
#[derive(Debug, Clone, Default)]
struct Positions {
    purged: Option<u64>,
    snapshot: Option<u64>,
    applied: Option<u64>,
    committed: Option<u64>,
    last: Option<u64>,
    /// The end of its log when it was opened.
    last_at_open: Option<u64>,
    /// The last entry whose rows were written.
    stored: Option<u64>,
    /// The newest snapshot of its earlier incarnations.
    snapshot_before_crash: Option<u64>,
    /// The value of `stored` when it crashed. `None` once it has opened its state again.
    stored_before_crash: Option<u64>,
    /// The worst loss among its crashes since it last opened its state.
    loss: Option<Loss>,
}

impl Invariant for PositionsInOrder {
    fn name(&self) -> &'static str {
        "purged, snapshot, applied, committed and last are in this order, and grow"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Stepped { node, step, .. } => {
                let positions = self.nodes.entry(*node).or_default();
                let before = positions.clone();
                judged();
                if positions.apply(step) {
                    Ok(())
                } else {
                    Err(format!("node {node} had {before:?}: {step:?}"))
                }
            }
            Observation::Crashed { node, loss } => {
                let positions = self.nodes.entry(*node).or_default();
                let has_lost_power = *loss == Loss::Power || positions.loss == Some(Loss::Power);
                *positions = Positions {
                    snapshot_before_crash: positions.snapshot.max(positions.snapshot_before_crash),
                    stored_before_crash: positions.stored.max(positions.stored_before_crash),
                    loss: Some(if has_lost_power { Loss::Power } else { Loss::Process }),
                    ..Positions::default()
                };
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Positions {
    /// Updates the positions with a change of the storage, and returns whether the invariant still holds.
    fn apply(&mut self, step: &StorageChange<'_>) -> bool {
        let index = |at: &Option<Position>| at.map(|at| at.index);
        match step {
            // A node finds its snapshots before it opens the log, and installs one after that.
            StorageChange::LogOpened { purged, committed, rows, .. } => {
                self.purged = index(purged);
                self.last = rows.last().map(|row| row.at.index).max(self.purged);
                self.last_at_open = self.last;
                self.committed = index(committed);
                self.committed <= self.last && self.purged <= self.snapshot
            }
            StorageChange::Restarted(last_purged) => {
                self.purged = Some(last_purged.index);
                self.last = Some(last_purged.index);
                self.purged <= self.snapshot
            }
            StorageChange::Opened { applied, flushed, .. } => {
                self.applied = index(applied);
                self.committed = self.committed.max(self.applied);
                self.stored = self.applied;
                // Only this recovery is compared with the crash: rows that a power loss took are not expected again.
                let stored_before_crash = self.stored_before_crash.take();
                let was_only_killed = self.loss.take() == Some(Loss::Process);

                let kill_lost_rows = was_only_killed && self.applied < stored_before_crash;
                let log_reaches_flushed = self.last_at_open >= *flushed;
                let has_kept_snapshot = self.snapshot >= self.snapshot_before_crash;
                !kill_lost_rows && log_reaches_flushed && has_kept_snapshot && self.is_ordered()
            }
            StorageChange::Appended(rows) => {
                self.last = rows.last().map(|row| row.at.index).max(self.last);
                true
            }
            StorageChange::Truncated(last) => {
                self.last = index(last);
                self.is_ordered()
            }
            StorageChange::Committed(at) => {
                let has_grown = self.committed <= Some(at.index);
                self.committed = Some(at.index);
                has_grown && self.is_ordered()
            }
            StorageChange::Applying { at, .. } => {
                let is_next = self.applied.map_or(0, |applied| applied + 1) == at.index;
                self.applied = Some(at.index);
                is_next && self.is_ordered()
            }
            // The log is truncated to the snapshot later, and counts as truncated until then.
            StorageChange::Installed { at, .. } => {
                let has_grown = self.applied <= Some(at.index);
                self.applied = Some(at.index);
                self.stored = self.applied;
                self.committed = self.committed.max(self.applied);
                self.last = self.last.max(self.applied);
                has_grown
            }
            StorageChange::Stored(at) => {
                self.stored = Some(at.index);
                self.stored == self.applied
            }
            // A snapshot that is about to be installed is ahead of the applied entries.
            StorageChange::SnapshotKept { at, .. } => {
                self.snapshot = self.snapshot.max(Some(at.index));
                true
            }
            StorageChange::Purged(upto) => {
                self.purged = self.purged.max(Some(upto.index));
                self.last = self.last.max(self.purged);
                self.is_ordered()
            }
            StorageChange::DamageFound(_)
            | StorageChange::VoteWritten(_)
            | StorageChange::VoteSaved(_)
            | StorageChange::SyncStarted(_)
            | StorageChange::SyncDone(_)
            | StorageChange::Applied { .. } => true,
        }
    }

    fn is_ordered(&self) -> bool {
        let order = [self.purged, self.snapshot, self.applied, self.committed, self.last];
        order.is_sorted()
    }
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::witness::Content;

    use super::*;
    use crate::invariants::testing::{at, rows, stepped};

    fn opened(applied: Option<u64>, flushed: Option<u64>) -> StorageChange<'static> {
        StorageChange::Opened { applied: applied.map(at), flushed, voters: vec![] }
    }

    fn applying(index: u64) -> StorageChange<'static> {
        StorageChange::Applying { at: at(index), content: Content::Blank }
    }

    fn kept(index: u64) -> StorageChange<'static> {
        StorageChange::SnapshotKept { at: at(index), checksum: 0 }
    }

    /// Opens a log of three entries, takes these steps, and returns how many were in order.
    fn in_order(steps: &[StorageChange<'_>]) -> usize {
        let mut positions = PositionsInOrder::default();
        let found = StorageChange::LogOpened {
            purged: None,
            committed: None,
            vote: None,
            rows: &rows(0, &[1; 3], ""),
        };
        stepped(&mut positions, 1, &found).expect("an untouched log is in order");
        steps.iter().take_while(|step| stepped(&mut positions, 1, step).is_ok()).count()
    }

    #[test]
    fn nothing_is_ahead_of_what_it_rests_on() {
        let well = [
            opened(None, None),
            StorageChange::Committed(at(2)),
            applying(0),
            applying(1),
            kept(1),
            StorageChange::Purged(at(1)),
        ];
        assert_eq!(in_order(&well), well.len());
        assert_eq!(in_order(&[opened(None, None), applying(0)]), 1, "not committed");
        assert_eq!(in_order(&[opened(None, None), StorageChange::Committed(at(3))]), 1, "not in the log");
        assert_eq!(
            in_order(&[opened(None, None), StorageChange::Committed(at(2)), applying(1)]),
            2,
            "one is left out"
        );
        let purge =
            [opened(None, None), StorageChange::Committed(at(2)), applying(0), StorageChange::Purged(at(0))];
        assert_eq!(in_order(&purge), 3, "in no snapshot");
        let truncate =
            [opened(None, None), StorageChange::Committed(at(2)), StorageChange::Truncated(Some(at(1)))];
        assert_eq!(in_order(&truncate), 2, "committed");
        assert_eq!(in_order(&[opened(Some(2), Some(3))]), 0, "flushed and gone");
    }

    #[test]
    fn a_crash_takes_no_snapshot_back_and_a_kill_nothing_at_all() {
        let rest = |loss, step: StorageChange<'_>| {
            let mut positions = PositionsInOrder::default();
            let found = StorageChange::LogOpened {
                purged: None,
                committed: None,
                vote: None,
                rows: &rows(0, &[1; 3], ""),
            };
            for step in [
                &found,
                &opened(Some(1), None),
                &StorageChange::Committed(at(2)),
                &applying(2),
                &StorageChange::Stored(at(2)),
                &kept(1),
            ] {
                stepped(&mut positions, 1, step).expect("all is in order");
            }
            positions.observe(&Observation::Crashed { node: 1, loss }).expect("a crash is no step");
            let steps = [&kept(1), &found, &step];
            steps.into_iter().all(|step| stepped(&mut positions, 1, step).is_ok())
        };
        assert!(rest(Loss::Power, opened(Some(1), None)));
        assert!(rest(Loss::Process, opened(Some(2), None)));
        assert!(!rest(Loss::Process, opened(Some(1), None)));
        assert!(!rest(Loss::Power, opened(Some(0), None)), "the snapshot goes further");
    }

    #[test]
    fn what_a_loss_of_power_took_is_not_asked_for_again() {
        let mut positions = PositionsInOrder::default();
        let found = StorageChange::LogOpened {
            purged: None,
            committed: None,
            vote: None,
            rows: &rows(0, &[1; 3], ""),
        };
        for step in [
            &found,
            &opened(Some(1), None),
            &StorageChange::Committed(at(2)),
            &applying(2),
            &StorageChange::Stored(at(2)),
        ] {
            stepped(&mut positions, 1, step).expect("all is in order");
        }
        for loss in [Loss::Power, Loss::Process] {
            positions.observe(&Observation::Crashed { node: 1, loss }).expect("a crash is no step");
            for step in [&found, &opened(Some(1), None)] {
                stepped(&mut positions, 1, step).expect("the first crash took the last entry");
            }
        }
    }
}
