//! The faults under which a lease may outlast the time that the cluster waits for it.
//!
//! A slow or frozen clock lengthens the leases of its own machine. A fast clock shortens the waits of its leader. The
//! copy of a worker joins while the original still has a lease. Each matters only until the leases of its time are over.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_model::machine::event::Event;
use tokio::time::Instant;

use crate::{faults::ALLOWED_RATES, net::Place, oracle::Observation, processes::Process, world::is_copy};

#[derive(Default)]
pub(super) struct LeaseFaults {
    /// The longest time for which a leader waits for a node.
    lost_after: Duration,
    slow: BTreeSet<Place>,
    fast: BTreeSet<Place>,
    copied: BTreeSet<Place>,
    /// The newest term, and its leader.
    leader: (u64, Place),
    /// When the last fault of each machine ended.
    ended: BTreeMap<Place, Instant>,
    /// When a leader last had a fast clock.
    fast_leader_at: Option<Instant>,
}

impl LeaseFaults {
    /// Tracks the leader, the machines whose clocks are too slow or too fast, and the workers that have copies. Notes
    /// when each of these faults last applied.
    pub(super) fn observe(&mut self, observation: &Observation<'_>) {
        match *observation {
            Observation::Configured(timing) => self.lost_after = timing.workers().lost_after,
            Observation::Leads { node, term } => {
                self.note_fast_leader();
                self.leader = self.leader.max((term, node));
            }
            Observation::ClockRate { node, rate } => {
                self.note_fast_leader();
                self.fast.remove(&node);
                if self.slow.remove(&node) {
                    self.ended.insert(node, Instant::now());
                }
                let (slowest, fastest) = ALLOWED_RATES;
                if rate < slowest {
                    self.slow.insert(node);
                }
                if rate > fastest {
                    self.fast.insert(node);
                }
            }
            Observation::Committed(committed) => {
                for event in &committed.events {
                    let Event::NodeJoined(joined) = event else { continue };
                    let node = joined.node().0;
                    if is_copy(joined.incarnation) {
                        self.copied.insert(node);
                    }
                    // The original may in turn displace its copy.
                    if self.copied.contains(&node) {
                        self.ended.insert(node, Instant::now());
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether the cluster may now be wrong about the lease of this machine.
    pub(super) fn may_affect_node(&self, node: Place) -> bool {
        self.may_affect_within(node, self.lost_after)
    }

    /// Whether the cluster may now regard this process as dead.
    pub(super) fn may_affect(&self, process: &Process) -> bool {
        // The leader waits 1.22 times a grace period.
        self.may_affect_within(process.node, self.lost_after + process.grace.mul_f64(1.25))
    }

    /// Whether this machine has a slow clock or the leader a fast one, or a fault of either ended within this time.
    fn may_affect_within(&self, node: Place, time: Duration) -> bool {
        let mut ends = self.ended.get(&node).into_iter().chain(&self.fast_leader_at);
        self.slow.contains(&node) || self.has_fast_leader() || ends.any(|end| end.elapsed() < time)
    }

    fn has_fast_leader(&self) -> bool {
        let (_, leader) = self.leader;
        self.fast.contains(&leader)
    }

    fn note_fast_leader(&mut self) {
        if self.has_fast_leader() {
            self.fast_leader_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_raft_store::timing::Timing;

    use super::*;
    use crate::world::RIGHT;

    #[tokio::test(start_paused = true)]
    async fn a_wrong_clock_excuses_only_the_leases_that_it_measures_and_only_for_their_time() {
        let timing = Timing::default();
        let affected = |faults: &LeaseFaults| [1, 2, 3].map(|node| faults.may_affect_node(node));
        let cases = [
            (2, 0, [false, true, false]),
            (2, 950, [false; 3]),
            (2, 2_000, [false; 3]),
            (1, 2_000, [true; 3]),
        ];
        for (node, rate, expected) in cases {
            let mut faults = LeaseFaults::default();
            faults.observe(&Observation::Configured(&timing));
            faults.observe(&Observation::Leads { node: 1, term: 1 });
            for rate in [rate, RIGHT] {
                faults.observe(&Observation::ClockRate { node, rate });
                assert_eq!(affected(&faults), expected, "node {node} at rate {rate}");
                tokio::time::advance(timing.workers().lost_after).await;
            }
            assert_eq!(affected(&faults), [false; 3]);
        }
    }
}
