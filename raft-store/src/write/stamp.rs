//! Stamps entries with log time. `capstan_model::machine::log_time` has the rule, and this module its clock.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    machine::log_time::{self, LogClock},
    time::Timestamp,
};

use crate::{ports::Clock, write::publish::Publisher};

/// The longest wait of a new leader for the clocks of a majority. Nodes report to it at once, but it may
/// refuse the heartbeats of a voter whose votes it needs.
const MEDIAN_WAIT_MAX: Duration = Duration::from_secs(30);

/// The leader's log clock, started anew in each term from the last log time applied.
pub(crate) struct Stamper {
    clock: Arc<dyn Clock>,
    term: Option<Term>,
    /// The newest term in which a stamp was asked for, and the first time of that, on the monotonic clock.
    asked: Option<(u64, Duration)>,
}

struct Term {
    number: u64,
    clock: LogClock,
    read_at: Duration,
}

impl Stamper {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, term: None, asked: None }
    }

    /// The stamp of the next entry. The caller leads `term` and has applied its own first entry, so
    /// `publisher` has every earlier stamp. `None` while the clock of this term cannot start.
    pub(crate) fn stamp(
        &mut self,
        term: u64,
        publisher: &Publisher,
        median: Option<Timestamp>,
    ) -> Option<Timestamp> {
        let now = self.clock.monotonic();
        let is_new_term = self.term.as_ref().is_none_or(|current| current.number != term);
        if is_new_term {
            let last_stamp = publisher.view().state().log_time();
            if median.is_none() && !self.may_continue_from(last_stamp, term) {
                return None;
            }
            self.term = Some(Term { number: term, clock: LogClock::start(last_stamp), read_at: now });
        }
        let current = self.term.as_mut().expect("set above");
        let elapsed = now.saturating_sub(current.read_at);
        current.read_at = now;
        capstan_model::mutant!("stamped-by-wall-clock", return Some(self.clock.wall()));
        Some(current.clock.advance(elapsed, self.clock.wall(), median))
    }

    /// Whether a term may start from the last stamp before a majority has reported its clocks.
    ///
    /// That stamp is old if the cluster was idle or off, and log time jumps when the reports arrive. Every
    /// deadline that was set before the jump would lose that time, or expire at once.
    fn may_continue_from(&mut self, last: Timestamp, term: u64) -> bool {
        let now = self.clock.monotonic();
        let first_asked_at = match self.asked {
            Some((asked_term, asked_at)) if asked_term == term => asked_at,
            _ => now,
        };
        self.asked = Some((term, first_asked_at));
        let is_recent = log_time::is_sane(log_time::clock_skew_ms(self.clock.wall(), last));
        let has_waited_enough = now.saturating_sub(first_asked_at) >= MEDIAN_WAIT_MAX;
        let has_earlier_stamp = last != Timestamp::ZERO;
        has_earlier_stamp && (is_recent || has_waited_enough)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, advance};

    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000 * 1_000_000_000);

    struct TestClock(Instant);

    impl Clock for TestClock {
        fn wall(&self) -> Timestamp {
            NOW.after(self.0.elapsed())
        }

        fn monotonic(&self) -> Duration {
            self.0.elapsed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_leader_does_not_continue_from_an_old_stamp() {
        let mut stamper = Stamper::new(Arc::new(TestClock(Instant::now())));
        let old = NOW.before(Duration::from_secs(43 * 3_600));
        assert!(stamper.may_continue_from(NOW.before(Duration::from_secs(1)), 1), "a busy cluster");
        assert!(!stamper.may_continue_from(old, 2), "the cluster was off");
        advance(MEDIAN_WAIT_MAX).await;
        assert!(stamper.may_continue_from(old, 2), "no majority reports");
        assert!(!stamper.may_continue_from(Timestamp::ZERO, 2), "there is no time to start from");
        assert!(!stamper.may_continue_from(old, 3), "each term waits anew");
    }
}
