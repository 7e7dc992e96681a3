//! Responses match the OpenAPI document.

use bytes::Bytes;
use capstan_model::machine::versions;
use http::{
    Request,
    header::{ACCEPT, CONTENT_TYPE},
};
use serde_json::{Value, json};

use crate::{cells::step, node::TestNode};

/// A node and its OpenAPI document.
struct Described {
    node: TestNode,
    document: Value,
}

impl Described {
    async fn start() -> Self {
        let node = TestNode::start().await;
        let get = Request::get("/cluster/v1/openapi.json").body(Bytes::new()).unwrap();
        let response = node.api.call(get).await;
        assert_eq!(response.status(), 200);
        let document = serde_json::from_slice(response.body()).unwrap();
        Self { node, document }
    }

    /// Makes a call and compares its response with the description of `pattern`. Returns the body if it is
    /// JSON.
    async fn call(&self, method: &str, path: &str, pattern: &str, body: &Value, status: u16) -> Value {
        let what = format!("{method} {path}");
        let sent = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let json = "application/json";
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, json);
        let request = request.header(ACCEPT, json);
        let answer = self.node.api.call(request.body(sent).unwrap()).await;
        assert_eq!(answer.status(), status, "{what}: {answer:?}");

        let operation = &self.document["paths"][pattern][method.to_ascii_lowercase()];
        let response = &operation["responses"][status.to_string()];
        assert!(response.is_object(), "{what}: {status} is not described");
        let Some(content_type) = answer.headers().get(CONTENT_TYPE) else {
            assert!(response.get("content").is_none() && answer.body().is_empty(), "{what}");
            return Value::Null;
        };
        let media_type = content_type.to_str().unwrap().split(';').next().unwrap();
        let content = &response["content"][media_type];
        assert!(content.is_object(), "{what}: {media_type} is not described");
        if media_type != json {
            return Value::Null;
        }
        let answered = serde_json::from_slice(answer.body()).unwrap();
        self.check(&content["schema"], &answered, &what);
        answered
    }

    fn check(&self, schema: &Value, value: &Value, what: &str) {
        let mut schema = schema.clone();
        // References begin at the root.
        schema["components"] = self.document["components"].clone();
        let validator = jsonschema::validator_for(&schema).unwrap();
        let errors: Vec<String> =
            validator.iter_errors(value).map(|error| format!("{}: {error}", error.instance_path())).collect();
        assert!(errors.is_empty(), "{what} was answered {value}, but {errors:?}");
    }
}

#[tokio::test]
async fn answers_about_the_cluster_are_as_described() {
    let node = Described::start().await;
    let nothing = Value::Null;
    for path in [
        "/health",
        "/ready",
        "/metrics",
        "/cluster/v1/openapi.json",
        "/cluster/v1/status",
        "/cluster/v1/settings",
        "/cluster/v1/specs",
        "/cluster/v1/cells",
        "/cluster/v1/nodes",
        "/cluster/v1/approvals",
        "/cluster/v1/events",
        "/cluster/v1/auth",
        "/cluster/v1/audit",
        "/cluster/v1/backup",
        "/cluster/v1/bundle",
    ] {
        node.call("GET", path, path, &nothing, 200).await;
    }
    let variable = "/cluster/v1/variables/{name}";
    node.call("PUT", "/cluster/v1/variables/a", variable, &json!(1), 201).await;
    node.call("GET", "/cluster/v1/variables/a", variable, &nothing, 200).await;
    node.call("GET", "/cluster/v1/variables", "/cluster/v1/variables", &nothing, 200).await;
    node.call("DELETE", "/cluster/v1/variables/a", variable, &nothing, 204).await;
    node.call("DELETE", "/cluster/v1/variables/a", variable, &nothing, 404).await;
    let tokens = "/cluster/v1/auth/tokens";
    let token = json!({ "name": "ann", "roles": ["reader"], "expires_in_seconds": 60 });
    node.call("POST", tokens, tokens, &token, 201).await;
    node.call("POST", tokens, tokens, &json!({ "name": 1 }), 400).await;
    node.call("GET", tokens, tokens, &nothing, 200).await;
}

#[tokio::test]
async fn answers_about_members_are_as_described() {
    let node = Described::start().await;
    let nothing = Value::Null;
    let status = "/cluster/v1/status";
    let invitations = "/cluster/v1/invitations";
    let invitation = "/cluster/v1/invitations/{invitation_id}";
    let ca = "/cluster/v1/ca.pem";
    let rotate = "/cluster/v1/ca/rotate";
    let version = "/cluster/v1/version";
    node.call("GET", ca, ca, &nothing, 404).await;
    node.call("POST", invitations, invitations, &nothing, 409).await;
    node.call("PUT", version, version, &json!({ "hold": true }), 202).await;
    let release = "/cluster/v1/release";
    node.call("POST", release, release, &nothing, 409).await;
    node.node.raise().await;
    let released = node.call("POST", release, release, &nothing, 202).await;
    assert_eq!(released["nodes"], json!([1]));
    let shown = node.call("GET", status, status, &nothing, 200).await;
    assert_eq!(shown["members"][0]["votes"], true, "{shown}");
    let created = node.call("POST", invitations, invitations, &json!({ "uses": 2 }), 201).await;
    let path = format!("{invitations}/{}", created["id"].as_str().unwrap());
    node.call("DELETE", &path, invitation, &nothing, 204).await;
    node.call("DELETE", &path, invitation, &nothing, 404).await;
    node.call("GET", ca, ca, &nothing, 200).await;
    node.call("POST", rotate, rotate, &nothing, 200).await;
    let member = "/cluster/v1/nodes/{node_id}";
    let lead = "/cluster/v1/nodes/{node_id}/lead";
    node.call("DELETE", "/cluster/v1/nodes/1", member, &nothing, 409).await;
    node.call("DELETE", "/cluster/v1/nodes/9", member, &nothing, 404).await;
    node.call("POST", "/cluster/v1/nodes/1/lead", lead, &nothing, 202).await;
    node.node.raise_to(versions::V4).await;
    let labels = "/cluster/v1/nodes/{node_id}/labels";
    let change = json!({ "labels": { "role": "db" } });
    node.call("PATCH", "/cluster/v1/nodes/1/labels", labels, &change, 200).await;
}

#[tokio::test]
async fn answers_about_requests_are_as_described() {
    let node = Described::start().await;
    let nothing = Value::Null;
    let requests = "/api/v1/requests";
    let sleeper = json!({ "type": "sleeper", "args": { "ms": "60000" } });
    let created = node.call("POST", requests, requests, &sleeper, 201).await;
    node.call("POST", requests, requests, &json!({ "type": "nosuch" }), 400).await;
    let id = created["id"].as_str().unwrap();
    let plan = "/cluster/v1/requests";
    node.call("POST", &format!("{plan}?dry_run"), plan, &sleeper, 200).await;
    for path in ["/api/v1/requests", "/api/v1/request-list", "/api/v1/status/running"] {
        node.call("GET", path, path, &nothing, 200).await;
    }
    for pattern in [
        "/api/v1/requests/{request_id}",
        "/api/v1/requests/{request_id}/job-chain",
        "/api/v1/requests/{request_id}/log",
        "/cluster/v1/requests/{request_id}",
        "/cluster/v1/requests/{request_id}/outline",
        "/cluster/v1/requests/{request_id}/tries",
        "/cluster/v1/requests/{request_id}/artifacts",
    ] {
        node.call("GET", &pattern.replace("{request_id}", id), pattern, &nothing, 200).await;
        let unknown = pattern.replace("{request_id}", "9m4e2mr0ui3e8a215n4g");
        node.call("GET", &unknown, pattern, &nothing, 404).await;
    }
    let pause = "/cluster/v1/requests/{request_id}/pause";
    node.call("PUT", &pause.replace("{request_id}", id), pause, &nothing, 200).await;
    node.call("PUT", "/api/v1/requests/x/finish", "/api/v1/requests/{request_id}/finish", &nothing, 410)
        .await;
}

#[tokio::test]
async fn answers_about_processes_are_as_described() {
    let node = Described::start().await;
    let nothing = Value::Null;
    let action =
        json!({ "run": { "path": "/bin/true", "user": "u", "env": [{ "name": "A", "value": "1" }] } });
    let lrp = json!({
        "process_guid": "p", "domain": "d", "rootfs": "preloaded:x", "instances": 1, "ports": [8080],
        "routes": { "router": [1] }, "action": action,
    });
    let lrps = "/v1/desired_lrps";
    let tasks = "/v1/tasks";
    node.call("POST", lrps, lrps, &lrp, 201).await;
    node.call("POST", lrps, lrps, &lrp, 409).await;
    node.call("POST", lrps, lrps, &json!({}), 400).await;
    let task = json!({ "task_guid": "t", "domain": "d", "rootfs": "preloaded:x", "action": action });
    node.call("POST", tasks, tasks, &task, 201).await;
    let summaries = "/cluster/v1/lrps";
    let endpoints = "/cluster/v1/endpoints";
    for path in
        [lrps, tasks, summaries, endpoints, "/v1/actual_lrps", "/v1/cells", "/v1/domains", "/v1/version"]
    {
        node.call("GET", path, path, &nothing, 200).await;
    }
    for (path, pattern) in [
        ("/v1/desired_lrps/p", "/v1/desired_lrps/{process_guid}"),
        ("/v1/actual_lrps/p", "/v1/actual_lrps/{process_guid}"),
        ("/v1/actual_lrps/p/index/0", "/v1/actual_lrps/{process_guid}/index/{index}"),
        ("/v1/tasks/t", "/v1/tasks/{task_guid}"),
        ("/cluster/v1/lrps/p/explain", "/cluster/v1/lrps/{process_guid}/explain"),
        ("/cluster/v1/endpoints/P", "/cluster/v1/endpoints/{service}"),
        ("/cluster/v1/endpoints/p?format=traefik", "/cluster/v1/endpoints/{service}"),
        ("/cluster/v1/endpoints/p?format=prometheus", "/cluster/v1/endpoints/{service}"),
    ] {
        node.call("GET", path, pattern, &nothing, 200).await;
    }
    let index = "/v1/actual_lrps/{process_guid}/index/{index}";
    node.call("GET", "/v1/actual_lrps/p/index/7", index, &nothing, 404).await;
    node.call("GET", "/v1/tasks/a%2Fb", "/v1/tasks/{task_guid}", &nothing, 404).await;
}

#[tokio::test]
async fn answers_about_versions_are_as_described() {
    let node = Described::start().await;
    let nothing = Value::Null;
    let lrp = json!({
        "domain": "d", "rootfs": "preloaded:x", "instances": 1, "ports": [8080], "health": { "http": "/" },
        "action": { "run": { "path": "/bin/true", "user": "u" } }, "routes": { "names": ["p"] },
    });
    let path = "/cluster/v1/lrps/p";
    let pattern = "/cluster/v1/lrps/{process_guid}";
    node.call("PUT", path, pattern, &lrp, 409).await;
    node.node.raise_to(versions::UPDATES).await;
    node.call("PUT", path, pattern, &json!({ "instance": 1 }), 400).await;
    node.call("PUT", &format!("{path}?plan"), pattern, &lrp, 200).await;
    node.call("PUT", path, pattern, &lrp, 202).await;
    for (method, call, status) in [
        ("GET", "versions", 200),
        ("GET", "explain", 200),
        ("POST", "promote", 409),
        ("POST", "revert", 409),
        ("POST", "restart", 202),
    ] {
        let pattern = format!("{pattern}/{call}");
        node.call(method, &format!("{path}/{call}"), &pattern, &nothing, status).await;
        if call != "promote" {
            node.call(method, &format!("/cluster/v1/lrps/none/{call}"), &pattern, &nothing, 404).await;
        }
    }
}

#[tokio::test]
async fn responses_about_volumes_are_as_described() {
    let node = Described::start().await;
    node.node.raise_to(versions::V4).await;
    step(&node.node.cluster, "announce", None, "").await.unwrap();
    let nothing = Value::Null;
    let cell = json!({ "cell": "cell-1" });
    let all = "/cluster/v1/volumes";
    let path = "/cluster/v1/volumes/a";
    let pattern = "/cluster/v1/volumes/{volume}";
    node.call("GET", path, pattern, &nothing, 404).await;
    node.call("PUT", path, pattern, &cell, 200).await;
    node.call("POST", &format!("{path}/move"), &format!("{pattern}/move"), &cell, 200).await;
    node.call("GET", all, all, &nothing, 200).await;
    node.call("DELETE", path, pattern, &nothing, 202).await;
    node.call("PUT", path, pattern, &cell, 409).await;
}
