//! R8: after a crash a node finds its synced log and vote, and at most a first part of the later writes. Its
//! state relies on no entry beyond the synced ones, even if others have survived.

use std::collections::{BTreeMap, VecDeque};

use capstan_invariants::verdicts::judged;
use capstan_raft_store::witness::{Ballot, LogRow, Position, StorageChange};
use xxhash_rust::xxh3::xxh3_64;

use super::Invariant;
use crate::{disk::Loss, oracle::Observation};

/// After a power loss, a state between the synced and the newest one; after a kill, the newest one.
#[derive(Default)]
pub(crate) struct LogsSurvive {
    nodes: BTreeMap<u64, Written>,
}

/// The writes of one node to its log.
#[derive(Default)]
struct Written {
    durable: Log,
    /// The later writes, oldest first.
    pending: VecDeque<Write>,
    /// Counts all writes.
    writes: usize,
    /// The number of writes before each sync.
    syncs: BTreeMap<u64, usize>,
    is_open: bool,
    /// The last entry that was certain to survive the last crash.
    synced_end: Option<u64>,
    /// Whether the machine has lost its power since the log was last opened.
    lost_power: bool,
}

/// A log and its vote.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Log {
    vote: Option<Ballot>,
    purged: Option<Position>,
    /// Each with its term and the hash of its bytes.
    entries: BTreeMap<u64, (u64, u64)>,
}

/// One write. It survives a crash as a whole, or not at all.
#[derive(Debug, Clone)]
enum Write {
    Vote(Ballot),
    Append(Vec<(u64, (u64, u64))>),
    Truncate(Option<Position>),
    Purge(Position),
    Restart(Position),
}

impl Invariant for LogsSurvive {
    fn name(&self) -> &'static str {
        "after a crash a log is what was synced, and a first part of what was written since"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Crashed { node, loss } => {
                let written = self.nodes.entry(*node).or_default();
                written.lost_power |= *loss == Loss::Power;
                written.is_open = false;
                written.syncs.clear();
                Ok(())
            }
            Observation::Stepped { node, step, .. } => {
                let checked = self.nodes.entry(*node).or_default().record_change(step);
                checked.map_err(|found| format!("node {node}: {found}"))
            }
            _ => Ok(()),
        }
    }
}

impl Written {
    /// Queues a write as pending, or follows a sync or a start of the node. Fails if the node recovers an impossible
    /// log, or a state that relies on unsynced entries.
    fn record_change(&mut self, step: &StorageChange<'_>) -> Result<(), String> {
        let write = match step {
            StorageChange::VoteWritten(vote) => Write::Vote(*vote),
            StorageChange::Appended(rows) => Write::Append(rows.iter().map(entry).collect()),
            StorageChange::Truncated(last) => Write::Truncate(*last),
            StorageChange::Purged(upto) => Write::Purge(*upto),
            StorageChange::Restarted(behind) => Write::Restart(*behind),
            StorageChange::SyncStarted(number) => {
                if self.is_open {
                    self.syncs.insert(*number, self.writes);
                }
                return Ok(());
            }
            StorageChange::SyncDone(number) => {
                self.record_sync(*number);
                return Ok(());
            }
            StorageChange::LogOpened { purged, vote, rows, .. } => {
                let entries = rows.iter().map(entry).collect();
                return self.check_recovered_log(Log { vote: *vote, purged: *purged, entries });
            }
            StorageChange::Opened { flushed, .. } if *flushed > self.synced_end => {
                return Err(format!(
                    "its state relies on entry {flushed:?}, but only {:?} was synced",
                    self.synced_end
                ));
            }
            _ => return Ok(()),
        };
        self.pending.push_back(write);
        self.writes += 1;
        Ok(())
    }

    /// Makes the writes durable that came before the start of this sync.
    fn record_sync(&mut self, number: u64) {
        // A sync while the log is being opened concerns only data that was found there.
        let Some(upto) = self.syncs.remove(&number) else { return };
        while self.writes - self.pending.len() < upto {
            let write = self.pending.pop_front().expect("it was counted");
            self.durable.write(&write);
        }
    }

    /// Checks the log that a node finds at its start, and continues from it. It must have all earlier writes, or after a
    /// power loss the synced ones and a prefix of the others.
    fn check_recovered_log(&mut self, found: Log) -> Result<(), String> {
        judged();
        let pending = std::mem::take(&mut self.pending);
        let mut expected = std::mem::take(&mut self.durable);

        // The last entry that was certain to survive: a pending truncation may have removed synced entries.
        let truncations = pending.iter().filter_map(|write| match write {
            Write::Truncate(last) => Some(last.map(|last| last.index)),
            _ => None,
        });
        let durable_end = expected.entries.keys().next_back().copied();
        let synced_end =
            truncations.fold(durable_end, Option::min).max(found.purged.map(|purged| purged.index));

        // Replay the pending writes, and compare at each point where the crash may have cut them off.
        let mut is_possible_log = self.lost_power && expected == found;
        for (number, write) in pending.iter().enumerate() {
            expected.write(write);
            let may_end_here = self.lost_power || number + 1 == pending.len();
            is_possible_log |= may_end_here && expected == found;
        }
        is_possible_log |= pending.is_empty() && expected == found;
        let verdict = if is_possible_log {
            Ok(())
        } else {
            Err(describe_mismatch(&expected, &found, pending.len(), self.lost_power))
        };
        *self = Self { durable: found, is_open: true, synced_end, ..Self::default() };
        verdict
    }
}

impl Log {
    fn write(&mut self, write: &Write) {
        match write {
            Write::Vote(vote) => self.vote = Some(*vote),
            Write::Append(entries) => self.entries.extend(entries.iter().copied()),
            Write::Truncate(last) => {
                self.entries.retain(|index, _| last.is_some_and(|last| *index <= last.index));
            }
            Write::Purge(upto) => {
                self.purged = Some(*upto);
                self.entries.retain(|index, _| *index > upto.index);
            }
            Write::Restart(behind) => {
                self.purged = Some(*behind);
                self.entries.clear();
            }
        }
    }

    /// Summarizes the log for an error message: the vote, the last purged position, and the first and last index.
    fn ends(&self) -> (Option<Ballot>, Option<Position>, Option<u64>, Option<u64>) {
        let first = self.entries.keys().next();
        let last = self.entries.keys().next_back();
        (self.vote, self.purged, first.copied(), last.copied())
    }
}

/// Returns the index of an entry, with its term and the hash of its bytes.
fn entry(row: &LogRow) -> (u64, (u64, u64)) {
    (row.at.index, (row.at.term, xxh3_64(&row.value)))
}

fn describe_mismatch(newest: &Log, found: &Log, pending: usize, lost_power: bool) -> String {
    format!(
        "it had {:?} after {pending} unsynced writes, lost power: {lost_power}, and finds {:?} (vote, purged, first, last)",
        newest.ends(),
        found.ends()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{at, rows, stepped};

    fn opened(rows: &[LogRow]) -> StorageChange<'_> {
        StorageChange::LogOpened { purged: None, committed: None, vote: None, rows }
    }

    /// Writes three entries, one by one, and syncs only the first. Returns whether a log of `found` entries
    /// is correct after a crash.
    fn survives(loss: Loss, found: u64) -> bool {
        let mut logs = LogsSurvive::default();
        let entry = |index| rows(index, &[1], "a");
        for step in [
            opened(&[]),
            StorageChange::Appended(&entry(0)),
            StorageChange::SyncStarted(1),
            StorageChange::Appended(&entry(1)),
            StorageChange::SyncDone(1),
            StorageChange::Appended(&entry(2)),
        ] {
            stepped(&mut logs, 1, &step).expect("writes are no crash");
        }
        logs.observe(&Observation::Crashed { node: 1, loss }).expect("nothing is found yet");
        let rows: Vec<LogRow> = (0..found).flat_map(entry).collect();
        stepped(&mut logs, 1, &opened(&rows)).is_ok()
    }

    #[test]
    fn a_loss_of_power_leaves_what_was_synced_and_a_kill_everything() {
        let found: Vec<u64> = (0..=4).filter(|found| survives(Loss::Power, *found)).collect();
        assert_eq!(found, [1, 2, 3]);
        let found: Vec<u64> = (0..=4).filter(|found| survives(Loss::Process, *found)).collect();
        assert_eq!(found, [3]);
    }

    #[test]
    fn what_was_cut_off_does_not_come_back() {
        let mut logs = LogsSurvive::default();
        let old = rows(0, &[1, 1, 1], "a");
        let new = rows(1, &[2], "b");
        for step in [
            opened(&[]),
            StorageChange::Appended(&old),
            StorageChange::Truncated(Some(at(0))),
            StorageChange::Appended(&new),
            StorageChange::SyncStarted(1),
            StorageChange::SyncDone(1),
        ] {
            stepped(&mut logs, 1, &step).expect("writes are no crash");
        }
        let crashed = Observation::Crashed { node: 1, loss: Loss::Power };
        logs.observe(&crashed).expect("nothing is found yet");
        let found = [rows(0, &[1], "a"), new].concat();
        stepped(&mut logs, 1, &opened(&found)).expect("that is what was synced");
        logs.observe(&crashed).expect("nothing is found yet");
        assert!(stepped(&mut logs, 1, &opened(&old)).is_err());
    }
}
