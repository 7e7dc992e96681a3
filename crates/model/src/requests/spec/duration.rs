//! Durations in specs, in Go's syntax.

use std::{sync::Arc, time::Duration};

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A duration in a spec, such as a timeout or a retry delay, in Go's syntax and kept as written: decimal numbers with a
/// unit (`ns us µs ms s m h`), concatenated, with an optional sign; a bare `0` is valid. A negative one means no wait.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
#[display("{text}")]
pub struct Wait {
    text: Arc<str>,
    duration: Duration,
}

/// A string that is not a duration in Go's syntax.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a duration such as 500ms, 3s or 1h30m{hint}", hint = unit_hint(.0))]
pub struct InvalidWait(String);

/// Returns a hint to append to an error message if `text` uses days or weeks, which Go's duration syntax lacks.
/// Returns an empty string otherwise.
pub fn unit_hint(text: &str) -> &'static str {
    let mut units = text.split(|c: char| c.is_ascii_digit()).skip(1);
    let is_long = units.any(|unit| unit.trim_start().starts_with(['d', 'w', 'D', 'W']));
    if is_long { "; the largest unit is h, so write a day as 24h" } else { "" }
}

/// Each unit in nanoseconds. `ms` comes before `m`, since the first match counts.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("µs", 1_000), // U+00B5, the micro sign
    ("μs", 1_000), // U+03BC, the Greek letter
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

impl Wait {
    /// No wait, written like Spin Cycle's default.
    pub fn zero() -> Self {
        Self { text: "0s".into(), duration: Duration::ZERO }
    }

    /// As written.
    pub fn text(&self) -> &Arc<str> {
        &self.text
    }

    pub fn duration(&self) -> Duration {
        self.duration
    }
}

impl TryFrom<Arc<str>> for Wait {
    type Error = InvalidWait;

    fn try_from(text: Arc<str>) -> Result<Self, InvalidWait> {
        match parse(&text) {
            Some(duration) => Ok(Self { text, duration }),
            None => Err(InvalidWait(text.chars().take(100).collect())),
        }
    }
}

impl From<Wait> for Arc<str> {
    fn from(wait: Wait) -> Self {
        wait.text
    }
}

/// Parses a duration in Go's syntax, such as `1h30m`. A negative one becomes zero.
fn parse(text: &str) -> Option<Duration> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if unsigned == "0" {
        return Some(Duration::ZERO);
    }
    let mut nanos = 0_u64;
    let mut rest = unsigned;
    loop {
        let (part_nanos, after_part) = parse_part(rest)?;
        // Go's durations are signed 64-bit nanoseconds.
        nanos = nanos.checked_add(part_nanos).filter(|sum| i64::try_from(*sum).is_ok())?;
        if after_part.is_empty() {
            break;
        }
        rest = after_part;
    }
    Some(if text.starts_with('-') { Duration::ZERO } else { Duration::from_nanos(nanos) })
}

/// Takes one number with its unit from the front. Returns it in nanoseconds, and the rest of the string.
fn parse_part(text: &str) -> Option<(u64, &str)> {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = text.split_at(digits(text));
    let (fraction, rest) = match rest.strip_prefix('.') {
        Some(rest) => rest.split_at(digits(rest)),
        None => ("", rest),
    };
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }

    let (unit, nanos_per_unit) = UNITS.into_iter().find(|(unit, _)| rest.starts_with(unit))?;
    let whole_nanos =
        if whole.is_empty() { 0 } else { whole.parse::<u64>().ok()?.checked_mul(nanos_per_unit)? };
    // Digits below one nanosecond add nothing.
    let mut fraction_nanos = 0_u64;
    let mut place_value = nanos_per_unit;
    for digit in fraction.bytes() {
        place_value /= 10;
        fraction_nanos += u64::from(digit - b'0') * place_value;
    }
    Some((whole_nanos.checked_add(fraction_nanos)?, &rest[unit.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_in_go() {
        let cases = [
            ("0", Some(0)),
            ("0s", Some(0)),
            ("3s", Some(3_000_000_000)),
            ("+3s", Some(3_000_000_000)),
            ("-3s", Some(0)),
            ("1h30m", Some(5_400_000_000_000)),
            ("1.5s", Some(1_500_000_000)),
            (".5ms", Some(500_000)),
            ("1.s", Some(1_000_000_000)),
            ("7µs", Some(7_000)),
            ("7μs", Some(7_000)),
            ("7us3ns", Some(7_003)),
            ("2562047h", Some(9_223_369_200_000_000_000)),
            ("2562048h", None),
            ("5", None),
            ("", None),
            ("s", None),
            (".s", None),
            ("1d", None),
            ("1 s", None),
            ("3s ", None),
            ("--3s", None),
            ("99999999999999999999s", None),
        ];
        for (text, nanos) in cases {
            let read = Wait::try_from(Arc::from(text)).ok().map(|wait| wait.duration());
            assert_eq!(read, nanos.map(Duration::from_nanos), "{text:?}");
        }
    }

    #[test]
    fn days_and_weeks_are_refused_for_their_unit() {
        for (text, is_named) in
            [("1d", true), ("1d12h", true), ("2 weeks", true), ("5", false), ("5 seconds", false)]
        {
            let message = Wait::try_from(Arc::from(text)).unwrap_err().to_string();
            assert_eq!(message.ends_with("write a day as 24h"), is_named, "{message}");
        }
    }
}
