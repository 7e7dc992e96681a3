//! `capstan cluster`.

use std::{fs, process::Command};

use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::{
    failure::Exit,
    testing::{Reply, node, ok, run},
};

const STATUS: &str = "GET /cluster/v1/status";

fn status(id: u64, state: &str, nodes: &Value) -> String {
    let ready = state == "leader";
    json!({
        "cluster_id": "5f1d", "node_id": id, "leader_id": 1, "term": 4, "state": state,
        "last_log": 1207, "committed": 1207, "applied": if ready { 1207 } else { 1190 }, "snapshot": 0,
        "voters": [1, 2, 3], "learners": [], "nodes": nodes,
        "checksum": null, "ready": ready, "not_ready": if ready { json!([]) } else { json!(["17 entries behind"]) },
        "specs": "0a1b2c3d4e5f", "alarms": if ready { json!(["node 3 is silent\u{7}"]) } else { json!([]) },
    })
    .to_string()
}

/// An address at which no node listens.
async fn unused_address() -> String {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string()
}

#[tokio::test]
async fn status_calls_every_known_node_and_shows_the_silent_one() {
    let dead = unused_address().await;
    // The leader knows all three addresses, so the second and third are found through it.
    let second = node(vec![ok(STATUS, status(2, "follower", &json!([])))]).await;
    let seen = |id: u64, http: &str, ms: Value| json!({"id": id, "address": "", "http": http, "incarnation": 3, "last_seen_ms": ms, "clock_skew_ms": -2, "requests": 4});
    let nodes = json!([seen(1, "", json!(0)), seen(2, &second, json!(310)), seen(3, &dead, json!(9_004))]);
    let first = node(vec![ok(STATUS, status(1, "leader", &nodes))]).await;

    let ran = run(&first, &["cluster", "status"]).await;
    let shown = ran.out.replace(&first, "127.0.0.1:aaaaa").replace(&second, "127.0.0.1:bbbbb");
    // Ports have four or five digits, and the columns are as wide as the longest.
    let lines: Vec<String> =
        shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let expected = [
        "cluster 5f1d",
        "leader node 1, term 4",
        "voters 1, 2, 3; 2 of 3 responded, a majority",
        "",
        "NODE HTTP STATE TERM LOG COMMITTED APPLIED SNAPSHOT SEEN SKEW REQUESTS SPECS READY",
        "1 127.0.0.1:aaaaa leader 4 1207 1207 1207 0 0 ms -2 ms 4 0a1b2c3d yes",
        "2 127.0.0.1:bbbbb follower 4 1207 1207 1190 0 310 ms -2 ms 4 0a1b2c3d no",
        &format!("3 {dead} no response"),
        "! node 1: node 3 is silent\\u{7}",
        "! node 2: not ready: 17 entries behind",
        "! node 3: no response: Connection refused (os error 111)",
    ];
    assert_eq!(lines, expected);
    assert_eq!((ran.err.as_str(), ran.exit), ("", Exit::Done));
}

#[tokio::test]
async fn a_silent_cluster_has_its_own_exit_code() {
    let ran = run(&unused_address().await, &["cluster", "status"]).await;
    assert_eq!(ran.exit, Exit::Unavailable);
    assert!(ran.out.contains("Connection refused"), "{}", ran.out);
    assert_eq!(
        ran.err,
        "error: no node responded\nnext: check that the nodes run, and that --addr names them\n"
    );
}

#[tokio::test]
async fn nodes_that_refuse_have_responded() {
    let body = "this node serves plain HTTP only to its own machine; use https://10.0.0.11:8641\n".to_owned();
    let node = node(vec![Reply { call: "GET ", status: "400 Bad Request", body }]).await;
    for command in ["status", "doctor"] {
        let ran = run(&node, &["cluster", command]).await;
        assert!(!ran.out.contains("no response"), "{}", ran.out);
        assert!(ran.err.starts_with("error: no node sent its status: this node serves plain"), "{}", ran.err);
        assert!(ran.err.contains(&format!("\nnext: capstan login https://{node}, or ")), "{}", ran.err);
    }
}

/// The status of a leader with this version.
fn with_version(version: u32, next: &Value) -> Reply {
    let mut status: Value = serde_json::from_str(&status(1, "leader", &json!([]))).unwrap();
    status["version"] = json!(version);
    status["next_version"] = next.clone();
    ok(STATUS, status.to_string())
}

#[tokio::test]
async fn status_shows_what_the_next_version_waits_for() {
    let next = |at: Value, missing: Value, held_by: Value| json!({ "to": 2, "at": at, "missing": missing, "held_by": held_by });
    let at = json!("2026-11-21T12:05:00Z");
    let cases = [
        (next(at, json!([]), json!([])), "1; version 2 becomes final 2026-11-21 12:05:00 UTC (in 21 h)"),
        (
            next(json!(null), json!([2, 3]), json!([])),
            "1; version 2 waits for nodes that do not run the new binary yet: 2, 3",
        ),
        (
            next(json!(null), json!([]), json!([1])),
            "1; version 2 is on hold at node 1: capstan cluster finalize",
        ),
        (json!(null), "1"),
    ];
    for (next, expected) in cases {
        let ran = run(&node(vec![with_version(1, &next)]).await, &["cluster", "status"]).await;
        let line = ran.out.lines().find_map(|line| line.strip_prefix("version  "));
        assert_eq!(line, Some(expected), "{}", ran.out);
    }
}

#[tokio::test]
async fn status_shows_why_a_learner_does_not_vote() {
    let mut shown: Value = serde_json::from_str(&status(1, "leader", &json!([]))).unwrap();
    shown["learners"] = json!([4, 5]);
    let reason = "it has not caught up\u{7}";
    shown["members"] =
        json!([{ "id": 4, "address": "a:1", "role": "any", "votes": false, "no_vote_reason": reason }]);
    let ran = run(&node(vec![ok(STATUS, shown.to_string())]).await, &["cluster", "status"]).await;
    assert!(ran.out.contains("\nlearners 4 (it has not caught up\\u{7}), 5\n"), "{}", ran.out);
}

#[tokio::test]
async fn finalize_waits_for_the_next_version_and_hold_does_not() {
    let answer = |call, held: bool| {
        let body = json!({ "version": 1, "to": 2, "held": held }).to_string();
        Reply { call, status: "202 Accepted", body }
    };
    let finalized = || answer(r#"{"finalize":true,"hold":false}"#, false);
    let before = with_version(1, &json!(null));
    let after = with_version(2, &json!(null));
    let without = answer(r#"{"finalize":true,"hold":false,"without":[3,4]}"#, false);
    let line = ["cluster", "finalize", "--without", "3,4"];
    let ran = run(&node(vec![without, after.clone()]).await, &line).await;
    assert_eq!((&*ran.out, ran.exit), ("the cluster has version 2\n", Exit::Done), "{}", ran.err);
    let ran = run(&node(vec![finalized(), before.clone(), after]).await, &["cluster", "finalize"]).await;
    assert_eq!((&*ran.out, ran.exit), ("the cluster has version 2\n", Exit::Done), "{}", ran.err);
    let line = ["cluster", "finalize", "--timeout", "300ms"];
    let ran = run(&node(vec![finalized(), before]).await, &line).await;
    assert!(ran.exit == Exit::Unknown && ran.err.contains("still has version 1 after 300ms"), "{}", ran.err);
    let held = answer(r#"{"finalize":false,"hold":true}"#, true);
    let ran = run(&node(vec![held]).await, &["cluster", "finalize", "--hold"]).await;
    assert_eq!((&*ran.out, ran.exit), ("the cluster keeps version 1\n", Exit::Done), "{}", ran.err);
}

#[tokio::test]
async fn the_certificates_are_printed_as_a_file_has_them() {
    let pem = "# sha256:4bf5\n-----BEGIN CERTIFICATE-----\nAQ==\n-----END CERTIFICATE-----\n";
    let replies = vec![ok("GET /cluster/v1/ca.pem ", pem), ok("POST /cluster/v1/ca/rotate ", pem)];
    let node = node(replies).await;
    let ran = run(&node, &["cluster", "ca"]).await;
    assert_eq!((&*ran.out, &*ran.err, ran.exit), (pem, "", Exit::Done));
    let ran = run(&node, &["cluster", "ca", "rotate"]).await;
    assert_eq!((&*ran.out, ran.exit), (pem, Exit::Done));
    assert!(ran.err.starts_with("next: give clients the new certificate"), "{}", ran.err);
}

#[tokio::test]
async fn release_names_the_nodes_that_take_work() {
    let cases = [
        (json!([1, 2]), "the cluster is released: nodes 1, 2 take work\n"),
        (json!([3]), "the cluster is released: node 3 takes work\n"),
        (json!([]), "the cluster is released, but no node takes work yet\n"),
    ];
    for (nodes, expected) in cases {
        let body = json!({ "nodes": nodes }).to_string();
        let released = Reply { call: "POST /cluster/v1/release ", status: "202 Accepted", body };
        let ran = run(&node(vec![released]).await, &["cluster", "release"]).await;
        assert_eq!((&*ran.out, ran.exit), (expected, Exit::Done), "{}", ran.err);
    }
}

#[tokio::test]
async fn the_doctor_exits_with_0_only_if_all_is_well() {
    let follower = |skew_ms: i64| {
        let nodes = json!([{
            "id": 2, "address": "", "http": "", "incarnation": 3, "last_seen_ms": null, "clock_skew_ms": skew_ms,
        }]);
        vec![ok(STATUS, status(2, "follower", &nodes))]
    };
    let well = run(&node(follower(-2)).await, &["cluster", "doctor"]).await;
    assert_eq!((&*well.out, well.exit), ("no problem found at 1 node\n", Exit::Done), "{}", well.err);

    let ran = run(&node(follower(3_200)).await, &["cluster", "doctor"]).await;
    let expected = "\
! the clock of node 2 is 3.2 s fast
  compared with the median of all voters; beyond 2 s, the node is not ready
  next: on node 2: timedatectl set-ntp true
1 problem found at 1 node
";
    assert_eq!((&*ran.out, &*ran.err, ran.exit), (expected, "", Exit::Refused));
}

#[tokio::test]
async fn nodes_that_cannot_be_called_are_asked_through_another_or_named_as_unchecked() {
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(json!({
            "id": id, "address": "", "http": unused_address().await, "incarnation": 1, "last_seen_ms": 0,
            "clock_skew_ms": 0,
        }));
    }
    let of = |id: u64| {
        let state = if id == 1 { "leader" } else { "follower" };
        let mut status: Value = serde_json::from_str(&status(id, state, &json!(nodes))).unwrap();
        status["ready"] = json!(true);
        status["not_ready"] = json!([]);
        status["alarms"] = json!([]);
        if id == 1 {
            status["nodes"][2]["draining"] = json!(true);
        }
        status
    };
    let views = [1, 2, 3].map(|id| json!({ "id": id, "status": of(id), "error": null }));
    let own = ok(STATUS, of(2).to_string());
    let relays = node(vec![own.clone(), ok("GET /cluster/v1/nodes", json!(views).to_string())]).await;
    let ran = run(&relays, &["cluster", "doctor"]).await;
    assert_eq!((&*ran.out, &*ran.err, ran.exit), ("no problem found at 3 nodes\n", "", Exit::Done));
    let ran = run(&relays, &["cluster", "status"]).await;
    assert!(ran.out.contains("3 of 3 responded, a majority") && !ran.out.contains('!'), "{}", ran.out);
    let ran = run(&relays, &["node", "ls"]).await;
    assert!(ran.out.contains("draining"), "only the leader knows it: {}", ran.out);

    let alone = node(vec![own]).await;
    let ran = run(&alone, &["cluster", "doctor"]).await;
    assert!(ran.out.starts_with("! nodes 1 and 3 could not be checked\n"), "{}", ran.out);
    assert_eq!(ran.exit, Exit::Refused);
    let ran = run(&alone, &["cluster", "status"]).await;
    assert!(ran.out.contains("1 of 3 responded, the others could not be checked"), "{}", ran.out);
}

#[tokio::test]
async fn the_status_and_the_list_of_nodes_say_why_a_node_does_not_replicate() {
    let mut shown: Value = serde_json::from_str(&status(1, "leader", &json!([]))).unwrap();
    shown["members"] = json!([{
        "id": 4, "address": "a:1", "role": "any", "votes": false, "no_vote_reason": "it has not started",
        "replication_error": "connection refused",
    }]);
    let leader = node(vec![ok(STATUS, shown.to_string())]).await;
    let ran = run(&leader, &["cluster", "status"]).await;
    assert!(ran.out.contains("! node 4: does not replicate: connection refused\n"), "{}", ran.out);
    let ran = run(&leader, &["node", "ls"]).await;
    assert!(ran.out.ends_with(" connection refused\n"), "{}", ran.out);
}

#[tokio::test]
async fn a_support_bundle_has_a_folder_for_each_node() {
    const BUNDLE: &str = "GET /cluster/v1/bundle ";
    let bundle = |id: u64, nodes: &Value| {
        let status: Value = serde_json::from_str(&status(id, "leader", nodes)).unwrap();
        let bundle = json!({
            "program": "0.2.0", "time": "2026-11-20T14:16:50Z", "status": status, "settings": [],
            "configuration": { "jobs": { "slots": 7 } }, "metrics": "capstan_up 1\n", "log": format!("node {id}\n"),
        });
        ok(BUNDLE, bundle.to_string())
    };
    let second = node(vec![bundle(2, &json!([]))]).await;
    let dead = unused_address().await;
    let known = [(2, &second), (3, &dead)].map(|(id, http)| {
        json!({
            "id": id, "address": "", "http": http, "incarnation": 1, "last_seen_ms": 0, "clock_skew_ms": 0,
        })
    });
    let first = node(vec![bundle(1, &json!(known))]).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("support.tar.gz");
    let ran = run(&first, &["cluster", "bundle", file.to_str().unwrap()]).await;
    assert!(ran.exit == Exit::Done && ran.out.ends_with(" about 2 nodes\n"), "{}{}", ran.out, ran.err);
    assert!(ran.err.starts_with(&format!("no response from {dead}: ")), "{}", ran.err);

    let unpacked = Command::new("tar").arg("-xzf").arg(&file).arg("-C").arg(directory.path()).status();
    assert!(unpacked.unwrap().success());
    let text = |name: &str| fs::read_to_string(directory.path().join("capstan-support").join(name)).unwrap();
    assert_eq!((text("node-1/log.txt"), text("node-2/log.txt")), ("node 1\n".into(), "node 2\n".into()));
    assert_eq!(text("node-2/metrics.txt"), "capstan_up 1\n");
    let about: Value = serde_json::from_str(&text("node-1/about.json")).unwrap();
    assert_eq!((&about["configuration"]["jobs"]["slots"], &about["status"]["term"]), (&json!(7), &json!(4)));
    assert!(text("no-answer.txt").starts_with(&dead));
}
