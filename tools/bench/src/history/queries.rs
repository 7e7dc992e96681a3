//! The lists that `bench history` measures: single filters, combinations, and the slowest cases.

use std::ops::RangeInclusive;

use capstan_client::spin_cycle::UtcTime;
use capstan_model::{ids::RequestId, requests::archive::ArchiveCursor, time::Timestamp};

use super::dataset::{Dataset, mixed};

pub(super) struct Query {
    pub(super) name: &'static str,
    /// The number of requests that it must find.
    pub(super) finds: RangeInclusive<usize>,
    /// A slow list runs in fewer rounds.
    pub(super) is_slow: bool,
    /// Makes the path of the call, with different values in each round.
    pub(super) path: fn(&Dataset, u32) -> String,
}

/// The limit that `spinc`, the client of Spin Cycle, sends.
const LIMIT: usize = 10;

const fn query(name: &'static str, path: fn(&Dataset, u32) -> String) -> Query {
    Query { name, finds: LIMIT..=LIMIT, is_slow: false, path }
}

const fn few(name: &'static str, finds: RangeInclusive<usize>, path: fn(&Dataset, u32) -> String) -> Query {
    Query { name, finds, is_slow: false, path }
}

const fn slow(name: &'static str, finds: RangeInclusive<usize>, path: fn(&Dataset, u32) -> String) -> Query {
    Query { name, finds, is_slow: true, path }
}

/// In the order of the report.
pub(super) const QUERIES: &[Query] = &[
    query("newest", |_, _| list("")),
    query("state", |_, round| list(["state=FAIL", "state=STOPPED"][round as usize % 2])),
    few("type", 1..=LIMIT, |dataset, round| list(&format!("type={}", Dataset::kind(any(dataset, round))))),
    few("user", 1..=LIMIT, |dataset, round| list(&format!("user=USER-{}", any(dataset, round) % 200))),
    query("arg, 50 have it", |dataset, round| {
        list(&format!("arg=host={}", dataset.host(any(dataset, round))))
    }),
    few("arg, one has it", 1..=1, |dataset, round| list(&format!("arg=ticket=T-{}", any(dataset, round)))),
    few("arg, none has it", 0..=0, |_, round| list(&format!("arg=ticket=none-{round}"))),
    query("until", |dataset, round| list(&until(dataset, round))),
    query("since", |dataset, round| list(&since_last(dataset, 100 + u64::from(round)))),
    query("since and until", |dataset, round| list(&window(dataset, round))),
    query("type and state", |_, round| list(&format!("type=kind-{}&state=FAIL", 1 + round % 2))),
    few("type, state and user", 0..=LIMIT, |dataset, round| {
        list(&format!(
            "type={}&state=FAIL&user={}",
            Dataset::kind(any(dataset, round)),
            Dataset::user(any(dataset, round))
        ))
    }),
    few("user, since and until", 0..=LIMIT, |dataset, round| {
        list(&format!("user={}&{}", Dataset::user(any(dataset, round)), window(dataset, round)))
    }),
    few("arg and state", 0..=LIMIT, |dataset, round| {
        list(&format!("arg=host={}&state=FAIL", dataset.host(any(dataset, round))))
    }),
    few("two args and type", 0..=LIMIT, |dataset, round| {
        let number = any(dataset, round);
        list(&format!("arg=host={}&arg=side=left&type={}", dataset.host(number), Dataset::kind(number)))
    }),
    few("a rare user, since", 0..=1, |dataset, round| {
        list(&format!("user=seldom&{}", since_last(dataset, 100 + u64::from(round))))
    }),
    few("a rare user and a state", 0..=LIMIT, |_, _| list("user=seldom&state=COMPLETE")),
    query("a page behind a cursor", |dataset, round| {
        let place = ArchiveCursor::of(dataset.at(any(dataset, round).max(1_000)), RequestId([0; 12]));
        list(&format!("after={place}"))
    }),
    few("a cursor, type and state", 0..=LIMIT, |dataset, round| {
        let place = ArchiveCursor::of(dataset.at(any(dataset, round)), RequestId([0; 12]));
        list(&format!("after={place}&type=kind-1&state=FAIL"))
    }),
    slow("offset of nine tenths", LIMIT..=LIMIT, |dataset, _| {
        format!("/api/v1/requests?limit={LIMIT}&offset={}", dataset.count() / 10 * 9)
    }),
    // All requests of the first type have `side=left`. So the two longest lists have no request in common.
    slow("two halves that never meet", 0..=0, |_, _| list("type=kind-0&arg=side=right")),
];

fn list(filters: &str) -> String {
    format!("/api/v1/requests?limit={LIMIT}&{filters}")
}

/// The number of a request that differs in each round.
fn any(dataset: &Dataset, round: u32) -> u64 {
    mixed(u64::from(round) + 1) % dataset.count()
}

fn time(at: Timestamp) -> String {
    UtcTime::from_unix_nanos(at.0).to_string()
}

fn until(dataset: &Dataset, round: u32) -> String {
    format!("until={}", time(dataset.at(any(dataset, round).max(1_000))))
}

/// Matches requests that had not ended when the last `count` were created.
fn since_last(dataset: &Dataset, count: u64) -> String {
    format!("since={}", time(dataset.at(dataset.count() - count)))
}

/// Matches requests that were live while 500 others were created.
fn window(dataset: &Dataset, round: u32) -> String {
    let from = any(dataset, round).min(dataset.count() - 1_000);
    format!("since={}&until={}", time(dataset.at(from)), time(dataset.at(from + 500)))
}
