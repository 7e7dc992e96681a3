//! Changes of members and of the version that depend on what the caller or the leader has seen.

use bytes::Bytes;
use capstan_model::machine::versions::NEWEST;
use capstan_testing::three_nodes::until;
use http::{Request, StatusCode, header::IF_MATCH};
use serde_json::{Value, json};

use crate::node::TestNode;

async fn call(node: &TestNode, request: Request<Bytes>) -> (StatusCode, Value) {
    let response = node.api.call(request).await;
    (response.status(), serde_json::from_slice(response.body()).unwrap())
}

async fn status(node: &TestNode) -> Value {
    let get = Request::get("/cluster/v1/status").body(Bytes::new()).unwrap();
    let (status, body) = call(node, get).await;
    assert_eq!(status, StatusCode::OK);
    body
}

async fn change_version(node: &TestNode, change: &Value) -> (StatusCode, Value) {
    let put = Request::put("/cluster/v1/version").body(change.to_string().into()).unwrap();
    call(node, put).await
}

#[tokio::test]
async fn an_operator_holds_and_finalizes_the_next_version() {
    let node = TestNode::start().await;
    until("the leader knows the next version", || node.cluster.upgrade().is_some()).await;
    let next = status(&node).await["next_version"].clone();
    assert_eq!((&next["to"], &next["missing"], &next["held_by"]), (&json!(NEWEST), &json!([]), &json!([])));
    assert!(next["at"].is_string(), "{next}");

    let held = change_version(&node, &json!({ "hold": true })).await;
    assert_eq!(held, (StatusCode::ACCEPTED, json!({ "version": 1, "to": NEWEST, "held": true })));
    let is_held = || node.cluster.upgrade().is_some_and(|next| !next.held_by.is_empty());
    until("the leader knows that the version is held", is_held).await;
    let next = status(&node).await["next_version"].clone();
    assert_eq!((&next["at"], &next["held_by"]), (&Value::Null, &json!([1])));

    let finalized = change_version(&node, &json!({ "finalize": true })).await;
    assert_eq!(finalized, (StatusCode::ACCEPTED, json!({ "version": 1, "to": NEWEST, "held": false })));
    until("the leader may raise the version", || !is_held()).await;
    node.raise_to(NEWEST).await;
    let raised = status(&node).await;
    assert_eq!((&raised["version"], &raised["next_version"]), (&json!(NEWEST), &Value::Null));
}

#[tokio::test]
async fn a_removal_names_the_members_that_the_caller_has_seen() {
    let node = TestNode::start().await;
    assert_eq!(status(&node).await["members_revision"], Value::Null);
    node.raise().await;
    let revision = status(&node).await["members_revision"].as_u64().unwrap();
    let remove = |revision: u64| {
        let request = Request::delete("/cluster/v1/nodes/1").header(IF_MATCH, format!("\"{revision}\""));
        request.body(Bytes::new()).unwrap()
    };
    // No caller can remove the only voter.
    let (status, refused) = call(&node, remove(revision)).await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("too_few_voters")));
    let (status, refused) = call(&node, remove(revision + 1)).await;
    assert_eq!((status, &refused["code"]), (StatusCode::PRECONDITION_FAILED, &json!("members_changed")));
}
