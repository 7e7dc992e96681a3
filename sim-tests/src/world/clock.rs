//! The clocks and random numbers of simulated machines.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use capstan_model::time::Timestamp;
use capstan_raft_store::ports::{Clock, Entropy};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::Instant;

/// The start of every world: 20 November 2026, in nanoseconds since the Unix epoch.
pub(crate) const EPOCH_NS: u64 = 1_795_132_800_000_000_000;

/// The rate of a right clock, in thousandths.
pub(crate) const RIGHT: u32 = 1_000;

/// The clocks of one machine. The wall clock may be wrong. The monotonic clock may run too fast or too slow,
/// or hang.
pub(crate) struct MachineClock {
    start: Instant,
    inner: Mutex<Inner>,
}

struct Inner {
    /// The error of the wall clock, in milliseconds.
    off_ms: i64,
    /// The wall clock is behind by this much more.
    behind: Duration,
    /// The rate of the monotonic clock, in thousandths.
    rate: u32,
    /// The time at which the rate was set.
    since: Instant,
    /// The monotonic clock at that time.
    read: Duration,
}

impl MachineClock {
    /// Creates a wall clock and a monotonic clock without any error, for a world that begins at `start`.
    pub(super) fn new(start: Instant) -> Self {
        Self {
            start,
            inner: Mutex::new(Inner {
                off_ms: 0,
                behind: Duration::ZERO,
                rate: RIGHT,
                since: start,
                read: Duration::ZERO,
            }),
        }
    }

    /// Makes the wall clock wrong by this much.
    pub(super) fn set_wall(&self, off_ms: i64) {
        self.lock().off_ms = off_ms;
    }

    /// Puts the wall clock back by this much, beside any error. So a node notes an earlier time.
    pub(super) fn set_behind(&self, behind: Duration) {
        self.lock().behind = behind;
    }

    /// Sets the rate of the monotonic clock, in thousandths. At 0 it does not advance.
    pub(super) fn set_rate(&self, rate: u32) {
        let inner = &mut *self.lock();
        // The clock continues from its present reading, so that the new rate does not apply to the past.
        inner.read = inner.monotonic();
        inner.since = Instant::now();
        inner.rate = rate;
    }

    pub(super) fn has_right_rate(&self) -> bool {
        self.lock().rate == RIGHT
    }

    /// The time at which the monotonic clock will show `reading`, at its current rate; `None` if it stands
    /// still.
    pub(crate) fn when(&self, reading: Duration) -> Option<Instant> {
        let inner = self.lock();
        if inner.rate == 0 {
            return None;
        }
        let remaining = reading.saturating_sub(inner.read);
        let remaining_ns = u64::try_from(remaining.as_nanos()).expect("a run is shorter than 500 years");
        let needed_ns = remaining_ns.saturating_mul(u64::from(RIGHT)) / u64::from(inner.rate);
        // Rounded up, because a timer must not end early.
        let rounded_ns = if needed_ns > 0 { needed_ns + 1 } else { 0 };
        Some(inner.since + Duration::from_nanos(rounded_ns))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("nothing panics while holding it")
    }
}

impl Inner {
    fn monotonic(&self) -> Duration {
        self.read + self.since.elapsed() * self.rate / RIGHT
    }
}

impl Clock for MachineClock {
    /// Returns the true time, shifted by the injected errors. The rate of the monotonic clock does not affect it,
    /// because time synchronisation keeps a wall clock right.
    fn wall(&self) -> Timestamp {
        let inner = self.lock();
        let off_ns = inner.off_ms * 1_000_000;
        let behind = inner.behind;
        drop(inner);

        let elapsed =
            u64::try_from(self.start.elapsed().as_nanos()).expect("a run is shorter than 500 years");
        Timestamp((EPOCH_NS + elapsed).saturating_add_signed(off_ns)).before(behind)
    }

    fn monotonic(&self) -> Duration {
        self.lock().monotonic()
    }
}

/// The random numbers of one incarnation.
pub(crate) struct SimEntropy(Mutex<SmallRng>);

impl SimEntropy {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Mutex::new(SmallRng::seed_from_u64(seed)))
    }
}

impl Entropy for SimEntropy {
    fn u64(&self) -> u64 {
        self.0.lock().expect("nothing panics while holding it").random()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_follows_its_rate_and_never_goes_back() {
        let clock = MachineClock::new(Instant::now());
        let second = Duration::from_secs(1);
        let mut read = Vec::new();
        for rate in [500, 0, 2_000, RIGHT] {
            clock.set_rate(rate);
            tokio::time::sleep(second).await;
            read.push(clock.monotonic());
        }
        assert_eq!(read, [second / 2, second / 2, second * 5 / 2, second * 7 / 2]);
        clock.set_rate(500);
        assert_eq!(clock.when(second * 4), Some(Instant::now() + second + Duration::from_nanos(1)));
        clock.set_rate(0);
        assert_eq!(clock.when(second * 4), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wall_clock_that_is_off_comes_right_again() {
        let clock = MachineClock::new(Instant::now());
        let right = clock.wall();
        clock.set_wall(-1_000);
        assert_eq!(clock.wall().0, right.0 - 1_000_000_000);
        clock.set_behind(Duration::from_secs(5));
        assert_eq!(clock.wall().0, right.0 - 6_000_000_000, "both add up");
        clock.set_behind(Duration::ZERO);
        clock.set_wall(0);
        assert_eq!(clock.wall(), right);
    }
}
