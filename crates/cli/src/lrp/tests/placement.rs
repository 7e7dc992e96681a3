//! System LRPs and rebalancing.

use serde_json::{Value, json};

use super::{actual, instances, update};
use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Reply, node, ok, run, run_with_input},
};

fn rebalanced(moves: &[Value]) -> Reply {
    Reply {
        call: "POST /cluster/v1/rebalance ",
        status: "202 Accepted",
        body: json!({ "moves": moves }).to_string(),
    }
}

#[tokio::test]
async fn a_rebalance_waits_for_each_round_of_moves() {
    let mut old = actual(1, "RUNNING");
    old["evacuating"] = true.into();
    let replies = vec![
        rebalanced(&[json!({"process_guid": "web", "index": 1, "from": "cell-1", "to": "cell-3"})]),
        instances(&[old]),
        instances(&[actual(1, "RUNNING")]),
        rebalanced(&[]),
    ];
    let ran = run(&node(replies).await, &["lrp", "rebalance"]).await;
    assert_eq!(ran.out, "web/1 moves from cell-1 to cell-3\nmoved 1 instance\n", "{}", ran.err);
}

#[tokio::test]
async fn apply_fails_if_a_system_lrp_matches_no_machine() {
    let unmatched = "no machine matches role=bd; labels: role=db";
    let mut complete = update(1, "complete", 0);
    complete["instances"] = 0.into();
    let desired = json!({
        "instances": 0, "rootfs": "preloaded:host", "memory_mb": 0, "disk_mb": 0, "everywhere": true, "unmatched": unmatched,
    });
    let applied = json!({"process_guid": "web", "version": 1, "created": true});
    let replies = vec![
        Reply { call: "PUT /cluster/v1/lrps/web ", status: "202 Accepted", body: applied.to_string() },
        ok(
            "GET /cluster/v1/lrps/web/versions",
            json!({"process_guid": "web", "update": complete, "versions": []}).to_string(),
        ),
        ok(
            "GET /cluster/v1/lrps/web/explain",
            json!({"process_guid": "web", "desired": desired, "records": []}).to_string(),
        ),
    ];
    let manifest = "name: web\nrun: agent\neverywhere: {role: bd}\n";
    let ran =
        run_with_input(manifest, Terminal::default(), &node(replies).await, &["lrp", "apply", "-"]).await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Refused));
    assert!(ran.err.contains(&format!("web is stored, but runs nowhere: {unmatched}")), "{}", ran.err);
}

#[tokio::test]
async fn logs_are_those_of_the_lowest_index() {
    let missing = json!({"name": "ActualLRPIndexNotFound", "message": "no instance at index 0"}).to_string();
    let line = json!({"at": "2026-11-20T14:16:00Z", "stream": "stdout", "source": "APP", "text": "hello"});
    let replies = vec![
        Reply { call: "GET /v1/actual_lrps/web/index/0/logs", status: "404 Not Found", body: missing },
        instances(&[actual(7, "RUNNING"), actual(9, "RUNNING")]),
        ok("GET /v1/actual_lrps/web/index/7/logs", format!("{line}\n")),
    ];
    let ran = run(&node(replies).await, &["lrp", "logs", "web"]).await;
    assert!(ran.out.ends_with("hello\n"), "{}{}", ran.out, ran.err);
}

#[tokio::test]
async fn what_is_missing_is_not_reported_in_diegos_terms() {
    for (line, name, expected) in [
        (&["lrp", "show", "x"][..], "DesiredLRPNotFound", "there is no LRP x"),
        (&["lrp", "kill", "x", "7"], "ActualLRPIndexNotFound", "LRP x does not exist or has no instance"),
        (&["task", "show", "x"], "TaskNotFound", "there is no task x"),
    ] {
        let body = json!({"name": name, "message": "guid"}).to_string();
        let ran = run(&node(vec![Reply { call: " /v1/", status: "404 Not Found", body }]).await, line).await;
        assert!(ran.exit == Exit::NotFound && ran.err.contains(expected), "{ran:?}");
    }
}
