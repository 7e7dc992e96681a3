//! Lists over the whole cluster: past events, waiting approvals, and all nodes.

use bytes::Bytes;
use capstan_model::machine::versions;
use http::{
    Request, StatusCode,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE},
};
use serde_json::{Value, json};

use crate::{node::TestNode, streams::Event};

const EVENTS: &str = "/cluster/v1/events";

/// Makes a call and returns the body.
async fn call(node: &TestNode, method: &str, path: &str, token: Option<&str>, body: &str) -> Value {
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, "application/json");
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let response = node.api.call(request.body(Bytes::copy_from_slice(body.as_bytes())).unwrap()).await;
    assert!(response.status().is_success(), "{method} {path}: {response:?}");
    serde_json::from_slice(response.body()).unwrap_or_default()
}

async fn get(node: &TestNode, path: &str) -> Value {
    call(node, "GET", path, None, "").await
}

async fn put(node: &TestNode, name: &str, token: Option<&str>) {
    call(node, "PUT", &format!("/cluster/v1/variables/{name}"), token, "1").await;
}

async fn desire(node: &TestNode, guid: &str, token: Option<&str>) {
    let action = json!({ "run": { "path": "p", "user": "u" } });
    let lrp = json!({
        "process_guid": guid, "domain": "d", "rootfs": "preloaded:x", "instances": 1, "action": action,
    });
    call(node, "POST", "/v1/desired_lrps", token, &lrp.to_string()).await;
}

/// Starts a request and returns its id.
async fn start(node: &TestNode, kind: &str, token: Option<&str>) -> String {
    let body = json!({ "type": kind, "args": { "ms": "5" } }).to_string();
    let created = call(node, "POST", "/api/v1/requests", token, &body).await;
    created["id"].as_str().unwrap().to_owned()
}

async fn events(node: &TestNode, query: &str) -> Vec<Value> {
    let page = get(node, &format!("{EVENTS}?{query}")).await;
    page["events"].as_array().unwrap().clone()
}

#[tokio::test]
async fn past_events_are_those_of_the_stream_and_begin_with_the_newest() {
    let node = TestNode::start().await;
    for n in 0..5 {
        put(&node, &format!("v{n}"), None).await;
    }
    desire(&node, "p", None).await;
    start(&node, "sleeper", None).await;
    let all = events(&node, "").await;
    let mut stream = node.follow(EVENTS, Some("0-0")).await;
    for past in all.iter().rev() {
        let Event { id, name, data } = stream.event().await;
        let data: Value = serde_json::from_str(&data).unwrap();
        assert_eq!(*past, json!({ "id": id, "event": name, "data": data, "by": null }));
    }

    let mut paged = Vec::new();
    let mut query = "limit=3".to_owned();
    loop {
        let page = get(&node, &format!("{EVENTS}?{query}")).await;
        paged.extend(page["events"].as_array().unwrap().clone());
        let Some(next) = page["next"].as_str() else { break };
        query = format!("limit=3&before={next}");
    }
    assert_eq!(paged, all);

    let oldest = all.len() - 1;
    let after = format!("limit=2&after={}", all[oldest]["id"].as_str().unwrap());
    assert_eq!(events(&node, &after).await, all[oldest - 2..oldest]);
    let at = all.iter().find(|event| event["data"]["name"] == "v2").unwrap()["data"]["at"].clone();
    let first = all.iter().rposition(|event| event["data"]["at"] == at).unwrap();
    let at = at.as_str().unwrap();
    assert_eq!(events(&node, &format!("limit=2&at={at}")).await, all[first..first + 2]);
    assert_eq!(events(&node, &format!("since={at}")).await, all[..=first]);
}

#[tokio::test]
async fn past_events_are_found_by_what_they_are_about() {
    let node = TestNode::start().await;
    let first = start(&node, "sleeper", None).await;
    put(&node, "a", None).await;
    let second = start(&node, "sleeper", None).await;
    desire(&node, "p", None).await;
    desire(&node, "q", None).await;
    let all = events(&node, "").await;
    for request in [&first, &second] {
        let of_request =
            |event: &&Value| ["id", "request_id"].iter().any(|member| event["data"][member] == *request);
        let expected: Vec<Value> = all.iter().filter(of_request).cloned().collect();
        assert!(expected.len() > 2, "{all:?}");
        assert_eq!(events(&node, &format!("request={request}")).await, expected);
    }
    let of_p = events(&node, "process=p").await;
    let names: Vec<_> = of_p.iter().map(|event| event["event"].as_str().unwrap()).collect();
    assert_eq!(names, ["actual_lrp_created", "desired_lrp_created"]);
    let joined = events(&node, "node=1&kind=node").await;
    assert_eq!(joined.iter().map(|event| &event["event"]).collect::<Vec<_>>(), ["node_joined"]);
    let nothing = get(&node, &format!("{EVENTS}?process=x")).await;
    assert_eq!((&nothing["events"], &nothing["next"]), (&json!([]), &Value::Null));

    let both = Request::get(format!("{EVENTS}?before=1-0&after=1-0")).header(ACCEPT, "application/json");
    let refused = node.api.call(both.body(Bytes::new()).unwrap()).await;
    assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{refused:?}");
}

#[tokio::test]
async fn past_events_name_the_caller_who_caused_them() {
    let node = TestNode::start().await;
    let token = json!({ "name": "ann", "roles": ["admin"] }).to_string();
    let created = call(&node, "POST", "/cluster/v1/auth/tokens", None, &token).await;
    let ann = created["token"].as_str();
    put(&node, "unnamed", None).await;
    put(&node, "a", ann).await;
    call(&node, "DELETE", "/cluster/v1/variables/a", ann, "").await;
    desire(&node, "p", ann).await;
    node.raise_to(versions::UPDATES).await;
    let manifest = json!({ "domain": "d", "action": { "run": { "path": "q", "user": "u" } } }).to_string();
    for guid in ["p", "q"] {
        call(&node, "PUT", &format!("/cluster/v1/lrps/{guid}"), ann, &manifest).await;
    }
    start(&node, "sleeper", ann).await;
    let found = events(&node, "kind=variable,lrp,request").await;
    let found = found.iter().rev().map(|event| (event["event"].clone(), event["by"].clone()));
    let expected = [
        ("variable_set", None),
        ("variable_set", Some("ann")),
        ("variable_deleted", Some("ann")),
        ("desired_lrp_created", Some("ann")),
        ("actual_lrp_created", None),
        ("desired_lrp_changed", Some("ann")),
        ("desired_lrp_created", Some("ann")),
        ("actual_lrp_created", None),
        ("request_created", Some("ann")),
        ("request_changed", None),
    ];
    assert_eq!(found.collect::<Vec<_>>(), expected.map(|(name, by)| (json!(name), json!(by))));
}

#[tokio::test]
async fn approvals_of_all_requests_are_listed_until_they_are_decided() {
    const APPROVALS: &str = "/cluster/v1/approvals";
    let node = TestNode::start().await;
    assert_eq!(get(&node, APPROVALS).await, json!({ "approvals": [], "next": null }));
    let ids = [start(&node, "asked", None).await, start(&node, "asked", None).await];
    start(&node, "sleeper", None).await;
    let mut jobs = Vec::new();
    let mut path = format!("{APPROVALS}?limit=1");
    for id in &ids {
        let page = get(&node, &path).await;
        let [approval] = &page["approvals"].as_array().unwrap()[..] else { panic!("{page}") };
        assert_eq!((&approval["request_id"], &approval["message"]), (&json!(id), &json!("go on?")));
        jobs.push(approval["job_id"].as_str().unwrap().to_owned());
        path = format!("{APPROVALS}?limit=1&after={}", page["next"].as_str().unwrap_or_default());
    }
    assert!(path.ends_with("after="), "the second page is the last: {path}");

    let approve = format!("/cluster/v1/requests/{}/jobs/{}/approve", ids[0], jobs[0]);
    call(&node, "POST", &approve, None, "").await;
    let left = get(&node, APPROVALS).await;
    let left: Vec<_> = left["approvals"].as_array().unwrap().iter().map(|left| &left["job_id"]).collect();
    assert_eq!(left, [&jobs[1]]);
}

#[tokio::test]
async fn one_node_shows_all_nodes() {
    let node = TestNode::start().await;
    node.raise().await;
    node.admit("10.0.0.12:8741").await;
    let nodes = get(&node, "/cluster/v1/nodes").await;
    assert_eq!(nodes.as_array().unwrap().len(), 2, "{nodes}");
    assert_eq!((&nodes[0]["status"]["node_id"], &nodes[0]["error"]), (&json!(1), &Value::Null));
    assert_eq!(nodes[1], json!({ "id": 2, "status": null, "error": "node 2 cannot be reached" }));
}
