//! Reads a moment from a time, a day or an age.

use std::time::Duration;

use crate::spin_cycle::UtcTime;

/// The forms of a moment, for `--help` and for messages.
pub const FORMS: &str = "2026-11-20, '2026-11-20 14:00' (UTC unless an offset follows), today, yesterday, \
                                or an age such as 2h";

const DAY_NANOS: u64 = 24 * 60 * 60 * 1_000_000_000;

/// A point in time as a user enters it: absolute, or relative to now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// A moment that stays the same.
    At(UtcTime),
    /// This long before the present.
    Ago(Duration),
    /// The start of a day in UTC; 0 is today.
    DaysAgo(u64),
}

impl When {
    /// Resolves this moment to an absolute time, relative to `now`. `DaysAgo` gives the start of that day in UTC.
    pub fn from(self, now: UtcTime) -> UtcTime {
        let nanos = u64::try_from(now.unix_nanos()).unwrap_or(0);
        let nanos = match self {
            Self::At(moment) => return moment,
            Self::Ago(age) => nanos.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)),
            Self::DaysAgo(days) => (nanos / DAY_NANOS).saturating_sub(days) * DAY_NANOS,
        };
        UtcTime::from_unix_nanos(nanos)
    }
}

/// Reads a moment in any of the [`FORMS`], or as [`crate::words::when`] writes it.
///
/// # Errors
/// A message with the forms.
pub fn parse(text: &str) -> Result<When, String> {
    // Printed moments end with their age: `2026-11-20 14:16:50 UTC (3 min ago)`.
    let given = text.split(" (").next().unwrap_or(text).trim();
    match given.to_ascii_lowercase().as_str() {
        "now" => return Ok(When::Ago(Duration::ZERO)),
        "today" => return Ok(When::DaysAgo(0)),
        "yesterday" => return Ok(When::DaysAgo(1)),
        _ => {}
    }
    let age = || humantime::parse_duration(given.strip_suffix(" ago").unwrap_or(given)).ok();
    let parsed = time(given).map(When::At).or_else(|| age().map(When::Ago));
    parsed.ok_or_else(|| format!("not a time; give {FORMS}"))
}

/// Parses a day, or a day with a time, in UTC unless an offset follows. It completes the text to RFC 3339.
fn time(text: &str) -> Option<UtcTime> {
    let (day, rest) = text.split_once(['T', 't', ' ']).unwrap_or((text, "00:00"));
    let clock_end = rest.find(|c: char| !c.is_ascii_digit() && !matches!(c, ':' | '.')).unwrap_or(rest.len());
    let (clock, zone) = rest.split_at(clock_end);
    let missing_seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
    let zone = match zone.trim_start() {
        "" | "UTC" | "GMT" | "Z" | "z" => "Z".to_owned(),
        // +0100, as `date` and logs write it.
        offset if offset.len() == 5 && offset.is_ascii() => format!("{}:{}", &offset[..3], &offset[3..]),
        offset => offset.to_owned(),
    };
    UtcTime::parse(&format!("{day}T{clock}{missing_seconds}{zone}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_read_in_all_forms() {
        let now = UtcTime::parse("2026-11-20T14:00:00Z").unwrap();
        let cases = [
            ("90m", "2026-11-20T12:30:00Z"),
            ("1d", "2026-11-19T14:00:00Z"),
            ("3 min ago", "2026-11-20T13:57:00Z"),
            ("now", "2026-11-20T14:00:00Z"),
            ("today", "2026-11-20T00:00:00Z"),
            ("yesterday", "2026-11-19T00:00:00Z"),
            ("Yesterday ", "2026-11-19T00:00:00Z"),
            ("2026-01-02", "2026-01-02T00:00:00Z"),
            ("2026-01-02 14:05", "2026-01-02T14:05:00Z"),
            ("2026-01-02T14:05", "2026-01-02T14:05:00Z"),
            ("2026-01-02 14:05:06.5", "2026-01-02T14:05:06.5Z"),
            ("2026-01-02 14:05 +01:00", "2026-01-02T13:05:00Z"),
            ("2026-01-02T14:05:06+0100", "2026-01-02T13:05:06Z"),
            ("2026-01-02T03:04:05.5Z", "2026-01-02T03:04:05.5Z"),
        ];
        for (text, expected) in cases {
            assert_eq!(parse(text).map(|when| when.from(now).to_string()).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn printed_moments_are_read_again() {
        let moment = UtcTime::parse("2026-11-20T14:16:50Z").unwrap();
        let printed = crate::words::when(moment, UtcTime::parse("2026-11-20T14:20:51Z").unwrap());
        let second = printed.split(" (").next().unwrap();
        for text in [&printed, second] {
            assert_eq!(parse(text), Ok(When::At(moment)), "{text}");
        }
    }

    #[test]
    fn unclear_moments_are_refused_with_the_known_forms() {
        for text in
            ["", "20.11.2026", "11/20/2026", "2026-11-20 14", "2026-11-20 14:00 CET", "2026-02-30", "5"]
        {
            let error = parse(text).unwrap_err();
            assert!(error.ends_with(FORMS), "{text}: {error}");
        }
    }
}
