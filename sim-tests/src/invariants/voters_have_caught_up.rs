//! A node votes only once it has the log. Otherwise a majority could wait for it.

use std::collections::{BTreeMap, VecDeque};

use capstan_invariants::verdicts::excused;
use capstan_raft_store::witness::{Position, StorageChange};

use super::Invariant;
use crate::oracle::Observation;

/// A new voter has all entries that were committed before this time, in microseconds. The steward allows for
/// one second, and the change begins a little later.
const MISSED_US_MAX: u64 = 5_000_000;

#[derive(Default)]
pub(crate) struct VotersHaveCaughtUp {
    /// The last entry in the log of each node.
    ends: BTreeMap<u64, u64>,
    /// The newest applied index on any node, about once a second, with its time.
    committed: VecDeque<(u64, u64)>,
    newest: u64,
    now_us: u64,
    /// The last change of voters in any log.
    changed: Option<Position>,
    /// The time at which each node continued after it hung. Its decisions may be older.
    resumed: BTreeMap<u64, u64>,
}

impl Invariant for VotersHaveCaughtUp {
    fn name(&self) -> &'static str {
        "a node gets a vote only when it has the log"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Applied { index, at_us, .. } => self.record_applied(*index, *at_us),
            Observation::Resumed { node, at_us } => {
                self.resumed.insert(*node, *at_us);
            }
            Observation::Stepped { node, step, .. } => {
                let verdict = self.check_new_voters(*node, step);
                self.record_log_end(*node, step);
                return verdict;
            }
            _ => {}
        }
        Ok(())
    }
}

impl VotersHaveCaughtUp {
    /// Advances the time, and samples the newest applied index about once a second.
    fn record_applied(&mut self, index: u64, at_us: u64) {
        self.now_us = at_us;
        self.newest = self.newest.max(index);
        if self.committed.back().is_none_or(|(last_us, _)| last_us + 1_000_000 <= at_us) {
            self.committed.push_back((at_us, self.newest));
        }
        // Drop old samples, but keep the newest one that is at least `MISSED_US_MAX` old.
        while self.committed.get(1).is_some_and(|(next_us, _)| next_us + MISSED_US_MAX <= at_us) {
            self.committed.pop_front();
        }
    }

    fn record_log_end(&mut self, node: u64, step: &StorageChange<'_>) {
        let end = match step {
            StorageChange::LogOpened { purged, rows, .. } => {
                rows.last().map(|row| row.at.index).or(purged.map(|purged| purged.index)).unwrap_or(0)
            }
            StorageChange::Appended(rows) => match rows.last() {
                Some(last) => last.at.index,
                None => return,
            },
            StorageChange::Truncated(last) => last.map_or(0, |last| last.index),
            StorageChange::Restarted(at) => at.index,
            StorageChange::Installed { at, .. } => at.index.max(self.ends.get(&node).copied().unwrap_or(0)),
            _ => return,
        };
        self.ends.insert(node, end);
    }

    /// Checks a change of voters when the first node, its leader, appends it. Fails if a new voter lacks an entry that
    /// was committed at least [`MISSED_US_MAX`] ago.
    fn check_new_voters(&mut self, leader: u64, step: &StorageChange<'_>) -> Result<(), String> {
        let StorageChange::Appended(rows) = step else { return Ok(()) };
        for row in *rows {
            let Some(voters) = &row.voters else { continue };
            let is_new_change = Some(row.at) > self.changed;
            if !is_new_change {
                continue;
            }
            self.changed = Some(row.at);
            let [before, next] = voters.as_slice() else { continue };
            let has_just_resumed =
                self.resumed.get(&leader).is_some_and(|at| at + MISSED_US_MAX > self.now_us);
            let Some((sampled_us, needed)) = self.committed.front().copied() else { continue };
            if sampled_us + MISSED_US_MAX > self.now_us || excused(has_just_resumed) {
                continue;
            }
            let end = |node: &u64| self.ends.get(node).copied().unwrap_or(0);
            if let Some(behind) = next.difference(before).find(|node| end(node) < needed) {
                return Err(format!(
                    "node {behind} gets a vote at {:?}, and has entries up to {}; {needed} was committed at {sampled_us} us",
                    row.at,
                    end(behind)
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use capstan_raft_store::witness::LogRow;

    use super::*;
    use crate::invariants::testing::{rows, stepped};

    /// Node 2 has the entries from 1 to `has`, and gets a vote after ten seconds with an entry a second.
    fn may_vote(has: usize) -> bool {
        let mut property = VotersHaveCaughtUp::default();
        stepped(&mut property, 2, &StorageChange::Appended(&rows(1, &vec![1; has], "")))
            .expect("it does not vote");
        for index in 1..=10 {
            let applied = Observation::Applied { node: 1, index, at_us: index * 1_000_000 };
            property.observe(&applied).expect("no vote moves");
        }
        let voters = Some(vec![BTreeSet::from([1]), BTreeSet::from([1, 2, 3])]);
        stepped(&mut property, 3, &StorageChange::Appended(&rows(1, &[1; 10], "")))
            .expect("it does not vote");
        let at = Position { term: 1, index: 11 };
        let change = LogRow { at, value: bytes::Bytes::new(), voters };
        stepped(&mut property, 1, &StorageChange::Appended(&[change])).is_ok()
    }

    #[test]
    fn a_vote_needs_the_entries_of_some_seconds_ago() {
        assert_eq!([1, 4, 5, 10].map(may_vote), [false, false, true, true]);
    }
}
