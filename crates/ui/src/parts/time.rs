//! Times and durations. The server writes UTC. The script of the page shows the zone that the user chose, and
//! counts the times that still grow or shrink.

use capstan_types::spin_cycle::UtcTime;
use maud::{Markup, html};

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// How the markup of a counted time begins. [`changes`](crate::changes) ignores its text, which the script of
/// the page counts. So a page without news stays equal.
pub(crate) const COUNTED: &str = "<time class=\"count\"";

/// A duration in its two largest units: `946 ms`, `11.9 s`, `2m 10s`, `1h 05m`, `3d 4h`.
pub fn duration(ms: u64) -> String {
    match ms {
        0..SECOND => format!("{ms} ms"),
        SECOND..MINUTE => format!("{}.{} s", ms / SECOND, ms % SECOND / 100),
        MINUTE..HOUR => format!("{}m {:02}s", ms / MINUTE, ms % MINUTE / SECOND),
        HOUR..DAY => format!("{}h {:02}m", ms / HOUR, ms % HOUR / MINUTE),
        _ => format!("{}d {}h", ms / DAY, ms % DAY / HOUR),
    }
}

/// Milliseconds from `from` to `to`; 0 if `to` is earlier.
pub(crate) fn ms_between(from: UtcTime, to: UtcTime) -> u64 {
    u64::try_from((to.unix_nanos() - from.unix_nanos()) / 1_000_000).unwrap_or(0)
}

/// A moment. It leads to the events around it. The script adds the date if it is not today.
pub fn at(moment: UtcTime) -> Markup {
    html! { a.time href={ "/ui/events?at=" (moment) "#at" } { time datetime=(moment) { (clock(moment)) } } }
}

/// The time of day in UTC, such as `02:14:07`. An element with this text and the moment as `data-at` shows
/// it in the reader's zone.
pub fn clock(moment: UtcTime) -> String {
    // `2026-12-18T02:14:07.25Z`
    moment.to_string().chars().skip(11).take(8).collect()
}

/// A duration that is counted, in whole seconds. `duration` in `times.js` continues it.
pub fn counted(ms: u64) -> String {
    if ms < MINUTE { format!("{} s", ms / SECOND) } else { duration(ms) }
}

/// The time since a moment. The page counts it.
pub fn since(moment: UtcTime, now: UtcTime) -> Markup {
    html! { time.count data-since=(moment) datetime=(moment) { (counted(ms_between(moment, now))) } }
}

/// The time until a moment. The page counts it.
pub fn until(moment: UtcTime, now: UtcTime) -> Markup {
    html! { time.count data-until=(moment) datetime=(moment) { (counted(ms_between(now, moment))) } }
}

/// The time that something took, or takes until now.
pub fn took(started: UtcTime, finished: Option<UtcTime>, now: UtcTime) -> Markup {
    match finished {
        Some(finished) => html! { (duration(ms_between(started, finished))) },
        None => since(started, now),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_its_two_largest_units() {
        let cases = [
            (0, "0 ms"),
            (999, "999 ms"),
            (1_000, "1.0 s"),
            (11_960, "11.9 s"),
            (130_000, "2m 10s"),
            (3_900_000, "1h 05m"),
            (273_600_000, "3d 4h"),
        ];
        for (ms, text) in cases {
            assert_eq!(duration(ms), text);
        }
        assert_eq!([0, 11_960, 130_000].map(counted), ["0 s", "11 s", "2m 10s"]);
    }

    #[test]
    fn counted_times_begin_as_changes_expects() {
        let moment = UtcTime::from_unix_nanos(0);
        for time in [since(moment, moment), until(moment, moment), took(moment, None, moment)] {
            assert!(time.0.starts_with(COUNTED) && time.0.ends_with(">0 s</time>"), "{}", time.0);
        }
    }
}
