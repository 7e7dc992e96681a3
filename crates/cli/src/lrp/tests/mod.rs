//! `capstan lrp`.

mod changes;
mod manifests;
mod placement;
mod reading;
mod streams;
mod updates;

use serde_json::{Value, json};

use crate::testing::{Reply, ok};

const DESIRED: &str = "GET /v1/desired_lrps/web ";
const ACTUAL: &str = "GET /v1/actual_lrps/web ";

fn desired(instances: u32) -> Value {
    json!({
        "process_guid": "web", "domain": "d", "rootfs": "preloaded:host", "instances": instances, "setup": null,
        "action": {"run": {"path": "a", "user": "u"}}, "monitor": {"run": {"path": "m", "user": "u"}},
        "start_timeout": 60, "disk_mb": 0, "memory_mb": 128, "cpu_weight": 0, "privileged": false, "ports": [8080],
        "routes": {"cf-router": [{"port": 8080, "hostnames": ["h"]}]}, "log_guid": "", "log_source": "",
        "metrics_guid": "", "modification_tag": {"epoch": "e1", "index": 3},
    })
}

fn actual(index: u32, state: &str) -> Value {
    let running = state == "RUNNING";
    let placed = running || state == "CLAIMED";
    json!({
        "process_guid": "web", "instance_guid": if placed { "i" } else { "" },
        "cell_id": if placed { "cell-1" } else { "" }, "domain": "d", "index": index,
        "address": if running { "10.0.0.1" } else { "" },
        "ports": if running { json!([{"container_port": 8080, "host_port": 61001}]) } else { Value::Null },
        "state": state, "crash_count": if state == "CRASHED" { 3 } else { 0 },
        "crash_reason": if state == "CRASHED" { "Exited with status 1" } else { "" },
        "since": 1_795_184_040_000_000_000_i64, "evacuating": false, "modification_tag": {"epoch": "e", "index": 0},
    })
}

fn unplaced(index: u32, error: &str) -> Value {
    let mut instance = actual(index, "UNCLAIMED");
    instance["placement_error"] = error.into();
    instance
}

/// One instance as `explain` shows it. Even indexes have version 7, and the others version 8.
fn record(index: u32, state: &str, cell: Option<&str>) -> Value {
    json!({
        "index": index, "version": 7 + index % 2, "state": state, "cell_id": cell, "zone": cell.map(|_| "z1"),
        "since": 1_795_184_040_000_000_000_i64, "crash_count": 0, "crash_reason": "", "placement_error": "",
        "restart_at": null, "evacuating": false, "stopping": false,
    })
}

/// The explanation of an LRP whose update to version 8 waits for a promotion.
fn explained(records: &[Value]) -> Value {
    json!({
        "process_guid": "web", "desired": null, "records": records, "one_more": null,
        "update": update(8, "waiting", 1),
    })
}

/// An update of two instances, of which `updated` have the version.
fn update(version: u32, stage: &str, updated: u32) -> Value {
    let promoted_at = if stage == "waiting" { json!("2026-11-20T14:47:00Z") } else { Value::Null };
    json!({
        "version": version, "good": 7, "stage": stage, "instances": 2, "updated": updated, "replacing": 0,
        "waits_for": "", "promoted_at": promoted_at, "failed": null,
    })
}

fn instances(of: &[Value]) -> Reply {
    ok(ACTUAL, Value::from(of.to_vec()).to_string())
}

fn wanted(count: u32) -> Reply {
    ok(DESIRED, desired(count).to_string())
}

fn done(call: &'static str, status: &'static str) -> Reply {
    Reply { call, status, body: String::new() }
}
