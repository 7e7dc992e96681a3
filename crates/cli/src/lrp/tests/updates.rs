//! Updates to new versions.

use serde_json::{Value, json};

use super::{explained, record, update};
use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Ran, Reply, node, ok, run, run_with_input},
};

const MANIFEST: &str =
    "process_guid: web\ndomain: d\ninstances: 2\naction:\n  run: {path: a, user: u}\nstop:\n  after: 5\n";
const APPLY: &str = "PUT /cluster/v1/lrps/web HTTP";
const PLAN: &str = "PUT /cluster/v1/lrps/web?plan=true ";
const LOOK: &str = "GET /cluster/v1/lrps/web/";

fn applied(call: &'static str, version: u32) -> Reply {
    let body = json!({"process_guid": "web", "version": version, "created": true}).to_string();
    Reply { call, status: "202 Accepted", body }
}

fn refused(call: &'static str, status: &'static str, code: &str, message: &str) -> Reply {
    Reply { call, status, body: json!({"code": code, "message": message}).to_string() }
}

/// A poll of the update, by `explain` or by `versions`.
fn seen(update: Value) -> Reply {
    ok(LOOK, json!({"process_guid": "web", "update": update, "versions": [], "records": []}).to_string())
}

fn failed(mut update: Value, version: u32, reason: &str) -> Value {
    update["failed"] = json!({"version": version, "reason": reason, "at": "2026-11-20T14:16:00Z"});
    update
}

fn output(call: &'static str) -> Reply {
    let line =
        json!({"at": "2026-11-20T14:16:00Z", "stream": "stderr", "source": "APP", "text": "no config\u{7}"});
    ok(call, format!("{line}\n"))
}

async fn with_manifest(replies: Vec<Reply>, line: &[&str]) -> Ran {
    run_with_input(MANIFEST, Terminal::default(), &node(replies).await, &[&["lrp"], line].concat()).await
}

#[tokio::test]
async fn apply_waits_until_all_instances_have_the_version() {
    let replies = vec![
        applied(APPLY, 8),
        seen(update(8, "rolling", 0)),
        seen(update(8, "rolling", 1)),
        seen(update(8, "complete", 2)),
    ];
    let ran = with_manifest(replies, &["apply", "-"]).await;
    assert_eq!(
        (&*ran.out, ran.exit),
        ("web: version 8 runs on all 2 instances\n", Exit::Done),
        "{}",
        ran.err
    );
    let progress: Vec<&str> =
        ran.err.lines().map(|line| line.rsplit_once(", ").map_or(line, |cut| cut.0)).collect();
    assert_eq!(progress, ["version 8 on 0 of 2 instances", "version 8 on 1 of 2 instances"]);
}

#[tokio::test]
async fn an_update_with_canaries_ends_the_wait_with_the_next_command() {
    let explanation =
        explained(&[record(0, "RUNNING", Some("cell-1")), record(1, "RUNNING", Some("cell-2"))]);
    let replies = vec![
        applied(APPLY, 8),
        seen(update(8, "waiting", 1)),
        ok("GET /cluster/v1/lrps/web/explain ", explanation.to_string()),
    ];
    let ran = with_manifest(replies, &["apply", "-"]).await;
    assert_eq!(ran.out, "canary web/1 runs version 8 on cell-2, healthy for 3 min 0 s\n", "{}", ran.err);
    let next = "next: capstan lrp promote web, or capstan lrp revert web; it continues by itself in 30 min\n";
    assert_eq!((&*ran.err, ran.exit), (next, Exit::Done));
}

#[tokio::test]
async fn a_failed_version_ends_the_wait_once_the_lrp_is_back() {
    let reason = "web/1 crashed three times (exit status 1)";
    let replies = vec![
        applied("POST /cluster/v1/lrps/web/promote ", 8),
        seen(failed(update(7, "reverting", 1), 8, reason)),
        seen(failed(update(7, "complete", 2), 8, reason)),
        output("/index/1/logs?tail=10&version=8 "),
    ];
    let ran = run(&node(replies).await, &["lrp", "promote", "web"]).await;
    assert_eq!(ran.exit, Exit::Refused);
    let expected = format!(
        "error: web is back at version 7: {reason}\n  | no config\\u{{7}}\n\
         next: capstan lrp logs web --index 1 --version 8\n"
    );
    assert!(ran.err.ends_with(&expected), "{}", ran.err);

    let replies = vec![applied(APPLY, 8), seen(update(9, "rolling", 0))];
    let ran = with_manifest(replies, &["apply", "-"]).await;
    let expected = "error: web: version 9 has replaced version 8\nnext: capstan lrp history web\n";
    assert_eq!((&*ran.err, ran.exit), (expected, Exit::Refused));
}

#[tokio::test]
async fn the_first_version_fails_with_its_third_crash() {
    let mut first = update(1, "rolling", 0);
    first["good"] = Value::Null;
    let mut crashed = record(0, "CRASHED", None);
    crashed["version"] = json!(1);
    crashed["crash_count"] = json!(3);
    crashed["crash_reason"] = json!("Exited with status 1");
    let crashed = ok(LOOK, json!({"process_guid": "web", "update": first, "records": [crashed]}).to_string());
    let output = output("/index/0/logs?tail=10 ");
    let ran = with_manifest(vec![applied(APPLY, 1), crashed, output], &["apply", "-"]).await;
    let expected = "\
error: web/0 has crashed 3 times in a row: Exited with status 1
  | no config\\u{7}
next: capstan lrp logs web --index 0
";
    assert_eq!((&*ran.err, ran.exit), (expected, Exit::Refused));
}

#[tokio::test]
async fn the_wait_for_stable_health_is_explained() {
    let replies = vec![applied(APPLY, 8), seen(update(8, "rolling", 2)), seen(update(8, "complete", 2))];
    let ran = with_manifest(replies, &["apply", "-"]).await;
    assert!(ran.err.ends_with("stay healthy for update.healthy_for\n"), "{}", ran.err);
}

#[tokio::test]
async fn after_the_time_limit_the_update_continues() {
    let replies = vec![applied("POST /cluster/v1/lrps/web/restart ", 9), seen(update(9, "rolling", 1))];
    let line = ["lrp", "restart", "web", "--wait-max", "300ms"];
    let ran = run(&node(replies).await, &line).await;
    assert_eq!(ran.exit, Exit::Unknown);
    let expected =
        "error: web: timed out after 300ms with version 9 on 1 of 2 instances; the cluster continues\n";
    assert!(ran.err.contains(expected), "{}", ran.err);
}

#[tokio::test]
async fn a_revert_names_its_versions_and_need_not_wait() {
    let replies = vec![
        applied("if-match: \"8\"\r\n", 6),
        seen(update(6, "rolling", 0)),
        refused("POST /cluster/v1/lrps/api/revert ", "412 X", "version_changed", "it leads to version 9"),
    ];
    let node = node(replies).await;
    let line = ["lrp", "revert", "web", "--to", "6", "--if-version", "8", "--no-wait"];
    let ran = run(&node, &line).await;
    assert_eq!((&*ran.out, ran.exit), ("the current version of web is 6\n", Exit::Done), "{}", ran.err);
    let ran = run(&node, &["lrp", "revert", "api"]).await;
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.ends_with("next: capstan lrp history api\n"), "{}", ran.err);
}

#[tokio::test]
async fn a_refused_manifest_is_explained_with_the_places_in_the_file() {
    let message = "stop.after must be a duration such as 5s, not \"5\"";
    let replies = vec![refused(APPLY, "400 Bad Request", "invalid_lrp", message)];
    let ran = with_manifest(replies, &["apply", "-"]).await;
    assert_eq!(ran.exit, Exit::Refused);
    assert!(ran.err.starts_with(&format!("error: {message} (HTTP 400 ")), "{}", ran.err);
    let rest = "\n  standard input, line 7, column 3: stop.after\nnext: correct the manifest\n";
    assert!(ran.err.ends_with(rest), "{}", ran.err);

    let nameless = run_with_input("domain: d\n", Terminal::default(), "", &["lrp", "apply", "-"]).await;
    let expected = "error: standard input, line 1: the LRP has no name\n";
    assert!(nameless.err.starts_with(expected) && nameless.exit == Exit::Usage, "{}", nameless.err);
}

/// A plan from version 7 to 8. `after` has the rules of the update.
fn planned(unplaced: Option<u32>) -> Reply {
    let manifest = |rootfs: &str| {
        json!({
            "process_guid": "web", "domain": "d", "rootfs": rootfs, "instances": 2,
            "action": {"run": {"path": "a", "user": "u"}}, "update": {"order": "start-first", "at_once": 1},
        })
    };
    let body = json!({
        "process_guid": "web", "replaces": 7, "version": 8, "before": manifest("preloaded:a"),
        "after": manifest("preloaded:b"), "replaced": [1, 0], "more_memory_mb": 256, "cells": ["cell-2"],
        "placement_error": unplaced.map_or("", |_| "insufficient resources: memory"), "unplaced": unplaced,
        "waits_for_promotion": false, "lasts_secs": 20,
    });
    ok(PLAN, body.to_string())
}

#[tokio::test]
async fn a_plan_shows_the_members_that_differ_and_the_room() {
    let ran = with_manifest(vec![planned(None)], &["plan", "-"]).await;
    let expected = "\
web: version 8 would replace version 7
  rootfs     preloaded:a → preloaded:b
  instances  indexes 1, 0 (one at a time); each new copy starts beside the old one
  room       every copy finds a node; 256 MiB more are needed during the update, on cell-2
  duration   at least 20.0 s
";
    assert_eq!((&*ran.out, ran.exit), (expected, Exit::Done), "{}", ran.err);

    let ran = with_manifest(vec![planned(Some(0))], &["plan", "-"]).await;
    assert_eq!(ran.exit, Exit::Refused);
    let expected = "\
error: web/0 finds no node beside its old copy: insufficient resources: memory
next: set order: stop-first under update, which needs no extra room, or add a node
";
    assert_eq!(ran.err, expected);
}

#[tokio::test]
async fn versions_are_listed_and_compared() {
    let version = |number: u32, path: &str, complete: bool| {
        let action = json!({"run": {"path": path, "user": "u"}});
        json!({
            "version": number, "created_at": "2026-11-20T14:00:00Z", "by": if number == 8 { "ann" } else { "" },
            "complete": complete, "running": 9 - number, "manifest": {"process_guid": "web", "action": action},
        })
    };
    let update = failed(update(7, "complete", 2), 8, "web/1 crashed");
    let body = json!({
        "process_guid": "web", "update": update, "versions": [version(8, "b", false), version(7, "a", true)],
    });
    let node = node(vec![ok("GET /cluster/v1/lrps/web/versions ", body.to_string())]).await;
    let ran = run(&node, &["lrp", "history", "web"]).await;
    let expected = "\
web: version 7 on 2 of 2 instances; version 8 failed 1 min ago: web/1 crashed

VERSION  CREATED                               BY   INSTANCES  STATE
      8  2026-11-20 14:00:00 UTC (17 min ago)  ann          1  failed
      7  2026-11-20 14:00:00 UTC (17 min ago)  -            2  wanted
";
    assert_eq!(ran.out, expected, "{}", ran.err);
    let ran = run(&node, &["lrp", "diff", "web", "8"]).await;
    assert_eq!(ran.out, "  action.run.path  b → a\n", "{}", ran.err);
    let ran = run(&node, &["lrp", "diff", "web", "7", "7"]).await;
    assert_eq!((&*ran.out, &*ran.err), ("", "no difference\n"));
    let ran = run(&node, &["lrp", "diff", "web", "3"]).await;
    assert_eq!(ran.exit, Exit::NotFound);
}
