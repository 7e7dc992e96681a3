//! The jobs against a node that responds from a script.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;

/// The beginning of the next call, and the status and body of its response.
type Expected = (&'static str, u16, String);

/// A node, and the calls that it received.
struct Node {
    client: Client,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Node {
    /// Starts a node that responds to these calls in this order. The last response repeats.
    async fn start(script: Vec<Expected>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let calls = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&calls);
        tokio::spawn(async move {
            let mut script = script.into_iter();
            let mut last = None;
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut call = Vec::new();
                while !is_whole(&call) {
                    assert!(stream.read_buf(&mut call).await.unwrap() > 0, "the call is incomplete");
                }
                let call = String::from_utf8(call).unwrap();
                let (begin, status, body) = script.next().or(last.clone()).unwrap();
                // An unexpected call gets a response that shows it.
                let (status, body) = if call.starts_with(begin) {
                    (status, body.clone())
                } else {
                    (418, format!("not {begin}: {call}"))
                };
                last = Some((begin, status, body.clone()));
                seen.lock().unwrap().push(call);
                let length = body.len();
                let head =
                    format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
                stream.write_all((head + &body).as_bytes()).await.unwrap();
                stream.shutdown().await.ok();
            }
        });
        Self { client: Client::new(vec![address]).unwrap(), calls }
    }

    /// The body of one of the calls.
    fn body(&self, call: usize) -> Value {
        let text = self.calls.lock().unwrap()[call].clone();
        serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap()
    }
}

fn is_whole(call: &[u8]) -> bool {
    let text = String::from_utf8_lossy(call);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    body.len() >= length.map_or(0, |length| length.parse().unwrap())
}

/// Records the progress.
#[derive(Default)]
struct Notes(Vec<String>);

impl ProgressSink for Notes {
    fn done(&mut self, what: &str) {
        self.0.push(what.to_owned());
    }

    fn status(&mut self, progress: &str) {
        self.0.push(format!("status {progress}"));
    }
}

async fn followed(node: &Node, order: &LrpOrder) -> (Result<(), String>, Vec<String>) {
    let mut notes = Notes::default();
    let result = follow(&node.client, order, ("r1", Some("job1")), &mut notes).await;
    (result.map_err(|error| error.to_string()), notes.0)
}

const DESIRED: &str = "GET /v1/desired_lrps/p ";
const INSTANCES: &str = "GET /v1/actual_lrps/p ";
const REMOVE: &str = "DELETE /v1/desired_lrps/p ";
const UPDATE: &str = "PUT /v1/desired_lrps/p ";

/// The response to a read of an instance's output.
fn output(call: &'static str) -> Expected {
    let line =
        json!({"at": "2026-11-20T14:16:50Z", "stream": "stderr", "source": "APP", "text": "no config"});
    (call, 200, format!("{line}\n"))
}

fn manifest(memory_mb: u32) -> Value {
    json!({"process_guid": "p", "domain": "d", "rootfs": "preloaded:host", "instances": 2, "memory_mb": memory_mb,
        "action": {"run": {"path": "a", "user": "u"}}, "routes": {"r": 1}})
}

fn there(memory_mb: u32) -> String {
    let mut lrp = manifest(memory_mb);
    lrp["instances"] = 7.into();
    lrp["routes"] = json!({});
    lrp["modification_tag"] = json!({"epoch": "e", "index": 4});
    lrp.to_string()
}

fn instance(index: u32, state: &str, why: &str) -> Value {
    let crashed = state == "CRASHED";
    let unclaimed = state == "UNCLAIMED";
    json!({"process_guid": "p", "instance_guid": "", "cell_id": "", "domain": "d", "index": index, "address": "",
        "ports": null, "state": state, "crash_count": if crashed { 3 } else { 0 },
        "crash_reason": if crashed { why } else { "" }, "placement_error": if unclaimed { why } else { "" },
        "since": 1, "evacuating": false, "modification_tag": {"epoch": "e", "index": 0}})
}

fn list(of: &[Value]) -> String {
    Value::from(of.to_vec()).to_string()
}

fn order_to_desire() -> LrpOrder {
    let create: DesiredLrpCreate = serde_json::from_str(&manifest(64).to_string()).unwrap();
    LrpOrder::Desire { lrp: serde_json::to_string(&create).unwrap() }
}

fn order_to_wait(timeout_ms: u64, on_failure: OnFailure) -> LrpOrder {
    LrpOrder::WaitRunning { process_guid: "p".to_owned(), timeout_ms, stable_ms: Some(0), on_failure }
}

#[tokio::test]
async fn an_existing_lrp_is_updated() {
    let node = Node::start(vec![
        ("POST /v1/desired_lrps ", 409, "{}".to_owned()),
        (DESIRED, 200, there(64)),
        (UPDATE, 204, String::new()),
    ])
    .await;
    let (result, notes) = followed(&node, &order_to_desire()).await;
    assert_eq!((result, notes), (Ok(()), vec!["p existed already".to_owned()]));
    assert_eq!(node.body(0)["process_guid"], "p");
    assert_eq!(node.body(2), json!({"instances": 2, "routes": {"r": 1}, "annotation": ""}));
}

#[tokio::test]
async fn another_lrp_of_that_name_is_not_changed() {
    let script = vec![("POST /v1/desired_lrps ", 409, "{}".to_owned()), (DESIRED, 200, there(128))];
    let (result, _) = followed(&Node::start(script).await, &order_to_desire()).await;
    assert!(result.unwrap_err().contains("another LRP has the process_guid p"));
}

#[tokio::test]
async fn a_wait_ends_when_all_instances_run() {
    let node = Node::start(vec![
        (DESIRED, 200, there(64).replace("\"instances\":7", "\"instances\":1")),
        (INSTANCES, 200, list(&[instance(0, "CLAIMED", "")])),
        // During an election.
        (DESIRED, 429, "{}".to_owned()),
        (DESIRED, 200, there(64).replace("\"instances\":7", "\"instances\":1")),
        (INSTANCES, 200, list(&[instance(0, "RUNNING", "")])),
    ])
    .await;
    let (result, notes) = followed(&node, &order_to_wait(60_000, OnFailure::Delete)).await;
    let expected = ["status 0 of 1 running, 1 starting", "status 1 of 1 running", "p: 1 of 1 running"];
    assert_eq!((result, notes), (Ok(()), expected.map(str::to_owned).to_vec()));
}

#[tokio::test]
async fn instances_without_a_monitor_must_keep_running() {
    let wanted = |monitor: Value| {
        let mut lrp = manifest(64);
        lrp["instances"] = 1.into();
        lrp["modification_tag"] = json!({"epoch": "e", "index": 0});
        lrp["monitor"] = monitor;
        lrp.to_string()
    };
    let running = |instance_guid: &str| {
        let mut lrp = instance(0, "RUNNING", "");
        lrp["instance_guid"] = instance_guid.into();
        list(&[lrp])
    };
    let order = |stable_ms| LrpOrder::WaitRunning {
        process_guid: "p".to_owned(),
        timeout_ms: 2_000,
        stable_ms,
        on_failure: OnFailure::Keep,
    };
    // The instance starts and crashes three times.
    let deaths = || ["a", "b", "c"].map(running).into_iter();
    let script = |monitor: Value| {
        let polls = deaths().chain([list(&[instance(0, "CRASHED", "no")])]);
        polls.flat_map(|seen| [(DESIRED, 200, wanted(monitor.clone())), (INSTANCES, 200, seen)]).collect()
    };
    let monitor = json!({"run": {"path": "m", "user": "u"}});
    let crashed = || Err("index 0 has crashed 3 times: no".to_owned());
    let cases = [
        (Value::Null, None, crashed()),
        (Value::Null, Some(0), Ok(())),
        (monitor.clone(), None, Ok(())),
        (monitor, Some(500), crashed()),
    ];
    for (monitor, stable_ms, expected) in cases {
        let node = Node::start(script(monitor)).await;
        let (result, _) = followed(&node, &order(stable_ms)).await;
        assert_eq!(result, expected, "stable for {stable_ms:?} ms");
    }

    // The same instance runs all the time: for long enough, and then for too short a time.
    let script = || {
        let polls = std::iter::repeat_n(running("a"), 200);
        polls.flat_map(|seen| [(DESIRED, 200, wanted(Value::Null)), (INSTANCES, 200, seen)]).collect()
    };
    let (result, _) = followed(&Node::start(script()).await, &order(Some(200))).await;
    assert_eq!(result, Ok(()));
    let (result, _) = followed(&Node::start(script()).await, &order(Some(1_999_000))).await;
    assert_eq!(result, Err("p: timed out after 2s with 1 of 1 running; not for long enough".to_owned()));
}

#[tokio::test]
async fn an_lrp_that_crashes_is_removed_if_the_order_says_so() {
    let script = |more: &[Expected]| {
        let seen = [
            (DESIRED, 200, there(64)),
            (INSTANCES, 200, list(&[instance(1, "CRASHED", "Exited with status 1")])),
            output("GET /v1/actual_lrps/p/index/1/logs?tail=20 "),
        ];
        [&seen[..], more].concat()
    };
    let kept = Node::start(script(&[])).await;
    let (result, _) = followed(&kept, &order_to_wait(60_000, OnFailure::Keep)).await;
    let reason = "index 1 has crashed 3 times: Exited with status 1";
    assert_eq!(result, Err(reason.to_owned()));

    let removed = Node::start(script(&[(REMOVE, 204, String::new())])).await;
    let (result, notes) = followed(&removed, &order_to_wait(60_000, OnFailure::Delete)).await;
    assert_eq!(notes.last().unwrap(), "  no config");
    assert_eq!(result, Err(format!("{reason}; removed p")));

    let stuck = Node::start(script(&[(REMOVE, 500, "{\"message\":\"no\"}".to_owned())])).await;
    let (result, _) = followed(&stuck, &order_to_wait(60_000, OnFailure::Delete)).await;
    assert!(result.unwrap_err().starts_with(&format!("{reason}; cannot remove p: no (HTTP 500")));
}

#[tokio::test]
async fn a_timeout_names_the_obstacle_of_each_instance() {
    let found = [instance(0, "RUNNING", ""), instance(1, "CLAIMED", ""), instance(2, "UNCLAIMED", "no room")];
    let node = Node::start(vec![
        (DESIRED, 200, there(64).replace("\"instances\":7", "\"instances\":3")),
        (INSTANCES, 200, list(&found)),
    ])
    .await;
    let (result, _) = followed(&node, &order_to_wait(0, OnFailure::Keep)).await;
    let expected = "p: timed out after 0s with 1 of 3 running, 1 starting, 1 waiting for a node; index 1 is not healthy yet; \
        index 2 finds no node: no room";
    assert_eq!(result, Err(expected.to_owned()));
}

#[tokio::test]
async fn a_delete_waits_until_all_instances_have_stopped_and_can_be_repeated() {
    let order = LrpOrder::Delete { process_guid: "p".to_owned(), timeout_ms: 60_000 };
    let node = Node::start(vec![
        (REMOVE, 204, String::new()),
        (INSTANCES, 200, list(&[instance(0, "RUNNING", "")])),
        (INSTANCES, 200, "[]".to_owned()),
        (REMOVE, 404, "{}".to_owned()),
        (INSTANCES, 200, "[]".to_owned()),
    ])
    .await;
    let (result, notes) = followed(&node, &order).await;
    let expected = [
        "removed p",
        "status 0 of 0 running, 1 stopping",
        "status 0 of 0 running",
        "all instances of p have stopped",
    ];
    assert_eq!((result, notes), (Ok(()), expected.map(str::to_owned).to_vec()));
    let (result, notes) = followed(&node, &order).await;
    assert_eq!((result, &*notes[0]), (Ok(()), "p did not exist"));
}

/// A poll of an update of two instances, of which `updated` have the version.
fn update(version: u32, stage: &str, updated: u32, failed: Option<u32>) -> Expected {
    let failed = failed
        .map(|version| json!({"version": version, "reason": "p/1 crashed", "at": "2026-11-20T14:16:50Z"}));
    let update = json!({"version": version, "good": 7, "stage": stage, "instances": 2, "updated": updated,
        "replacing": 0, "waits_for": "", "promoted_at": null, "failed": failed});
    let body = json!({"process_guid": "p", "update": update, "records": []});
    ("GET /cluster/v1/lrps/p/explain ", 200, body.to_string())
}

#[tokio::test]
async fn an_update_ends_with_its_version_or_its_failure() {
    let manifest = json!({"process_guid": "p", "domain": "d", "update": {"canaries": 1}}).to_string();
    let order = |timeout_ms| LrpOrder::Apply { lrp: manifest.clone(), timeout_ms };
    let applied = || {
        let body = json!({"process_guid": "p", "version": 8, "created": true});
        ("PUT /cluster/v1/lrps/p?request=r1&job=job1 ", 202, body.to_string())
    };
    let node = Node::start(vec![
        applied(),
        update(8, "waiting", 1, None),
        update(8, "rolling", 1, None),
        update(8, "complete", 2, None),
    ])
    .await;
    let (result, notes) = followed(&node, &order(60_000)).await;
    assert_eq!(result, Ok(()));
    assert_eq!(node.body(0)["update"]["canaries"], 1);
    let expected = [
        "the current version of p is 8",
        "status version 8 on 1 of 2 instances, waiting for a promotion",
        "status version 8 on 1 of 2 instances",
        "status version 8 on 2 of 2 instances",
        "p: version 8 on 2 of 2 instances",
    ];
    assert_eq!(notes, expected);

    let back = vec![
        applied(),
        update(7, "reverting", 1, Some(8)),
        update(7, "complete", 2, Some(8)),
        output("GET /v1/actual_lrps/p/index/1/logs?tail=20&version=8 "),
    ];
    let (result, notes) = followed(&Node::start(back).await, &order(60_000)).await;
    let shown = ["the end of `capstan lrp logs p --index 1 --version 8`:", "  no config"];
    assert_eq!(notes[notes.len() - 2..], shown);
    assert_eq!(result, Err("p is back at version 7, because version 8 has failed: p/1 crashed".to_owned()));

    let replaced = vec![applied(), update(9, "rolling", 0, None)];
    let (result, _) = followed(&Node::start(replaced).await, &order(60_000)).await;
    assert_eq!(result, Err("p: version 9 has replaced version 8".to_owned()));

    let slow = vec![applied(), update(8, "rolling", 1, None)];
    let (result, _) = followed(&Node::start(slow).await, &order(0)).await;
    let expected = "p: timed out after 0s with version 8 on 1 of 2 instances; the update continues";
    assert_eq!(result, Err(expected.to_owned()));
}

#[tokio::test]
async fn an_apply_step_comes_to_the_common_verdict() {
    let order = LrpOrder::Apply { lrp: json!({"process_guid": "web"}).to_string(), timeout_ms: 60_000 };
    let applied = json!({"process_guid": "web", "version": 8, "created": true}).to_string();
    for case in capstan_testing::deployment_cases() {
        let polls = case
            .polls
            .iter()
            .map(|body| ("GET ", if body.is_some() { 200 } else { 429 }, body.clone().unwrap_or_default()));
        let node = Node::start([("PUT ", 202, applied.clone())].into_iter().chain(polls).collect()).await;
        case.check(followed(&node, &order).await.0.err().as_deref());
    }
}
