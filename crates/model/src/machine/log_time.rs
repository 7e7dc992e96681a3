//! Log time: one clock for the whole cluster, made by its leader.
//!
//! A leader continues from the last log time on its monotonic clock. Its own wall clock only adjusts the
//! speed, slightly. The median of the clocks that a majority reports can make log time jump, and only
//! forward. So one wrong clock has little effect, and time never stops, not even after a leader whose clock
//! was ahead.
//!
//! The rule is pure: the caller reads the clocks.

use std::time::Duration;

use crate::time::Timestamp;

/// A node whose wall clock is further from the median reports that, is not ready, and hands leadership over.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

/// The wall clock adjusts log time by at most this part of the time that passed: one in a hundred.
const ADJUSTMENT_DIVISOR: u64 = 100;

/// The log clock of one leader in one term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogClock {
    last: Timestamp,
}

impl LogClock {
    /// Continues from the last log time; `last` is that of the newest entry applied.
    pub fn start(last: Timestamp) -> Self {
        Self { last }
    }

    /// The next log time; never before the last one.
    ///
    /// `elapsed` is the time since the last call (for the first one: since the start of this clock), on the
    /// monotonic clock; `wall` the leader's own wall clock; `median` that of a majority, if one has reported
    /// ([`median`]).
    pub fn advance(&mut self, elapsed: Duration, wall: Timestamp, median: Option<Timestamp>) -> Timestamp {
        let next = self.last.after(elapsed);
        // Move towards the wall clock, but only by a small share of the elapsed time.
        let adjustment_max = (next.0 - self.last.0) / ADJUSTMENT_DIVISOR;
        let adjusted = wall.0.clamp(next.0 - adjustment_max, next.0.saturating_add(adjustment_max));
        // Only the median can make log time jump, and only forward.
        self.last = Timestamp(adjusted).max(median.unwrap_or(Timestamp::ZERO));
        self.last
    }
}

/// Returns the median of the voters' wall clocks, or `None` unless a majority of `voters` has reported. Each item of
/// `reports` is the reported time plus the age of the report. Of two middle values this picks the earlier, because
/// log time cannot go back once it has jumped ahead.
pub fn median(reports: impl IntoIterator<Item = Timestamp>, mut voters: usize) -> Option<Timestamp> {
    mutant!("median-without-majority", voters = 0);
    let mut walls: Vec<_> = reports.into_iter().collect();
    walls.sort_unstable();
    if walls.len() <= voters / 2 {
        return None;
    }
    walls.get((walls.len() - 1) / 2).copied()
}

/// The lead of a wall clock over the median, in milliseconds; negative when it is behind.
pub fn clock_skew_ms(wall: Timestamp, median: Timestamp) -> i64 {
    let ahead = (i128::from(wall.0) - i128::from(median.0)) / 1_000_000;
    i64::try_from(ahead).expect("a u64 of nanoseconds fits an i64 of milliseconds")
}

/// Whether a clock that far from the median can be trusted to stamp entries.
pub fn is_sane(clock_skew_ms: i64) -> bool {
    u128::from(clock_skew_ms.unsigned_abs()) <= CLOCK_SKEW_MAX.as_millis()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn secs(n: u64) -> Timestamp {
        Timestamp(n * 1_000_000_000)
    }

    fn millis(n: u64) -> Timestamp {
        Timestamp(n * 1_000_000)
    }

    #[test]
    fn a_stamp_follows_the_monotonic_clock_and_is_drawn_to_the_wall_clock() {
        // The last time was 1,000 s, and 10 s have passed: (wall, median, result), in ms.
        let cases = [
            ("the wall clock agrees", 1_010_000, None, 1_010_000),
            ("it is a little ahead", 1_010_050, None, 1_010_050),
            ("it is a little behind", 1_009_950, None, 1_009_950),
            ("it is far ahead: one in a hundred", 9_999_000, None, 1_010_100),
            ("it is far behind: one in a hundred", 1_000, None, 1_009_900),
            ("it shows nothing", 0, None, 1_009_900),
            ("the median is behind, and moves nothing", 1_010_000, Some(1_000_000), 1_010_000),
            ("the median is ahead: a jump", 1_010_000, Some(1_020_000), 1_020_000),
            ("so it is when the wall clock is behind", 1_000, Some(1_020_000), 1_020_000),
        ];
        for (case, wall, median, expected) in cases {
            let mut clock = LogClock::start(secs(1_000));
            let stamp = clock.advance(Duration::from_secs(10), millis(wall), median.map(millis));
            assert_eq!(stamp, millis(expected), "{case}");
        }
    }

    #[test]
    fn a_wrong_clock_of_one_leader_is_forgotten_by_the_next() {
        // 30 s ahead after a leader with a wrong clock: 1 % of an hour makes up for it, and time does not
        // stop meanwhile.
        let mut clock = LogClock::start(secs(1_030));
        for passed in 1..=3_600 {
            let before = clock;
            let wall = secs(1_000 + passed);
            assert!(
                clock.advance(Duration::from_secs(1), wall, Some(wall)) > before.last,
                "after {passed} s"
            );
        }
        assert_eq!(clock.last, secs(4_600));
    }

    #[test]
    fn the_median_needs_a_majority_and_no_single_clock_moves_it() {
        let cases: [(&[u64], usize, Option<u64>); 8] = [
            (&[], 1, None),
            (&[7], 1, Some(7)),
            (&[7], 2, None),
            (&[7], 3, None),
            (&[7, 9_999], 3, Some(7)),
            (&[9_999, 7, 8], 3, Some(8)),
            (&[0, 7, 8], 3, Some(7)),
            (&[5, 6, 7, 9_999, 8], 5, Some(7)),
        ];
        for (walls, voters, expected) in cases {
            let reports = walls.iter().copied().map(secs);
            assert_eq!(median(reports, voters), expected.map(secs), "{walls:?} of {voters}");
        }
    }

    #[test]
    fn skew_is_signed_and_bounded() {
        let cases = [(5_000, 5_000, 0, true), (7_000, 5_000, 2_000, true), (2_999, 5_000, -2_001, false)];
        for (wall, median, skew, sane) in cases {
            assert_eq!(clock_skew_ms(millis(wall), millis(median)), skew);
            assert_eq!(is_sane(skew), sane, "{skew} ms");
        }
        assert!(!is_sane(clock_skew_ms(Timestamp(u64::MAX), Timestamp::ZERO)));
        assert!(!is_sane(clock_skew_ms(Timestamp::ZERO, Timestamp(u64::MAX))));
    }

    proptest! {
        #[test]
        fn no_reading_turns_log_time_back(
            last: u64,
            elapsed: u64,
            wall: u64,
            median in any::<Option<u64>>(),
        ) {
            let mut clock = LogClock::start(Timestamp(last));
            let next =
                clock.advance(Duration::from_nanos(elapsed), Timestamp(wall), median.map(Timestamp));
            prop_assert!(next >= Timestamp(last));
            // Only the median can bring it more than 1 % ahead of the monotonic clock.
            let fastest = last.saturating_add(elapsed).saturating_add(elapsed / 100);
            prop_assert!(next.0 <= fastest.max(median.unwrap_or(0)));
        }
    }
}
