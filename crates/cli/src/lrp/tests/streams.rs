//! Output and events.

use serde_json::{Value, json};

use super::{actual, desired, instances, unplaced, update};
use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Reply, node, ok, run, run_with_input},
};

#[tokio::test]
async fn logs_prints_lines_unchanged_and_escapes_them_on_a_terminal() {
    let call = "GET /v1/actual_lrps/web/index/1/logs?since=2026-11-20T14%3A16%3A00Z&stream=stderr&tail=2 ";
    let written = |text: &str| {
        let at = "2026-11-20T14:16:50Z";
        json!({"at": at, "stream": "stderr", "source": "APP", "text": text}).to_string()
    };
    let lines = [written("one"), written("two \u{1b}[2J")];
    let node = node(vec![ok(call, lines.join("\n") + "\n")]).await;
    let line = ["lrp", "logs", "web", "--index", "1", "--since", "1m", "--stream", "stderr", "--tail", "2"];
    let ran = run(&node, &line).await;
    assert_eq!(ran.out, "one\ntwo \u{1b}[2J\n", "{}", ran.err);
    let terminal = Terminal { out: true, ..Terminal::default() };
    let ran = run_with_input("", terminal, &node, &line).await;
    assert_eq!(ran.out, "one\ntwo \\u{1b}[2J\n", "a terminal gets no control characters");
    let ran = run(&node, &[&line[..], &["-o", "json"]].concat()).await;
    assert_eq!(ran.out.lines().next(), Some(&*lines[0]));
}

#[tokio::test]
async fn logs_of_a_failed_version_are_those_of_the_instance_that_failed() {
    let mut update = update(7, "complete", 2);
    update["failed"] =
        json!({"version": 9, "reason": "web/1 crashed three times", "at": "2026-11-20T14:16:00Z"});
    let versions = json!({"process_guid": "web", "update": update, "versions": []});
    let missing = json!({"name": "ActualLRPIndexNotFound", "message": "it has not run"}).to_string();
    let node = node(vec![
        instances(&[actual(0, "RUNNING"), actual(1, "RUNNING")]),
        ok("/web/versions", versions.to_string()),
        ok("/index/1/logs", "no config\n".to_owned()),
        Reply { call: "/index/0/logs", status: "404 Not Found", body: missing },
    ])
    .await;
    let ran = run(&node, &["lrp", "logs", "web", "--version", "9"]).await;
    let note = "showing web/1, one of 2 instances; --index selects another\n";
    assert_eq!((&*ran.out, &*ran.err), ("no config\n", note));
    let ran = run(&node, &["lrp", "logs", "web", "--version", "8"]).await;
    assert!(ran.err.contains("next: try another --index"), "{}", ran.err);
}

#[tokio::test]
async fn the_end_of_followed_lines_suggests_the_next_command() {
    let written = json!({"at": "2026-11-20T14:16:50Z", "stream": "stdout", "source": "APP", "text": "one"});
    let node =
        node(vec![ok("GET /v1/actual_lrps/web/index/0/logs?follow=true ", format!("{written}\n"))]).await;
    let ran = run(&node, &["lrp", "logs", "web", "--follow"]).await;
    let expected = "\
web/0 is gone, or runs on another node now
next: capstan lrp logs web --index 0 --follow --since 2026-11-20T14:16:50Z
";
    assert_eq!((&*ran.out, &*ran.err, ran.exit), ("one\n", expected, Exit::Done));
}

#[tokio::test]
async fn a_node_that_ignores_grep_gets_no_line_printed() {
    let written = json!({"at": "2026-11-20T14:16:50Z", "stream": "stdout", "source": "APP", "text": "one"});
    let node = node(vec![ok("GET /v1/actual_lrps/web/index/0/logs?grep=two ", format!("{written}\n"))]).await;
    let ran = run(&node, &["lrp", "logs", "web", "--grep", "two"]).await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Refused));
    assert!(ran.err.contains("runs an older release, which ignores the parameter grep"), "{}", ran.err);
}

#[tokio::test]
async fn merged_lines_resume_at_their_cursor_and_missing_ones_are_reported() {
    let line = |index: u32, text: &str| {
        let at = "2026-11-20T14:16:50Z";
        json!({"type": "line", "index": index, "node": 1, "at": at, "stream": "stdout", "source": "APP", "text": text})
    };
    let cursor = |cursor: &str| json!({"type": "cursor", "cursor": cursor});
    let body = |records: &[Value]| records.iter().map(|record| format!("{record}\n")).collect::<String>();
    let unreadable = json!({"type": "unreadable", "index": 2, "node": 3, "message": "node 3 is down"});
    let truncated = json!({"type": "truncated", "next_index": 100});
    let node = node(vec![
        ok("/output?follow=true ", body(&[line(0, "a"), cursor("7"), line(1, "b")])),
        ok("/output?follow=true&cursor=7 ", body(&[line(1, "b"), json!({"type": "new"}), cursor("8")])),
        ok("/output?first_index=0 ", body(&[truncated.clone(), unreadable, line(0, "a")])),
        ok("/output?first_index=1 ", body(&[truncated, line(1, "b")])),
    ])
    .await;
    let ran = run(&node, &["lrp", "logs", "web", "--all", "--follow"]).await;
    assert_eq!((&*ran.out, &*ran.err, ran.exit), ("web/0 | a\nweb/1 | b\n", "web was removed\n", Exit::Done));
    let ran = run(&node, &["lrp", "logs", "web", "--all", "--index", "0"]).await;
    let expected = "\
web has too many instances to merge; those from index 100 on are left out
next: capstan lrp logs web --all --index 100
web/2: node 3 is down
error: the lines of some instances are missing
next: capstan cluster doctor
";
    assert_eq!((&*ran.out, &*ran.err, ran.exit), ("web/0 | a\n", expected, Exit::Unavailable));
    let ran = run(&node, &["lrp", "logs", "web", "--all", "--index", "1"]).await;
    assert_eq!((&*ran.out, ran.exit), ("web/1 | b\n", Exit::Refused));
    assert!(ran.err.ends_with("are missing\nnext: capstan lrp logs web --all --index 100\n"), "{}", ran.err);
}

#[tokio::test]
async fn events_are_printed_one_a_line_until_the_stream_ends() {
    let event = |id: &str, name: &str, data: Value| format!("id: {id}\nevent: {name}\ndata: {data}\n\n");
    let before = actual(0, "CLAIMED");
    let after = actual(0, "RUNNING");
    let stream = [
        event("7-0", "desired_lrp_created", json!({"desired_lrp": desired(2)})),
        event("8-0", "actual_lrp_created", json!({"actual_lrp": unplaced(1, "no room")})),
        event("9-0", "actual_lrp_changed", json!({"actual_lrp_before": before, "actual_lrp_after": after})),
        event(
            "9-1",
            "desired_lrp_changed",
            json!({"desired_lrp_before": desired(2), "desired_lrp_after": desired(1)}),
        ),
        event("9-2", "moon_rose", json!({})),
    ]
    .concat();
    let gone = json!({"name": "UnknownError", "message": "not kept"}).to_string();
    // The node refuses to resume after the last event, which ends the command.
    let replies = || {
        vec![
            Reply { call: "last-event-id: 9-2", status: "410 Gone", body: gone.clone() },
            ok("GET /v1/events ", stream.clone()),
        ]
    };
    let ran = run(&node(replies()).await, &["lrp", "events"]).await;
    let expected = "\
7-0        desired_lrp_created  web was created with 2 instances
8-0        actual_lrp_created   web/1 has no node: no room
9-0        actual_lrp_changed   web/0 runs on cell-1 at 10.0.0.1 8080→61001
9-1        desired_lrp_changed  web was changed: 2 → 1 instances
9-2        moon_rose            moon rose
";
    let trimmed = |text: &str| text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    assert_eq!(trimmed(&ran.out), trimmed(expected));
    assert!(
        ran.err.ends_with("next: capstan lrp events --after 9-2, when a node responds again\n"),
        "{}",
        ran.err
    );

    let ran = run(&node(replies()).await, &["lrp", "events", "--guid", "web", "-o", "json"]).await;
    let lines: Vec<Value> = ran.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 4, "moon_rose belongs to no LRP");
    assert_eq!((&lines[2]["id"], &lines[2]["event"]), (&json!("9-0"), &json!("actual_lrp_changed")));
    assert_eq!(lines[2]["data"]["actual_lrp_after"]["state"], "RUNNING");
}
