//! The times of a cron expression in a time zone.
//!
//! `croner` matches wall-clock times without a zone, and `jiff` finds the moments at which they occur. Where
//! daylight saving skips or repeats an hour, the rules are those of Vixie cron:
//!
//! | schedule | skipped hour | repeated hour |
//! |---|---|---|
//! | fixed times, as in `30 2 * * *` | once, at the first moment after the gap | once, the first time |
//! | with `*` or `/` in the minute or the hour | not at all | both times |
//!
//! Unlike the rest of this crate, `jiff` reads a file: the machine's zone data. So apply never calls this.

use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};
use jiff::{
    SignedDuration, ZonedDateTime,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase},
};

use super::Cause;
use crate::time::Timestamp;

/// The most due times that one [`Cause::Due`] counts: a week of minutes.
const PASSED_MAX: u32 = 10_080;
const CRON_BYTES_MAX: usize = 512;
/// Each with the number of its values.
const FIELDS: [(&str, u32); 5] = [("minute", 60), ("hour", 24), ("day", 31), ("month", 12), ("weekday", 7)];
const FORM: &str = "a schedule has five fields: minute, hour, day, month and weekday, as in \"30 2 * * *\"";

/// Why a schedule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error("there is no time zone '{0:.64}'; write a name such as Europe/Berlin or UTC")]
    UnknownZone(String),
    #[error("write the zone beside it: {{cron: \"30 2 * * *\", zone: Europe/Berlin}}")]
    InlineZone,
    #[error("{FORM}; remove the seconds, the year or the command")]
    SixFields,
    #[error("{FORM}; or write @hourly, @daily, @weekly, @monthly or @yearly")]
    NotFiveFields,
    #[error("{0}; {FORM}")]
    InvalidField(String),
    #[error("this date never occurs; check the day and the month")]
    NeverDue,
}

/// A cron expression with its time zone.
#[derive(Debug, Clone)]
pub struct Schedule {
    cron: Cron,
    zone: TimeZone,
    /// Whether the minute or the hour has a `*` or a `/`.
    has_steps: bool,
    /// Whether the hour is `*`.
    is_hourly: bool,
    /// A field whose step exceeds its range, as in `*/90`.
    overstepped: Option<&'static str>,
}

impl Schedule {
    /// Parses a cron expression of five fields, or an alias such as `@daily`, for the time zone with this name.
    ///
    /// # Errors
    /// The message says what to write instead.
    pub fn new(cron: &str, zone: &str) -> Result<Self, ScheduleError> {
        let known_zone = TimeZone::get(zone)
            .or_else(|_| TimeZoneDatabase::bundled().get(zone))
            .ok()
            .filter(|zone| !zone.is_unknown());
        let zone = known_zone.ok_or_else(|| ScheduleError::UnknownZone(zone.into()))?;

        let fields: Vec<&str> = match cron.trim() {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            other => other,
        }
        .split_whitespace()
        .collect();
        match fields[..] {
            [first, ..] if first.contains("TZ=") => {
                return Err(ScheduleError::InlineZone);
            }
            [_, _, _, _, _] if cron.len() <= CRON_BYTES_MAX => {}
            [_, _, _, _, _, _] => return Err(ScheduleError::SixFields),
            _ => return Err(ScheduleError::NotFiveFields),
        }

        let parser = CronParser::builder()
            .seconds(Seconds::Disallowed)
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            // As in Vixie cron, either of the two is enough only if neither begins with `*`.
            .dom_and_dow(fields[2].starts_with('*') || fields[4].starts_with('*'))
            .build();
        let cron = parser.parse(&fields.join(" ")).map_err(|error| {
            ScheduleError::InvalidField(
                error
                    .to_string()
                    .trim_start_matches("Component error: ")
                    .trim_end_matches('.')
                    .to_lowercase(),
            )
        })?;

        let overstepped = FIELDS.into_iter().zip(&fields).find_map(|((name, value_count), field)| {
            let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse().ok());
            steps.any(|step: u32| step > value_count).then_some(name)
        });
        let schedule = Self {
            cron,
            zone,
            has_steps: fields[..2].concat().contains(['*', '/']),
            is_hourly: fields[1].starts_with('*'),
            overstepped,
        };
        let is_ever_due = schedule.after(Timestamp::ZERO).is_some();
        if is_ever_due { Ok(schedule) } else { Err(ScheduleError::NeverDue) }
    }

    /// The first due time after a moment.
    pub fn after(&self, moment: Timestamp) -> Option<Timestamp> {
        let moment = instant(moment);
        let mut wall = self.zone.to_datetime(moment);
        // In a repeated hour, earlier wall-clock times are still to come.
        if let AmbiguousOffset::Fold { before, after } = self.zone.to_ambiguous_timestamp(wall).offset() {
            wall = wall.checked_sub(before.duration_since(after)).ok()?;
        }

        // The second occurrence of one wall-clock time may come before or after the first occurrence of the next, so
        // the earlier of the two wins.
        let mut earliest_repeat: Option<jiff::Timestamp> = None;
        // No gap hides more than a day of minutes.
        for _ in 0..2 * 24 * 60 {
            wall = self.cron.find_next_occurrence(&wall, false).ok()?;
            let [first, second] = self.moments(wall).map(|start| start.filter(|start| *start > moment));
            earliest_repeat = earliest_repeat.or(second);
            if let Some(first) = first {
                let next = earliest_repeat.map_or(first, |repeat| repeat.min(first));
                return u64::try_from(next.as_nanosecond()).ok().map(Timestamp);
            }
        }
        None
    }

    /// The moments at which the schedule starts for a wall-clock time that it matches. The second is the one in a
    /// repeated hour.
    fn moments(&self, wall: DateTime) -> [Option<jiff::Timestamp>; 2] {
        match self.zone.to_ambiguous_timestamp(wall).offset() {
            AmbiguousOffset::Unambiguous { offset } => [offset.to_timestamp(wall).ok(), None],
            AmbiguousOffset::Fold { before, after } => {
                let repeat = if self.has_steps { after.to_timestamp(wall).ok() } else { None };
                [before.to_timestamp(wall).ok(), repeat]
            }
            AmbiguousOffset::Gap { .. } if self.has_steps => [None, None],
            AmbiguousOffset::Gap { after, .. } => {
                // The time is skipped, so the schedule starts at the change of the clock.
                let change = after
                    .to_timestamp(wall)
                    .ok()
                    .and_then(|before_gap| self.zone.following(before_gap).next());
                [change.map(|change| change.timestamp()), None]
            }
        }
    }

    /// Counts the due times from `first` to `now`, and finds the newest of them and the one after it. After a long
    /// outage it stops counting, and skips to the last day.
    pub fn due(&self, first: Timestamp, now: Timestamp) -> Cause {
        let mut newest = first;
        let mut passed = 0;
        loop {
            if passed == PASSED_MAX {
                let first_of_last_day = self.after(now.before(SignedDuration::from_hours(24).unsigned_abs()));
                newest = first_of_last_day.filter(|due| *due <= now).map_or(newest, |due| due.max(newest));
            }
            match self.after(newest) {
                Some(next) if next <= now => {
                    newest = next;
                    passed += 1;
                }
                next => return Cause::Due { first, newest, passed, next },
            }
        }
    }

    /// Returns a warning if the schedule does not run at the even intervals that a cron step such as `*/15` suggests.
    pub fn interval_warning(&self) -> Option<String> {
        if let Some(field) = self.overstepped {
            return Some(format!(
                "the step exceeds the range of the {field}, so only its first value matches; list the times, in several schedules if needed"
            ));
        }
        if !self.has_steps || self.is_hourly {
            return None;
        }
        // Look at the changes of daylight saving in 2027. Any recent year will do: the linter has no clock.
        let mut changes = self.zone.following(jiff::Timestamp::from_second(1_798_761_600).ok()?).take(2);
        let runs_in_changed_hour = changes.any(|change| {
            let before = self.zone.to_offset(change.timestamp() - SignedDuration::from_secs(1));
            let hour = before.min(change.offset()).to_datetime(change.timestamp()).hour();
            self.cron.pattern.hour_match(hour.unsigned_abs().into()).unwrap_or(false)
        });
        runs_in_changed_hour.then(|| "daylight saving skips an hour of this schedule once a year, and repeats it once; use fixed times or UTC".to_owned())
    }

    /// A moment in the schedule's zone, as in `Sat 19 Dec 02:30 CET`.
    pub fn show(&self, moment: Timestamp) -> String {
        ZonedDateTime::new(instant(moment), self.zone.clone()).strftime("%a %-d %b %H:%M %Z").to_string()
    }
}

fn instant(moment: Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_nanosecond(moment.0.into())
        .expect("64 bits of nanoseconds end before the year 9999")
}

/// A moment in UTC, to the second.
pub fn rfc3339(moment: Timestamp) -> String {
    format!("{:.0}", instant(moment))
}
