//! Outlines of requests and their tries, in both versions of a cluster.

use bytes::Bytes;
use capstan_model::{
    machine::command::Command,
    requests::{
        command::{FinishTry, TryEnd, TryReport},
        json::JsonMap,
        output::Output,
    },
    time::Timestamp,
};
use capstan_raft_store::handle::ProposeOptions;
use capstan_types::cluster::{JobTry, OutlineItem, RequestOutline};
use http::{
    Request, StatusCode,
    header::{CONTENT_TYPE, IF_NONE_MATCH},
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::node::TestNode;

const SPECS: &str = "
sequences:
  fleet:
    request: true
    args: {required: [{name: hosts}], static: [{name: ms, default: 1}]}
    nodes:
      check: {category: job, type: sleep, args: [{expected: duration, given: ms}]}
      hosts: {category: sequence, type: host, each: ['hosts:host'], args: [{expected: ms}], deps: [check]}
      last: {category: job, type: approval, deps: [hosts]}
  host:
    args: {required: [{name: host}, {name: ms}]}
    nodes:
      stop: {category: job, type: sleep, args: [{expected: duration, given: ms}]}
";

async fn call<T: DeserializeOwned>(node: &TestNode, request: http::request::Builder, body: &Value) -> T {
    let request = request.header(CONTENT_TYPE, "application/json");
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let response = node.api.call(request.body(body).unwrap()).await;
    assert!(response.status().is_success(), "{response:?}");
    serde_json::from_slice(response.body()).unwrap()
}

async fn read<T: DeserializeOwned>(node: &TestNode, path: &str) -> T {
    call(node, Request::get(path), &Value::Null).await
}

/// Starts the request, and returns its path.
async fn start(node: &TestNode) -> String {
    let files = json!({ "files": [{ "path": "a.yaml", "text": SPECS }] });
    let push = Request::put("/cluster/v1/specs").header(IF_NONE_MATCH, "*");
    call::<Value>(node, push, &files).await;
    let create = json!({ "type": "fleet", "args": { "hosts": ["db2", "db1"] } });
    let created: Value = call(node, Request::post("/api/v1/requests"), &create).await;
    format!("/cluster/v1/requests/{}", created["id"].as_str().unwrap())
}

/// One line for each step, indented like its group.
fn lines(items: &[OutlineItem], indent: &str) -> Vec<String> {
    let of_item = |item: &OutlineItem| {
        let OutlineItem { name, called, state, .. } = item;
        let element: String = item.element.iter().map(|(name, value)| format!(" {name}={value}")).collect();
        let waits = item.waits.as_ref().map(|waits| format!(", waits for {}", waits.jobs.join(", ")));
        let line = format!("{indent}{name} ({called}){element}: {state}{}", waits.unwrap_or_default());
        std::iter::once(line).chain(lines(&item.items, &format!("{indent}  "))).collect::<Vec<_>>()
    };
    items.iter().flat_map(of_item).collect()
}

#[tokio::test]
async fn an_outline_and_the_tries_follow_a_request() {
    for is_raised in [false, true] {
        let node = TestNode::start().await;
        if is_raised {
            node.raise().await;
        }
        let path = start(&node).await;
        let outline = format!("{path}/outline");
        let tries = format!("{path}/tries");

        let found: RequestOutline = read(&node, &outline).await;
        let running: Vec<JobTry> = read(&node, &tries).await;
        // The first version does not store the elements.
        let [first, second] = if is_raised { [" host=\"db2\"", " host=\"db1\""] } else { ["", ""] };
        let expected = [
            "check (sleep): RUNNING".to_owned(),
            "hosts (host): PENDING".to_owned(),
            format!("  hosts (host){first}: PENDING"),
            "    stop (sleep): PENDING, waits for check".to_owned(),
            format!("  hosts (host){second}: PENDING"),
            "    stop (sleep): PENDING, waits for check".to_owned(),
            "last (approval): PENDING, waits for hosts".to_owned(),
        ];
        assert_eq!(lines(&found.items, ""), expected);
        assert_eq!(json!(found.counts), json!({ "PENDING": 3, "RUNNING": 1 }));
        assert_eq!(found.items[1].after, [found.items[0].id.clone()]);
        assert_eq!((running.len(), running[0].finished_at), (1, None));
        assert_eq!((&running[0].job, &*running[0].state), (&found.items[0].id, "RUNNING"));

        let view = node.cluster.view();
        let id = view.state().running_under(node.cluster.incarnation()).next().unwrap().id;
        let report = TryReport {
            end: TryEnd::Failed,
            exit: 7,
            error: "x".repeat(400).into(),
            stdout: Output::default(),
            stderr: Output::default(),
            started_at: Timestamp(1_000_000_000),
            finished_at: Timestamp(2_000_000_000),
            job_data: JsonMap::default(),
            skipped: false,
            artifact: None,
        };
        let finish = Command::FinishTry(Box::new(FinishTry { id, report }));
        node.cluster.propose(finish, ProposeOptions::progress()).await.unwrap().reply.unwrap();

        let found: RequestOutline = read(&node, &outline).await;
        let ended: Vec<JobTry> = read(&node, &tries).await;
        let states: Vec<&str> = found.items.iter().map(|item| &*item.state).collect();
        assert_eq!(states, ["FAIL", "PENDING", "PENDING"]);
        assert!(found.items[2].waits.is_none(), "nothing of an ended request waits");
        let expected = json!([{
            "job": found.items[0].id, "try": 1, "state": "FAIL", "exit": 7, "error": "x".repeat(300),
            "node": is_raised.then_some(1), "started_at": "1970-01-01T00:00:01Z",
            "finished_at": "1970-01-01T00:00:02Z",
        }]);
        assert_eq!(json!(ended), expected);
    }
}

#[tokio::test]
async fn an_unknown_request_has_neither() {
    let node = TestNode::start().await;
    for part in ["outline", "tries"] {
        let get = Request::get(format!("/cluster/v1/requests/dc05ckj8di16o61bq710/{part}"));
        assert_eq!(node.api.call(get.body(Bytes::new()).unwrap()).await.status(), StatusCode::NOT_FOUND);
    }
}
