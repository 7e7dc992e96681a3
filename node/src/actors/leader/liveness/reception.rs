//! The time for which the leader has been able to receive heartbeats. Only silence within it counts against a node.

use std::time::Duration;

use super::plan::RECEIVING_MIN;

/// Times are on the monotonic clock.
pub(super) struct Reception {
    /// The last time at which heartbeats may have been missed.
    interrupted_at: Duration,
    polled_at: Duration,
}

impl Reception {
    pub(super) fn new(now: Duration) -> Self {
        Self { interrupted_at: now, polled_at: now }
    }

    /// Returns how long this leader has received heartbeats without an interruption. A lost quorum is an interruption,
    /// because the leader then acknowledges no heartbeats. So is a long gap between two polls, because the leader has
    /// hung and missed some.
    pub(super) fn poll(&mut self, now: Duration, has_quorum: bool) -> Duration {
        let has_hung = now.saturating_sub(self.polled_at) > RECEIVING_MIN;
        if (has_hung || !has_quorum) && !capstan_model::mutant!("missed-reports-ignored") {
            self.interrupted_at = now;
        }
        self.polled_at = now;
        now.saturating_sub(self.interrupted_at)
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::mutants::assert_caught;

    use super::*;

    #[test]
    fn a_lost_quorum_or_a_hang_restarts_the_time() {
        assert_caught("missed-reports-ignored", || {
            let mut reception = Reception::new(Duration::ZERO);
            let polls = [(1, true), (2, true), (3, false), (4, true), (6, true), (7, true)];
            let times = polls.map(|(secs, has_quorum)| reception.poll(Duration::from_secs(secs), has_quorum));
            times == [1, 2, 0, 1, 0, 1].map(Duration::from_secs)
        });
    }
}
