//! The lists of healthy endpoints, and calls that wait for the next version of a list.

use std::time::Duration;

use bytes::Bytes;
use capstan_api::Api;
use capstan_testing::three_nodes::Cluster;
use http::{Request, StatusCode};
use serde_json::{Value, json};
use tokio::{task::JoinHandle, time::timeout};

use crate::{
    cells::step,
    node::{TestNode, api_family},
};

const WEB: &str = "/cluster/v1/endpoints/web";
/// Much shorter than the waits in these calls.
const SOON: Duration = Duration::from_secs(20);

async fn call(api: &Api, method: &str, path: &str, body: &str) -> (StatusCode, Value) {
    let request = Request::builder().method(method).uri(path).body(Bytes::copy_from_slice(body.as_bytes()));
    let response = api.call(request.unwrap()).await;
    (response.status(), serde_json::from_slice(response.body()).unwrap_or_default())
}

async fn get(api: &Api, path: &str) -> Value {
    let (status, body) = call(api, "GET", path, "").await;
    assert_eq!(status, StatusCode::OK, "{path}: {body}");
    body
}

/// Creates an LRP with two instances and this name.
async fn desire(api: &Api, guid: &str, name: &str) {
    let lrp = json!({
        "process_guid": guid, "domain": "d", "rootfs": "preloaded:cflinuxfs2",
        "instances": 2, "ports": [8080], "routes": { "names": [name] },
        "action": { "run": { "path": "/bin/true", "user": "u" } },
    });
    let created = call(api, "POST", "/v1/desired_lrps", &lrp.to_string()).await;
    assert_eq!(created.0, StatusCode::CREATED, "{}", created.1);
}

/// A node with the LRP `web-1`, which has the name `web`. One of its two instances is healthy.
async fn serving() -> TestNode {
    let node = TestNode::start().await;
    desire(&node.api, "web-1", "web").await;
    step(&node.cluster, "announce", None, "").await.unwrap();
    for key in ["web-1/0", "web-1/1"] {
        step(&node.cluster, "place", Some(key), "").await.unwrap();
    }
    step(&node.cluster, "run", Some("web-1/0"), "").await.unwrap();
    node
}

/// Begins a call that waits for the version after `list`.
fn next(node: &TestNode, list: &Value) -> JoinHandle<(StatusCode, Value)> {
    let api = node.api.clone();
    let path = format!("{WEB}?after={}&wait=5m", list["index"]);
    tokio::spawn(async move { call(&api, "GET", &path, "").await })
}

async fn soon(waiting: JoinHandle<(StatusCode, Value)>) -> (StatusCode, Value) {
    timeout(SOON, waiting).await.expect("the wait ends with the change").unwrap()
}

fn indexes(list: &Value) -> Vec<u64> {
    list["endpoints"]
        .as_array()
        .unwrap()
        .iter()
        .map(|endpoint| endpoint["instance"].as_u64().unwrap())
        .collect()
}

#[tokio::test]
async fn a_call_waits_for_the_next_version_of_a_list() {
    let node = serving().await;
    let first = get(&node.api, WEB).await;
    let endpoint = json!({
        "process_guid": "web-1", "instance": 0, "address": "10.0.0.1",
        "port": 61_001, "for": 8080, "zone": "z1",
    });
    assert_eq!(first["endpoints"], json!([endpoint]));
    let same = get(&node.api, &format!("{WEB}?after={}&wait=0s", first["index"])).await;
    assert_eq!(same, first, "the wait is over, and nothing has changed");

    let waiting = next(&node, &first);
    let put = call(&node.api, "PUT", "/cluster/v1/variables/a", "1").await;
    assert_eq!((put.0, waiting.is_finished()), (StatusCode::CREATED, false), "this changes no list");
    step(&node.cluster, "run", Some("web-1/1"), "").await.unwrap();
    let (_, second) = soon(waiting).await;
    assert_eq!(indexes(&second), [0, 1]);
    assert!(second["index"].as_u64() > first["index"].as_u64());

    // A request to stop an instance removes it from the list.
    let waiting = next(&node, &second);
    call(&node.api, "DELETE", "/v1/actual_lrps/web-1/index/0", "").await;
    let (_, third) = soon(waiting).await;
    assert_eq!(indexes(&third), [1]);

    let waiting = next(&node, &third);
    call(&node.api, "DELETE", "/v1/desired_lrps/web-1", "").await;
    let (status, error) = soon(waiting).await;
    assert_eq!((status, &error["code"]), (StatusCode::NOT_FOUND, &json!("no_such_name")));
}

#[tokio::test]
async fn a_caller_from_another_node_gets_no_older_list() {
    let node = serving().await;
    assert_eq!(indexes(&get(&node.api, WEB).await), [0]);
    step(&node.cluster, "run", Some("web-1/1"), "").await.unwrap();
    // The other node may have responded with the list at this index.
    let known = node.cluster.view().index();
    let list = get(&node.api, &format!("{WEB}?after={known}&wait=0s")).await;
    assert_eq!(indexes(&list), [0, 1]);

    desire(&node.api, "api-1", "api").await;
    let known = node.cluster.view().index();
    let list = get(&node.api, &format!("/cluster/v1/endpoints/api?after={known}&wait=0s")).await;
    assert_eq!(list["endpoints"], json!([]), "the name is known");
}

#[tokio::test]
async fn a_node_that_stops_answers_at_once() {
    let node = serving().await;
    let first = get(&node.api, WEB).await;
    let waiting = next(&node, &first);
    node.api.end_streams();
    assert_eq!(soon(waiting).await, (StatusCode::OK, first));
}

#[tokio::test]
async fn other_programs_read_the_lists_in_their_own_forms() {
    let node = serving().await;
    let all = get(&node.api, "/cluster/v1/endpoints").await;
    assert_eq!(all["names"]["web"].as_array().map(Vec::len), Some(1), "{all}");
    let services = json!({ "web": { "loadBalancer": { "servers": [{ "url": "http://10.0.0.1:61001" }] } } });
    let labels = json!({
        "__meta_capstan_name": "web", "__meta_capstan_process_guid": "web-1", "__meta_capstan_instance": "0",
        "__meta_capstan_port": "8080", "__meta_capstan_zone": "z1",
    });
    for path in [WEB, "/cluster/v1/endpoints"] {
        let traefik = get(&node.api, &format!("{path}?format=traefik")).await;
        assert_eq!(traefik, json!({ "http": { "services": services } }));
        let prometheus = get(&node.api, &format!("{path}?format=prometheus")).await;
        assert_eq!(prometheus, json!([{ "targets": ["10.0.0.1:61001"], "labels": labels }]));
    }
}

#[tokio::test]
async fn a_node_without_a_leader_answers_unless_the_caller_minds() {
    let cluster = Cluster::start().await;
    let away = if cluster.leader().await == 3 { 2 } else { 3 };
    let api = api_family(cluster.node(away));
    let before = get(&api, "/cluster/v1/endpoints").await;
    cluster.net.isolate(away);
    loop {
        let (status, refusal) = call(&api, "GET", "/cluster/v1/endpoints?max_stale=2s", "").await;
        if status != StatusCode::OK {
            assert_eq!((status, &refusal["code"]), (StatusCode::SERVICE_UNAVAILABLE, &json!("too_stale")));
            break;
        }
        // The idle time grows without an event to wait for.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let after = get(&api, "/cluster/v1/endpoints").await;
    assert_eq!((&after["names"], &after["index"]), (&before["names"], &before["index"]));
}
