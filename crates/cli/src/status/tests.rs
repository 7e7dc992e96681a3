//! `capstan status`.

use capstan_client::spin_cycle::State;
use serde_json::{Value, json};

use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Ran, Reply, node, ok, run, run_with_input},
};

const STATUS: &str = "GET /cluster/v1/status";
const LRPS: &str = "GET /cluster/v1/lrps";
const UPDATES: &str = "GET /cluster/v1/updates";
const APPROVALS: &str = "GET /cluster/v1/approvals";
const TRIGGERS: &str = "GET /cluster/v1/triggers";
const STACKS: &str = "GET /cluster/v1/compose";
const UNFINISHED: &str = "state=RUNNING";
const FAILED: &str = "state=FAIL";
/// Twenty minutes before the clock of the tests.
const EARLIER: &str = "2026-11-20T13:57:00Z";

fn reply(call: &'static str, body: &Value) -> Reply {
    ok(call, body.to_string())
}

fn cluster(skew_ms: i64) -> Reply {
    let nodes = json!([{
        "id": 2, "address": "", "http": "", "incarnation": 3, "last_seen_ms": null, "clock_skew_ms": skew_ms,
    }]);
    let status = json!({
        "cluster_id": "5f1d", "node_id": 2, "leader_id": 1, "term": 4, "state": "follower", "last_log": 9,
        "committed": 9, "applied": 9, "snapshot": 0, "voters": [1, 2, 3], "learners": [], "nodes": nodes,
        "workers": 12,
    });
    reply(STATUS, &status)
}

fn lrp(guid: &str, running: u32, problem: &str) -> Value {
    json!({
        "process_guid": guid, "domain": "shop", "wanted": 2, "running": running, "crashed": 2 - running,
        "unplaced": 0, "problem": problem,
    })
}

fn update(guid: &str, version: u32, stage: &str) -> Value {
    let failed = (stage != "waiting").then(|| json!({ "version": 8, "reason": "it crashed", "at": EARLIER }));
    let update = json!({
        "version": version, "good": 7, "stage": stage, "instances": 2, "updated": 1, "replacing": 0,
        "waits_for": "", "promoted_at": null, "failed": failed,
    });
    json!({ "process_guid": guid, "update": update })
}

fn request(id: &str, kind: &str, state: State) -> Value {
    json!({
        "id": id, "type": kind, "state": state, "user": "", "createdAt": EARLIER, "startedAt": null,
        "finishedAt": null, "totalJobs": 1, "finishedJobs": 0,
    })
}

fn failed(id: &str, retried_by: &[&str]) -> Value {
    let job =
        json!({ "id": "j", "name": "migrate", "type": "step", "state": "FAIL", "try": 1, "kept": false });
    json!({
        "id": id, "type": "deploy", "user": "", "state": "FAIL", "created_at": EARLIER, "finished_at": EARLIER,
        "total_jobs": 1, "finished_jobs": 0, "retried_by": retried_by, "awaiting": [], "decisions": [],
        "jobs": [job],
    })
}

fn approval(message: &str) -> Value {
    json!({
        "request_id": "r9", "type": "release", "user": "", "job_id": "aB3x", "name": "confirm", "try": 1,
        "message": message, "since": EARLIER, "deadline": null,
    })
}

fn trigger(name: &str, field: &str, value: Value) -> Value {
    let mut trigger = json!({ "request": "backup", "name": name, "kind": "cron", "when": "", "next": [] });
    trigger[field] = value;
    trigger
}

/// Runs the command against a healthy cluster, in which `changed` replaces the responses to its calls.
async fn status(changed: Vec<Reply>, options: &[&str]) -> Ran {
    status_on(Terminal::default(), changed, options).await
}

async fn status_on(terminal: Terminal, changed: Vec<Reply>, options: &[&str]) -> Ran {
    let mut replies = vec![
        cluster(0),
        reply(LRPS, &json!([lrp("web", 2, "")])),
        reply(UPDATES, &json!({ "updates": [], "has_more": false })),
        reply(APPROVALS, &json!({ "approvals": [], "next": null })),
        reply(TRIGGERS, &json!({ "triggers": [] })),
        reply(
            UNFINISHED,
            &json!([request("r1", "deploy", State::Running), request("r2", "backup", State::Pending)]),
        ),
        reply(FAILED, &json!([])),
    ];
    replies.retain(|healthy| changed.iter().all(|other| other.call != healthy.call));
    replies.extend(changed);
    run_with_input("", terminal, &node(replies).await, &[&["status"][..], options].concat()).await
}

#[tokio::test]
async fn a_healthy_cluster_shows_what_runs() {
    let ran = status(vec![], &[]).await;
    let expected = "\
cluster    1 of 1 servers responding, 12 workers
processes  1, with 2 of 2 instances running
requests   1 running (deploy), 1 waiting

nothing needs attention
";
    assert_eq!((&*ran.out, &*ran.err, ran.exit), (expected, "", Exit::Done));
}

#[tokio::test]
async fn each_problem_is_listed_once_with_its_next_command() {
    let missed = json!({ "at": EARLIER, "count": 1, "reason": "no leader" });
    let mut recovered = trigger("weekly", "missed", missed.clone());
    recovered["last"] = json!({ "id": "r5", "state": "COMPLETE", "created_at": "2026-11-20T14:00:00Z" });
    let paused = trigger("hourly", "paused", json!({ "by": "ann", "since": EARLIER }));
    let updates = [update("api", 8, "halted"), update("cart", 7, "complete"), update("web", 8, "waiting")];
    let replies = vec![
        cluster(3_200),
        reply(APPROVALS, &json!({ "approvals": [approval("Ship\nit?")], "next": null })),
        reply(UPDATES, &json!({ "updates": updates, "has_more": false })),
        reply(LRPS, &json!([lrp("api", 1, "index 1 crashed"), lrp("mail", 0, "index 0 crashed")])),
        reply(FAILED, &json!(["r3", "r4", "dropped"].map(|id| request(id, "deploy", State::Fail)))),
        reply("requests/r3 ", &failed("r3", &[])),
        reply("requests/r4 ", &failed("r4", &["r5"])),
        reply(TRIGGERS, &json!({ "triggers": [paused, trigger("nightly", "missed", missed), recovered] })),
    ];
    let ran = status(replies, &[]).await;
    let expected = r"cluster    1 of 1 servers responding, 12 workers
processes  2, with 1 of 4 instances running
requests   1 running (deploy), 1 waiting

! the clock of node 2 is 3.2 s fast
  next: on node 2: timedatectl set-ntp true
? request release asked for approval of confirm 20 min ago: Ship\nit?
  next: capstan request approve r9 aB3x
! process web: version 8 on 1 of 2 instances, waiting for a promotion
  next: capstan lrp promote web
! process api: version 8 failed 20 min ago, the update has stopped: it crashed
  next: capstan lrp show api
! process cart: version 8 failed 20 min ago, version 7 is back: it crashed
  next: capstan lrp show cart
! process mail runs 0 of 2: index 0 crashed
  next: capstan lrp explain mail
! request deploy failed 20 min ago at migrate
  next: capstan request show r3
! trigger backup/hourly was paused by ann 20 min ago
  next: capstan trigger resume backup/hourly
! trigger backup/nightly missed a start 20 min ago: no leader
  next: capstan trigger show backup/nightly
";
    let further = "next: capstan cluster doctor shows the evidence\n";
    assert_eq!((&*ran.out, &*ran.err, ran.exit), (expected, further, Exit::Refused));
}

#[tokio::test]
async fn a_failed_release_is_listed_for_a_day_unless_its_service_is() {
    let stacks = |at: &str, kind: &str, service: &str| {
        let failure = json!({ "kind": kind, "service": service, "message": "exit code 3\nno such table" });
        let release = json!({ "number": 1, "at": at, "result": "failed", "failure": failure });
        let running = json!({ "web": { "process_guid": "web" } });
        let stack = json!({ "name": "shop", "record": { "releases": [release] }, "running": running });
        reply(STACKS, &json!({ "projects": [stack] }))
    };
    let item = "! release 1 of shop, begun 20 min ago, has failed: exit code 3\n  next: capstan compose -p shop history\n";
    let ran = status(vec![stacks(EARLIER, "failed", "migrate")], &[]).await;
    assert!(ran.out.ends_with(item), "{}", ran.out);
    assert_eq!(ran.exit, Exit::Refused);

    let two_days_ago = "2026-11-18T14:00:00Z";
    for harmless in [stacks(two_days_ago, "failed", "migrate"), stacks(EARLIER, "cancelled", "")] {
        assert_eq!(status(vec![harmless], &[]).await.exit, Exit::Done);
    }

    let crashing = reply(LRPS, &json!([lrp("web", 0, "index 0 crashed")]));
    let ran = status(vec![stacks(EARLIER, "failed", "web"), crashing], &[]).await;
    assert!(
        ran.out.contains("service web of shop runs 0 of 2") && !ran.out.contains("release 1"),
        "{}",
        ran.out
    );
}

#[tokio::test]
async fn thousands_of_problems_fit_on_one_screen_and_json_has_all() {
    let lrps: Vec<Value> = (0..3_000).map(|n| lrp(&format!("p{n}"), 0, &"long ".repeat(99))).collect();
    let paused = trigger("hourly", "paused", json!({ "by": "", "since": EARLIER }));
    let replies = vec![
        reply(LRPS, &json!(lrps)),
        reply(APPROVALS, &json!({ "approvals": vec![approval(""); 40], "next": "more" })),
        reply(TRIGGERS, &json!({ "triggers": [paused] })),
    ];
    let piped = status(replies.clone(), &[]).await.out;
    assert!(piped.contains(&"long ".repeat(99)), "{piped}");
    let ran = status_on(Terminal { out: true, ..Terminal::default() }, replies.clone(), &[]).await;
    let lines: Vec<&str> = ran.out.lines().collect();
    assert_eq!(lines.len(), 24, "{}", ran.out);
    assert!(lines.iter().all(|line| line.chars().count() <= 120), "{}", ran.out);
    for line in [
        "  and at least 36 more approvals: capstan approval ls",
        "  and 2996 more processes: capstan lrp ls --problems",
        "  next: capstan trigger resume backup/hourly",
    ] {
        assert!(lines.contains(&line), "{line} is not in {}", ran.out);
    }

    let ran = status(replies, &["-o", "json"]).await;
    let report: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((report["attention"].as_array().unwrap().len(), ran.exit), (3_041, Exit::Refused));
    assert_eq!(report["attention"][40]["next"], "capstan lrp explain p0");
    assert_eq!(report["truncated"], json!(["approvals"]));
}

#[tokio::test]
async fn parts_that_cannot_be_read_are_named_and_never_healthy() {
    let refused = |call, status| Reply { call, status, body: r#"{"message":"no"}"#.to_owned() };
    let replies = vec![
        refused(STATUS, "403 Forbidden"),
        refused(LRPS, "403 Forbidden"),
        refused(UPDATES, "404 Not Found"),
    ];
    let ran = status(replies.clone(), &[]).await;
    let expected = "\
cluster    not checked
processes  not checked
requests   1 running (deploy), 1 waiting

! not checked: cluster, processes: the token may not read this
  next: use a token with the role reader
! not checked: updates: the node runs an older release
  next: install this version of capstan on all nodes
";
    assert_eq!((&*ran.out, ran.exit), (expected, Exit::Refused), "{}", ran.err);
    let report: Value = serde_json::from_str(&status(replies, &["-o", "json"]).await.out).unwrap();
    assert_eq!((&report["processes"], &report["unchecked"][1]["part"]), (&Value::Null, &json!("updates")));
}

#[tokio::test]
async fn without_any_response_there_is_no_report() {
    let down = Reply { call: "GET ", status: "503 Service Unavailable", body: "{}".to_owned() };
    let ran = run(&node(vec![down]).await, &["status", "--timeout", "300ms"]).await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Unavailable), "{}", ran.err);
}
