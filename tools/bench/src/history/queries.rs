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

const fn full_page(name: &'static str, path: fn(&Dataset, u32) -> String) -> Query {
    Query { name, finds: LIMIT..=LIMIT, is_slow: false, path }
}

/// A query that need not fill a page. `finds` is the expected number of requests in its response.
const fn partial_page(
    name: &'static str,
    finds: RangeInclusive<usize>,
    path: fn(&Dataset, u32) -> String,
) -> Query {
    Query { name, finds, is_slow: false, path }
}

const fn slow(name: &'static str, finds: RangeInclusive<usize>, path: fn(&Dataset, u32) -> String) -> Query {
    Query { name, finds, is_slow: true, path }
}

/// In the order of the report.
pub(super) const QUERIES: &[Query] = &[
    full_page("newest", |_, _| list_path("")),
    full_page("state", |_, round| list_path(["state=FAIL", "state=STOPPED"][round as usize % 2])),
    partial_page("type", 1..=LIMIT, |dataset, round| {
        list_path(&format!("type={}", Dataset::kind(random_request(dataset, round))))
    }),
    partial_page("user", 1..=LIMIT, |dataset, round| {
        list_path(&format!("user=USER-{}", random_request(dataset, round) % 200))
    }),
    full_page("arg, 50 have it", |dataset, round| {
        list_path(&format!("arg=host={}", dataset.host(random_request(dataset, round))))
    }),
    partial_page("arg, one has it", 1..=1, |dataset, round| {
        list_path(&format!("arg=ticket=T-{}", random_request(dataset, round)))
    }),
    partial_page("arg, none has it", 0..=0, |_, round| list_path(&format!("arg=ticket=none-{round}"))),
    full_page("until", |dataset, round| list_path(&until_filter(dataset, round))),
    full_page("since", |dataset, round| list_path(&since_filter(dataset, 100 + u64::from(round)))),
    full_page("since and until", |dataset, round| list_path(&since_and_until_filter(dataset, round))),
    full_page("type and state", |_, round| list_path(&format!("type=kind-{}&state=FAIL", 1 + round % 2))),
    partial_page("type, state and user", 0..=LIMIT, |dataset, round| {
        list_path(&format!(
            "type={}&state=FAIL&user={}",
            Dataset::kind(random_request(dataset, round)),
            Dataset::user(random_request(dataset, round))
        ))
    }),
    partial_page("user, since and until", 0..=LIMIT, |dataset, round| {
        list_path(&format!(
            "user={}&{}",
            Dataset::user(random_request(dataset, round)),
            since_and_until_filter(dataset, round)
        ))
    }),
    partial_page("arg and state", 0..=LIMIT, |dataset, round| {
        list_path(&format!("arg=host={}&state=FAIL", dataset.host(random_request(dataset, round))))
    }),
    partial_page("two args and type", 0..=LIMIT, |dataset, round| {
        let number = random_request(dataset, round);
        list_path(&format!("arg=host={}&arg=side=left&type={}", dataset.host(number), Dataset::kind(number)))
    }),
    partial_page("a rare user, since", 0..=1, |dataset, round| {
        list_path(&format!("user=seldom&{}", since_filter(dataset, 100 + u64::from(round))))
    }),
    partial_page("a rare user and a state", 0..=LIMIT, |_, _| list_path("user=seldom&state=COMPLETE")),
    full_page("a page behind a cursor", |dataset, round| {
        let cursor =
            ArchiveCursor::of(dataset.at(random_request(dataset, round).max(1_000)), RequestId([0; 12]));
        list_path(&format!("after={cursor}"))
    }),
    partial_page("a cursor, type and state", 0..=LIMIT, |dataset, round| {
        let cursor = ArchiveCursor::of(dataset.at(random_request(dataset, round)), RequestId([0; 12]));
        list_path(&format!("after={cursor}&type=kind-1&state=FAIL"))
    }),
    slow("offset of nine tenths", LIMIT..=LIMIT, |dataset, _| {
        format!("/api/v1/requests?limit={LIMIT}&offset={}", dataset.count() / 10 * 9)
    }),
    // All requests of the first type have `side=left`. So the two longest lists have no request in common.
    slow("two halves that never meet", 0..=0, |_, _| list_path("type=kind-0&arg=side=right")),
];

fn list_path(filters: &str) -> String {
    format!("/api/v1/requests?limit={LIMIT}&{filters}")
}

/// The number of a request that differs in each round.
fn random_request(dataset: &Dataset, round: u32) -> u64 {
    mixed(u64::from(round) + 1) % dataset.count()
}

fn time(at: Timestamp) -> String {
    UtcTime::from_unix_nanos(at.0).to_string()
}

fn until_filter(dataset: &Dataset, round: u32) -> String {
    format!("until={}", time(dataset.at(random_request(dataset, round).max(1_000))))
}

/// Matches requests that had not ended when the last `count` were created.
fn since_filter(dataset: &Dataset, count: u64) -> String {
    format!("since={}", time(dataset.at(dataset.count() - count)))
}

/// Matches requests that were live while 500 others were created.
fn since_and_until_filter(dataset: &Dataset, round: u32) -> String {
    let from = random_request(dataset, round).min(dataset.count() - 1_000);
    format!("since={}&until={}", time(dataset.at(from)), time(dataset.at(from + 500)))
}
