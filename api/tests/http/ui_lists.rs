//! The pages Now and Requests, over requests that run, fail and are retried.

use bytes::Bytes;
use capstan_model::{
    ids::JobId,
    machine::{command::Command, versions::V5},
    requests::{
        command::{FinishTry, TryEnd, TryReport},
        json::JsonMap,
        output::{Output, Tail},
    },
    time::Timestamp,
};
use capstan_raft_store::handle::ProposeOptions;
use http::{
    Request,
    header::{ACCEPT_LANGUAGE, CONTENT_TYPE, IF_NONE_MATCH},
};
use serde_json::{Value, json};

use crate::node::TestNode;

const SPECS: &str = "
sequences:
  fleet:
    request: true
    args: {required: [{name: hosts, desc: the hosts to stop}], static: [{name: ms, default: 1}]}
    nodes:
      hosts: {category: sequence, type: host, each: ['hosts:host'], args: [{expected: ms}]}
  host:
    args: {required: [{name: host}, {name: ms}]}
    nodes:
      stop: {category: job, type: sleep, args: [{expected: duration, given: ms}]}
";

/// The clock of the API does not advance, and may differ from that of the cluster by years.
const NOW: &str = "/ui/?since=1970-01-02";

async fn call(node: &TestNode, request: http::request::Builder, body: &Value) -> String {
    let request = request.header(CONTENT_TYPE, "application/json");
    let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
    let response = node.api.call(request.body(body).unwrap()).await;
    assert!(response.status().is_success(), "{response:?}");
    String::from_utf8(response.body().to_vec()).unwrap()
}

async fn page(node: &TestNode, path: &str) -> String {
    call(node, Request::get(path), &Value::Null).await
}

/// Starts a request and returns its id.
async fn start(node: &TestNode) -> String {
    start_with(node, "fleet", json!({ "hosts": ["db1", "db2"] })).await
}

async fn start_with(node: &TestNode, kind: &str, args: Value) -> String {
    let create = json!({ "type": kind, "args": args });
    let created = call(node, Request::post("/api/v1/requests"), &create).await;
    let created: Value = serde_json::from_str(&created).unwrap();
    created["id"].as_str().unwrap().to_owned()
}

/// Ends all running tries. The first one fails.
async fn end_with_a_failure(node: &TestNode) -> JobId {
    end_tries(node, true).await
}

async fn end_tries(node: &TestNode, first_fails: bool) -> JobId {
    let mut failed = None;
    loop {
        let view = node.cluster.view();
        let Some(running) = view.state().running_under(node.cluster.incarnation()).next() else { break };
        let id = running.id;
        let has_failed = *failed.get_or_insert(id.job) == id.job && first_fails;
        let errors = Tail { bytes: b"connecting\nno route to the host\n", dropped: 0 };
        let report = TryReport {
            end: if has_failed { TryEnd::Failed } else { TryEnd::Complete },
            exit: i64::from(has_failed),
            error: if has_failed { "exit status 1" } else { "" }.into(),
            stdout: Output::default(),
            stderr: Output::new(errors, 1_024),
            started_at: Timestamp(1_000_000_000),
            finished_at: Timestamp(2_000_000_000),
            job_data: JsonMap::default(),
            skipped: false,
            artifact: None,
        };
        let finish = Command::FinishTry(Box::new(FinishTry { id, report }));
        node.cluster.propose(finish, ProposeOptions::progress()).await.unwrap().reply.unwrap();
    }
    failed.expect("a job ran")
}

#[tokio::test]
async fn a_failed_request_needs_attention_until_it_is_retried() {
    let node = TestNode::start().await;
    node.raise().await;
    let files = json!({ "files": [{ "path": "a.yaml", "text": SPECS }] });
    call(&node, Request::put("/cluster/v1/specs").header(IF_NONE_MATCH, "*"), &files).await;
    let id = start(&node).await;
    let running = page(&node, "/ui/requests").await;
    let row = format!("<tr id=\"r-{id}\">");
    for part in [&*row, "hosts=db1,db2", "<span>0/2</span>"] {
        assert!(running.contains(part), "{part} in {running}");
    }

    let job = end_with_a_failure(&node).await;
    let listed = page(&node, "/ui/requests?find=type%3Afleet+state%3Afail").await;
    for part in ["<b>stop</b> for <b>db1</b>: exit status 1", "<span>1/2</span>"] {
        assert!(listed.contains(part), "{part} in {listed}");
    }
    let failed = format!("<div id=\"f-{id}\" data-card=\"{id}\">");
    let now = page(&node, NOW).await;
    let output = format!("/ui/requests/{id}?job={job}&amp;try=1#job");
    for part in [&*failed, "connecting\nno route to the host</pre>", &*output] {
        assert!(now.contains(part), "{part} in {now}");
    }

    let events = page(&node, "/ui/events?kind=job,request").await;
    for part in ["\">fleet</a> was created", " · hosts=", "\">stop for db1</a> of <a"] {
        assert!(events.contains(part), "{part} in {events}");
    }
    assert!(!events.contains("_begin") && !events.contains("_end"), "no author wrote these: {events}");

    call(&node, Request::post(format!("/cluster/v1/requests/{id}/retry")), &Value::Null).await;
    let now = page(&node, NOW).await;
    assert!(!now.contains(&failed), "{now}");
}

#[tokio::test]
async fn a_failure_leaves_now_after_a_later_success_for_the_same_target() {
    let node = TestNode::start().await;
    node.raise_to(V5).await;
    let ship = "args: {stage: '', commit: ''}\nsteps: {wait: {sleep: 1s}}";
    let files =
        json!({ "files": [{ "path": "a.yaml", "text": SPECS }, { "path": "ship.yaml", "text": ship }] });
    call(&node, Request::put("/cluster/v1/specs").header(IF_NONE_MATCH, "*"), &files).await;
    let hosts = |host: &str| json!({ "hosts": [host] });
    let commit = |stage: &str, commit: &str| json!({ "stage": stage, "commit": commit });
    let cases = [
        ("fleet", hosts("db1"), hosts("db2"), hosts("db1")),
        ("ship", commit("live", "a"), commit("test", "b"), commit("live", "b")),
    ];
    for (kind, failing, other, same) in cases {
        let run = async |args: &Value, fails: bool| {
            let id = start_with(&node, kind, args.clone()).await;
            end_tries(&node, fails).await;
            id
        };
        run(&failing, false).await;
        let failed = run(&failing, true).await;
        let card = format!("id=\"f-{failed}\"");
        run(&other, false).await;
        assert!(page(&node, NOW).await.contains(&card), "{kind}");
        let success = run(&same, false).await;
        assert!(!page(&node, NOW).await.contains(&card), "{kind}");
        let detail = page(&node, &format!("/cluster/v1/requests/{failed}")).await;
        assert_eq!(serde_json::from_str::<Value>(&detail).unwrap()["superseded_by"], success);
    }
}

#[tokio::test]
async fn new_requests_are_counted_before_the_first_row() {
    let node = TestNode::start().await;
    let files = json!({ "files": [{ "path": "a.yaml", "text": SPECS }] });
    call(&node, Request::put("/cluster/v1/specs").header(IF_NONE_MATCH, "*"), &files).await;
    let first = start(&node).await;
    let list = page(&node, "/ui/requests").await;
    let (_, address) = list.split_once("data-address=\"").unwrap();
    let (address, _) = address.split_once('"').unwrap();
    let second = start(&node).await;

    let same = page(&node, address).await;
    assert!(same.contains("1 newer · show"), "{same}");
    let row = |id: &str| format!("<tr id=\"r-{id}\">");
    assert!(same.contains(&row(&first)) && !same.contains(&row(&second)), "{same}");
    let newest = page(&node, "/ui/requests").await;
    assert!(newest.find(&row(&second)).unwrap() < newest.find(&row(&first)).unwrap(), "{newest}");

    let by_id = page(&node, &format!("/ui/requests?find={second}")).await;
    assert!(by_id.contains(&row(&second)) && !by_id.contains(&row(&first)), "{by_id}");
    let startable = page(&node, "/ui/requests?start").await;
    for part in ["<a href=\"/ui/start/fleet\">fleet</a>", "<dd>the hosts to stop</dd>"] {
        assert!(startable.contains(part), "{part} in {startable}");
    }
}

/// A plan may run programs of job types, and a page of another site can make a browser read any address.
#[tokio::test]
async fn only_a_click_brings_a_plan() {
    let node = TestNode::start().await;
    let files = json!({ "files": [{ "path": "a.yaml", "text": SPECS }] });
    call(&node, Request::put("/cluster/v1/specs").header(IF_NONE_MATCH, "*"), &files).await;
    for (page, is_planned) in [("asked", true), ("shown", false)] {
        let request = Request::get("/ui/start/fleet?plan=1&list.hosts=db1");
        let request = request.header(ACCEPT_LANGUAGE, "en").header("x-capstan-page", page);
        let form = call(&node, request, &Value::Null).await;
        assert!(form.contains("db1</textarea>") && form.contains("Show the plan"), "{form}");
        assert_eq!(form.contains("Nothing has started yet."), is_planned, "{form}");
    }
}
