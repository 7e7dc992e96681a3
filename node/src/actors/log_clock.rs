//! Estimates the present log time, for actors that wait for a moment in it. While the log has no new entries,
//! it has no new stamps either.

use std::time::Duration;

use capstan_model::time::Timestamp;
use capstan_raft_store::handle::View;

/// Estimates the present log time, the cluster clock with which the leader stamps Raft entries. It counts from the
/// newest stamp, and is never ahead of the next one.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogClock {
    /// The newest stamp, and its arrival on the monotonic clock.
    stamp: (Timestamp, Duration),
}

impl LogClock {
    /// `now` is on the monotonic clock.
    pub(super) fn new(now: Duration) -> Self {
        Self { stamp: (Timestamp::ZERO, now) }
    }

    /// A lower bound of the present log time. `view` is the newest one.
    pub(super) fn at(&mut self, view: &View, now: Duration) -> Timestamp {
        self.after(view.state().log_time(), view.age(), now)
    }

    /// Estimates the log time at the monotonic time `now`, from the `newest` stamp in the log. `age` is the time since
    /// that stamp arrived, which may be long because most entries wake no actor. The elapsed time is reduced by 2%,
    /// because the leader's clock may be 1% slower than this one and the estimate must not be ahead of it.
    fn after(&mut self, newest: Timestamp, age: Duration, now: Duration) -> Timestamp {
        let (known_stamp, _) = self.stamp;
        if known_stamp != newest {
            self.stamp = (newest, now.saturating_sub(age));
        }
        let (_, arrived_at) = self.stamp;
        let elapsed = now.saturating_sub(arrived_at);
        newest.after(elapsed - elapsed / 50)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_time_advances_without_new_stamps_and_is_never_ahead() {
        let secs = Duration::from_secs;
        let mut clock = LogClock::new(secs(5));
        let stamp = Timestamp::ZERO.after(secs(1_000));
        assert_eq!(clock.after(stamp, secs(0), secs(10)), stamp);
        assert_eq!(clock.after(stamp, secs(100), secs(110)), stamp.after(secs(98)));
        let next = stamp.after(secs(99));
        assert_eq!(clock.after(next, secs(0), secs(110)), next, "a new stamp counts from its arrival");
    }

    #[test]
    fn a_stamp_counts_from_its_arrival_even_if_the_actor_slept() {
        let secs = Duration::from_secs;
        let mut clock = LogClock::new(secs(5));
        let stamp = Timestamp::ZERO.after(secs(1_000));
        assert_eq!(clock.after(stamp, secs(50), secs(60)), stamp.after(secs(49)));
        assert_eq!(clock.after(stamp, secs(100), secs(110)), stamp.after(secs(98)));
    }
}
