//! Commands that show LRPs.

use serde_json::{Value, json};

use super::{actual, desired, explained, instances, record, unplaced, wanted};
use crate::{
    failure::Exit,
    testing::{Reply, node, ok, run},
};

#[tokio::test]
async fn lrps_are_listed_with_their_running_instances() {
    let all = [actual(0, "RUNNING"), unplaced(1, "x"), actual(2, "CRASHED")];
    let replies = vec![
        ok("GET /v1/desired_lrps?domain=d ", json!([desired(3)]).to_string()),
        ok("GET /v1/actual_lrps?domain=d ", Value::from(all.to_vec()).to_string()),
    ];
    let ran = run(&node(replies).await, &["lrp", "ls", "--domain", "d"]).await;
    let expected = "\
GUID  DOMAIN  RUNNING  TROUBLE                      MEMORY   ROOTFS
web   d       1 of 3   1 crashed, 1 without a node  128 MiB  preloaded:host
";
    assert_eq!(ran.out, expected);
}

#[tokio::test]
async fn lrps_with_problems_are_listed_with_the_reason() {
    let lrp = |guid: &str, domain: &str, counts: [u32; 4], problem: &str| {
        let [wanted, running, crashed, unplaced] = counts;
        json!({"process_guid": guid, "domain": domain, "wanted": wanted, "running": running,
            "crashed": crashed, "unplaced": unplaced, "problem": problem})
    };
    let list = json!([
        lrp("api", "e", [1, 0, 0, 0], "index 0 is not healthy yet on cell-1"),
        lrp("web", "d", [3, 1, 1, 1], "index 2 has no node: insufficient resources: memory"),
    ]);
    let node = node(vec![ok("GET /cluster/v1/lrps?problem=true ", list.to_string())]).await;
    let ran = run(&node, &["lrp", "ls", "--problems"]).await;
    let expected = "\
GUID  DOMAIN  RUNNING  TROUBLE                      WHY
api   e       0 of 1   -                            index 0 is not healthy yet on cell-1
web   d       1 of 3   1 crashed, 1 without a node  index 2 has no node: insufficient resources: memory
";
    assert_eq!((&*ran.out, ran.exit), (expected, Exit::Done));
    assert_eq!(ran.err, "next: capstan lrp explain api\n");
    let ran = run(&node, &["lrp", "ls", "--problems", "--domain", "d", "-o", "json"]).await;
    assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap(), json!([list[1]]));
    let ran = run(&node, &["lrp", "ls", "--problems", "--domain", "f"]).await;
    assert_eq!((&*ran.out, &*ran.err), ("", "no LRP has a problem\n"));
}

#[tokio::test]
async fn an_lrp_is_shown_with_its_instances() {
    let node = node(vec![wanted(2), instances(&[actual(0, "RUNNING"), unplaced(1, "no room")])]).await;
    let ran = run(&node, &["lrp", "show", "web"]).await;
    let expected = "\
guid        web
domain      d
instances   1 of 2 running, 1 waiting for a node
rootfs      preloaded:host
memory      128 MiB
disk        unlimited
ports       8080
monitored   yes, with 60 s to become healthy
routes      cf-router=[{\"hostnames\":[\"h\"],\"port\":8080}]
annotation  -
update      -
tag         e1/3

INDEX  STATE      NODE    ADDRESS   PORTS       CRASHES  SINCE      WHY
    0  RUNNING    cell-1  10.0.0.1  8080→61001        0  3 min ago
    1  UNCLAIMED  -       -         -                 0  3 min ago  no room
";
    assert_eq!(ran.out, expected);
    let ran = run(&node, &["lrp", "show", "web", "-o", "json"]).await;
    let shown: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(
        (&shown["desired"]["instances"], &shown["actual"][0]["state"]),
        (&json!(2), &json!("RUNNING"))
    );
    let ran = run(&node, &["lrp", "show", "none"]).await;
    assert_eq!(ran.exit, Exit::NotFound);
    assert!(ran.err.ends_with("next: capstan lrp ls lists the LRPs\n"), "{}", ran.err);
}

#[tokio::test]
async fn a_failed_version_points_to_its_output() {
    let mut explanation = explained(&[]);
    explanation["update"]["failed"] =
        json!({"version": 9, "reason": "web/1 crashed three times", "at": "2026-11-20T14:16:00Z"});
    let explanation = ok("GET /cluster/v1/lrps/web/explain ", explanation.to_string());
    let ran = run(&node(vec![wanted(2), instances(&[]), explanation]).await, &["lrp", "show", "web"]).await;
    assert!(ran.out.ends_with("\nnext        capstan lrp logs web --index 1 --version 9\n"), "{}", ran.out);
}

#[tokio::test]
async fn the_versions_of_instances_are_shown_during_an_update() {
    let explanation =
        explained(&[record(0, "RUNNING", Some("cell-1")), record(1, "RUNNING", Some("cell-2"))]);
    let replies = vec![
        wanted(2),
        instances(&[actual(0, "RUNNING"), actual(1, "RUNNING")]),
        ok("GET /cluster/v1/lrps/web/explain ", explanation.to_string()),
    ];
    let node = node(replies).await;
    let ran = run(&node, &["lrp", "show", "web"]).await;
    let expected = "\
update      version 8 on 1 of 2 instances, waiting for a promotion; it continues by itself in 30 min
tag         e1/3

INDEX  VERSION  STATE    NODE    ADDRESS   PORTS       CRASHES  SINCE      WHY
    0  7        RUNNING  cell-1  10.0.0.1  8080→61001        0  3 min ago
    1  8        RUNNING  cell-1  10.0.0.1  8080→61001        0  3 min ago
";
    assert!(ran.out.ends_with(expected), "{}{}", ran.out, ran.err);
    let ran = run(&node, &["lrp", "show", "web", "-o", "json"]).await;
    let shown: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((&shown["actual"][1]["version"], &shown["update"]["version"]), (&json!(8), &json!(8)));
    let ran = run(&node, &["lrp", "explain", "web"]).await;
    let expected = "\
update: version 8 on 1 of 2 instances, waiting for a promotion; it continues by itself in 30 min
index 0 (version 7) runs on cell-1 in zone z1; it became healthy 3 min ago
index 1 (version 8) runs on cell-2 in zone z1; it became healthy 3 min ago
";
    assert!(ran.out.ends_with(expected), "{}{}", ran.out, ran.err);
}

#[tokio::test]
async fn explain_prints_a_sentence_for_each_instance() {
    let with = |mut record: Value, name: &str, value: Value| {
        record[name] = value;
        record
    };
    let usage = json!({"memory_bytes": 41 << 20, "cpu_ms": 12_300});
    let crashed = with(record(2, "CRASHED", None), "crash_count", json!(3));
    let crashed = with(crashed, "crash_reason", json!("Exited with status 1"));
    let verdict = |cell: &str, zone: &str, in_zone: u32, response: &str, score: Option<u64>| {
        json!({"cell_id": cell, "zone": zone, "zone_instances": in_zone, "instances": in_zone, "verdict": response,
            "score": score, "lacks": if response == "full" { json!(["memory"]) } else { json!([]) },
            "own_network": zone == "z1", "unlimited": [{"limit": "memory", "reason": format!("no group in {zone}")}]})
    };
    let body = json!({
        "process_guid": "web",
        "desired": {"instances": 6, "rootfs": "preloaded:host", "memory_mb": 128, "disk_mb": 0},
        "only_http": ["web.shop"],
        "records": [
            with(record(0, "RUNNING", Some("cell-1")), "usage", usage),
            with(record(1, "UNCLAIMED", None), "placement_error", json!("insufficient resources: memory")),
            with(crashed.clone(), "restart_at", json!(1_795_184_245_000_000_000_i64)),
            with(crashed, "index", json!(3)),
            with(record(4, "RUNNING", Some("cell-1")), "evacuating", json!(true)),
            with(record(5, "CLAIMED", Some("cell-1")), "stopping", json!(true)),
        ],
        "one_more": {"cell_id": "cell-2", "placement_error": "", "cells": [
            verdict("cell-1", "z1", 1, "fits", Some(3_670_016)), verdict("cell-2", "z2", 0, "fits", Some(262_144)),
            verdict("cell-3", "z2", 0, "full", None), verdict("cell-4", "z2", 0, "silent", None),
        ]},
    });
    let node = node(vec![ok("GET /cluster/v1/lrps/web/explain", body.to_string())]).await;
    let ran = run(&node, &["lrp", "explain", "web"]).await;
    let expected = "\
web has 6 desired instances, each with 128 MiB of memory, from preloaded:host
DNS cannot answer for web.shop: set routes.names to a name of at most 63 letters, digits, - and _
index 0 runs on cell-1 in zone z1; it became healthy 3 min ago; it uses 41.00 MiB of memory, and \
has used 12.3 s of CPU time
index 1 found no node 3 min ago: insufficient resources: memory; the next try follows when a node joins or has more room, at the latest after 30 s
index 2 has crashed 3 times in a row, last: Exited with status 1; it restarts in 25 s
index 3 has crashed 3 times in a row, last: Exited with status 1; it does not restart; capstan lrp kill web 3 replaces it
index 4 still runs on cell-1 in zone z1, until another node runs it
index 5 on cell-1 in zone z1 gets no traffic; its node is stopping it

One more instance would go to cell-2: zone z2 has the fewest instances. Running instances move only with capstan lrp rebalance.
NODE    ZONE  IN ZONE  ON NODE  VERDICT
cell-1  z1          1        1  would take it, score 3.50
cell-2  z2          0        0  would take it, score 0.25
cell-3  z2          0        0  has too little memory
cell-4  z2          0        0  sends no heartbeats
It would have its own network on cell-1: callers reach it through its ports, and it cannot call others.
Its memory would not be limited on cell-1: no group in z1.
Its memory would not be limited on cell-2, cell-3, cell-4: no group in z2.
";
    assert_eq!(ran.out, expected);
    let ran = run(&node, &["lrp", "explain", "web", "--index", "1", "-o", "json"]).await;
    let shown: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(shown["records"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn credentials_are_sent_and_missing_ones_reported() {
    let refused = json!({"name": "Unauthorized", "message": "Unauthorized"}).to_string();
    let replies = vec![
        ok("authorization: Basic dTpw", "[]"),
        Reply { call: "GET /v1/desired_lrps HTTP/1.1\r\naccept", status: "401 Unauthorized", body: refused },
    ];
    let node = node(replies).await;
    let guarded = ["lrp", "ls", "--receptor-username", "u", "--receptor-password", "p"];
    assert_eq!(run(&node, &guarded).await.exit, Exit::Done);
    let ran = run(&node, &["lrp", "ls"]).await;
    assert!(ran.err.contains("next: give a token with --token"), "{}", ran.err);
    let ran = run(&node, &guarded[..4]).await;
    assert_eq!(ran.exit, Exit::Usage);
}
