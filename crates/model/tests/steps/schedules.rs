//! The times of schedules. In 2027, Berlin skips 02:00–03:00 on 28 March, and repeats it on 31 October.

use std::{iter::successors, time::Duration};

use capstan_model::{
    requests::triggers::{Cause, Schedule},
    time::Timestamp,
};

fn at(text: &str) -> Timestamp {
    Timestamp(text.parse::<jiff::Timestamp>().unwrap().as_nanosecond().try_into().unwrap())
}

/// The starts of one day, as `02:30 CET`; only their number if there are many.
fn starts(schedule: &Schedule, (from, hours): (&str, u64)) -> String {
    let from = at(from);
    let until = from.after(Duration::from_secs(hours * 3_600));
    let all = successors(schedule.after(Timestamp(from.0 - 1)), |due| schedule.after(*due));
    let all: Vec<Timestamp> = all.take_while(|due| *due < until).collect();
    // A leader may ask at any moment.
    for moment in (from.0..until.0).step_by(421_234_567_891).map(Timestamp) {
        let expected = all.iter().copied().find(|due| *due > moment);
        assert_eq!(schedule.after(moment).filter(|due| *due < until), expected, "after {moment}");
    }
    let times = all.iter().map(|due| schedule.show(*due).split(' ').skip(3).collect::<Vec<_>>().join(" "));
    if all.len() > 4 { all.len().to_string() } else { times.collect::<Vec<_>>().join(", ") }
}

#[test]
fn daylight_saving_follows_the_table() {
    let spring = ("2027-03-28T00:00+01", 23);
    let autumn = ("2027-10-31T00:00+02", 25);
    for (cron, in_spring, in_autumn) in [
        ("30 2 * * *", "03:00 CEST", "02:30 CEST"),
        ("30 2,14 * * *", "03:00 CEST, 14:30 CEST", "02:30 CEST, 14:30 CET"),
        ("0 2,3 * * *", "03:00 CEST", "02:00 CEST, 03:00 CET"),
        ("0 * * * *", "23", "25"),
        ("*/15 * * * *", "92", "100"),
        ("*/30 2 * * *", "", "02:00 CEST, 02:30 CEST, 02:00 CET, 02:30 CET"),
        ("@daily", "00:00 CET", "00:00 CEST"),
    ] {
        let schedule = Schedule::new(cron, "Europe/Berlin").unwrap();
        assert_eq!([spring, autumn].map(|day| starts(&schedule, day)), [in_spring, in_autumn], "{cron}");
    }
}

#[test]
fn day_and_weekday_must_both_match_if_one_begins_with_a_star() {
    for (cron, first) in [
        ("0 3 1-7 * */7", "Sun 7 Feb"),
        ("0 3 */2 * 2", "Tue 9 Feb"),
        ("0 3 4 * 0", "Thu 4 Feb"),
        ("0 3 9 * 0", "Sun 7 Feb"),
        ("0 3 * * 3", "Wed 3 Feb"),
        ("0 3 L * *", "Sun 28 Feb"),
    ] {
        let schedule = Schedule::new(cron, "UTC").unwrap();
        let due = schedule.after(at("2027-02-01T00:00Z")).unwrap();
        assert_eq!(schedule.show(due), format!("{first} 03:00 UTC"), "{cron}");
    }
}

#[test]
fn a_step_beyond_its_range_gets_a_warning() {
    let warns = |cron| Schedule::new(cron, "UTC").unwrap().interval_warning().is_some();
    assert_eq!(["*/90 * * * *", "0 1,*/36 * * *", "0 0 * * */14"].map(warns), [true; 3]);
    assert_eq!(["*/60 * * * *", "0 */24 * * */7"].map(warns), [false; 2]);
}

#[test]
fn other_zones_change_at_midnight_or_by_half_an_hour() {
    for (cron, zone, day, expected) in [
        ("@daily", "America/Havana", ("2027-03-14T00:00-05", 23), "01:00 CDT"),
        ("@daily", "America/Havana", ("2027-11-07T00:00-04", 25), "00:00 CDT"),
        ("15 2 * * *", "Australia/Lord_Howe", ("2027-10-03T00:00+10:30", 23), "02:30 +11"),
        ("30 2 * * *", "UTC", ("2027-03-28T00:00Z", 24), "02:30 UTC"),
    ] {
        assert_eq!(starts(&Schedule::new(cron, zone).unwrap(), day), expected, "{cron} in {zone}");
    }
}

#[test]
fn days_mean_what_they_mean_in_a_crontab() {
    for (cron, expected) in [
        ("0 0 * * 0", "2027-01-03"),
        ("0 0 * * 7", "2027-01-03"),
        ("0 0 * * mon-fri", "2027-01-04"),
        ("0 0 13 * 5", "2027-01-08"),
        ("0 0 29 feb *", "2028-02-29"),
    ] {
        let next = Schedule::new(cron, "UTC").unwrap().after(at("2027-01-01T12:00Z"));
        assert_eq!(next, Some(at(&format!("{expected}T00:00Z"))), "{cron}");
    }
}

#[test]
fn after_an_outage_only_the_newest_time_is_due() {
    let schedule = Schedule::new("* * * * *", "UTC").unwrap();
    let first = at("2027-01-01T00:00Z");
    for (minute, at_least) in
        [("2027-01-01T00:00", 0), ("2027-01-01T02:00", 120), ("2037-01-01T00:00", 10_080)]
    {
        let due = schedule.due(first, at(&format!("{minute}:59.9Z")));
        let Cause::Due { newest, passed, next, .. } = due else { panic!("{due:?}") };
        assert_eq!((newest, next), (at(&format!("{minute}Z")), Some(newest.after(Duration::from_secs(60)))));
        assert_eq!(passed.min(10_080), at_least);
    }
}
