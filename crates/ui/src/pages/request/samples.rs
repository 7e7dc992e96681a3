//! Requests for tests.

use std::collections::BTreeMap;

use capstan_types::{
    cluster::{JobTry, OutlineItem, RequestDetail, RequestOutline},
    spin_cycle::UtcTime,
};
use serde_json::{Value, json};

/// When the sample requests began.
const START: &str = "2026-11-21T02:14:07Z";

/// The time this many milliseconds after the start of the sample requests.
pub(super) fn at(ms: u64) -> UtcTime {
    let start = UtcTime::parse(START).unwrap().unix_nanos();
    UtcTime::from_unix_nanos(u64::try_from(start).unwrap() + ms * 1_000_000)
}

/// A job that is named after its id.
pub(super) fn job(id: &str, state: &str) -> OutlineItem {
    let tries = u32::from(state != "PENDING");
    let value = json!({
        "id": id, "kind": "job", "name": id, "called": "shell-command", "state": state, "try": tries,
    });
    serde_json::from_value(value).unwrap()
}

/// A group that is named after its id. Its state and its counts follow from its steps.
pub(super) fn group(id: &str, kind: &str, items: Vec<OutlineItem>) -> OutlineItem {
    let counts = counts(&items);
    let has = |state: &str| counts.contains_key(state);
    let is_complete = counts.keys().all(|state| state == "COMPLETE");
    let cases = [
        ("FAIL", has("FAIL")),
        ("STOPPED", has("STOPPED")),
        ("COMPLETE", is_complete),
        ("RUNNING", has("RUNNING") || has("COMPLETE")),
        ("PENDING", true),
    ];
    let (state, _) = cases.into_iter().find(|(_, applies)| *applies).unwrap();
    let value = json!({ "id": id, "kind": kind, "name": id, "called": "upgrade-host", "state": state });
    let group: OutlineItem = serde_json::from_value(value).unwrap();
    OutlineItem { counts, items, ..group }
}

/// The number of jobs by state.
pub(super) fn counts(items: &[OutlineItem]) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for item in items {
        if item.counts.is_empty() {
            *counts.entry(item.state.clone()).or_insert(0) += 1;
        }
        for (state, count) in &item.counts {
            *counts.entry(state.clone()).or_insert(0) += count;
        }
    }
    counts
}

pub(super) fn outline(items: Vec<OutlineItem>) -> RequestOutline {
    let value = json!({ "counts": counts(&items), "items": [] });
    let outline: RequestOutline = serde_json::from_value(value).unwrap();
    RequestOutline { items, ..outline }
}

/// A try on node 2. The times count from the start of the sample requests; a try without an end runs.
pub(super) fn tried(job: &str, try_no: u32, state: &str, from_ms: u64, to_ms: Option<u64>) -> JobTry {
    let has_failed = state == "FAIL";
    let value = json!({
        "job": job, "try": try_no, "state": state, "exit": u8::from(has_failed),
        "error": if has_failed { "exit status 1" } else { "" },
        "node": 2, "started_at": at(from_ms), "finished_at": to_ms.map(at),
    });
    serde_json::from_value(value).unwrap()
}

/// Returns a sample request of the user `ann`. The fields of `changes` replace its defaults.
pub(super) fn detail(state: &str, changes: &Value) -> RequestDetail {
    let mut value = json!({
        "id": "dc05ckj8di16o61bq710", "type": "upgrade-fleet", "user": "ann", "state": state,
        "created_at": at(0), "started_at": at(0), "finished_at": null, "node": 2,
        "specs": "1a49908e63c1f1d7a0b1c2d3e4f5061728394a5b6c7d8e9f0011223344556677",
        "total_jobs": 21, "finished_jobs": 9, "timeout": "2h", "deadline": at(7_200_000),
        "timed_out_at": null, "paused": null, "retry_of": null, "retried_by": [], "awaiting": [],
        "decisions": [], "jobs": [],
    });
    value.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    serde_json::from_value(value).unwrap()
}
