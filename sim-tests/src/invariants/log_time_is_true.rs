//! Log time follows the clocks of a majority, so one wrong clock does not move it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_invariants::verdicts::excused;
use capstan_model::time::Timestamp;
use tokio::time::Instant;

use super::{Invariant, memberships::Memberships};
use crate::{
    oracle::Observation,
    world::{EPOCH_NS, RIGHT},
};

/// The most that log time may be ahead of the right clocks, in milliseconds. A wrong clock may shift it by a
/// hundredth of a run.
const AHEAD_MS_MAX: u64 = 1_000;

/// Log time never runs back. While at most one clock has been wrong, it is not ahead of the others.
#[derive(Default)]
pub(crate) struct LogTimeIsTrue {
    /// The nodes whose clock has been wrong.
    wrong: BTreeSet<u64>,
    /// The monotonic clocks that run fast, with their rates, and since when. Log time runs at the rate of its leader's
    /// clock, and approaches the others only slowly.
    fast: BTreeMap<u64, (u32, Instant)>,
    /// The time that earlier fast clocks have gained.
    gained: Duration,
    newest: Timestamp,
    /// The number of nodes in the log.
    nodes: usize,
    memberships: Memberships,
    /// Set once a wrong clock was perhaps half of the clocks that count: those of voters.
    is_misled: bool,
    /// The log time of each index, until it has been compared.
    fresh: BTreeMap<u64, Timestamp>,
}

impl Invariant for LogTimeIsTrue {
    fn name(&self) -> &'static str {
        "log time never runs back, and one wrong clock moves it nowhere"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        self.memberships.heed(observation);
        match observation {
            Observation::ClockOff { node } => {
                self.wrong.insert(*node);
            }
            Observation::ClockRate { node, rate } => {
                if let Some(fast_clock) = self.fast.remove(node) {
                    self.gained += gain(&fast_clock);
                }
                if *rate > RIGHT {
                    self.fast.insert(*node, (*rate, Instant::now()));
                }
            }
            Observation::Committed(committed) => {
                let now = committed.after.log_time();
                self.fresh.insert(committed.index, now);
                if now < self.newest {
                    return Err(format!("index {}: {now:?} after {:?}", committed.index, self.newest));
                }
                self.newest = now;
                // With two voters or fewer, one wrong clock is at least half of the clocks that count.
                let has_few_voters = self.memberships.committed().iter().any(|voters| voters.len() <= 2);
                self.is_misled |= has_few_voters && !self.wrong.is_empty();
                self.nodes = committed.after.nodes.len();
            }
            Observation::Applied { index, at_us, .. } => {
                let Some(log_time) = self.fresh.remove(index) else { return Ok(()) };
                let ahead_ms = log_time.since(Timestamp(EPOCH_NS + at_us * 1_000)).as_millis();
                let gained = self.gained + self.fast.values().map(gain).sum::<Duration>();
                if self.nodes > 2
                    && !excused(self.wrong.len() > 1 || self.is_misled)
                    && ahead_ms > u128::from(AHEAD_MS_MAX) + gained.as_millis()
                {
                    let wrong = &self.wrong;
                    return Err(format!("index {index} is {ahead_ms} ms ahead; wrong clocks: {wrong:?}"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the time that a fast clock has gained since it got its rate.
fn gain((rate, since): &(u32, Instant)) -> Duration {
    since.elapsed() * (rate - RIGHT) / RIGHT
}
