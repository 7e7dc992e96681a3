//! Makes secrets, triggers, and requests in the steps format. The specs are in `specs/`.

use serde_json::json;

use super::content::{decide, in_state, push, start};
use crate::{
    cluster::compat::Caller,
    harness::{between, cli::User, until},
};

const PIPELINE: [(&str, &str); 2] =
    [("pipeline.yaml", include_str!("specs/pipeline.yaml")), ("notes.txt", "notes")];
const TRANSIENT: [(&str, &str); 2] = [
    ("shared.yaml", include_str!("specs/shared.yaml")),
    ("unbuildable.yaml", include_str!("specs/unbuildable.yaml")),
];

/// Runs `pipeline` to its end, which leaves the start of a trigger pending. Returns that request, and one
/// that waits in a workspace.
pub(super) async fn begin(admin: &Caller) -> [String; 2] {
    for (name, value) in [("db", "first value"), ("db", "correct-horse"), ("hook", "hook-secret")] {
        admin.done("PUT", &format!("/cluster/v1/secrets/shop/{name}"), value).await;
    }
    push(admin, &[PIPELINE, TRANSIENT].concat()).await;
    declared(admin, "unbuildable/ended").await;
    let complete = start(admin, "pipeline", json!({ "version": "6" })).await;
    decide(admin, &complete, "gate", ("approve", "")).await;
    in_state(admin, &complete, "COMPLETE").await;
    let shared = start(admin, "shared", json!({})).await;
    waits_for_approval(admin, &shared).await;
    [complete, shared]
}

/// Ends the request in the workspace, which would not survive a restart, and rotates the key of secrets.
pub(super) async fn finish(admin: &Caller, shared: &str) {
    decide(admin, shared, "gate", ("approve", "")).await;
    in_state(admin, shared, "COMPLETE").await;
    admin.done("POST", "/cluster/v1/secrets/rotate", "").await;
}

/// Starts requests that wait for an approval, for their limit, and for their start time.
pub(super) async fn waiting(admin: &Caller, user: &User) -> [String; 3] {
    push(admin, &PIPELINE).await;
    declared(admin, "pipeline/nightly").await;
    admin.done("POST", "/cluster/v1/triggers/pipeline/nightly/pause", "").await;
    let asks = start(admin, "pipeline", json!({})).await;
    waits_for_approval(admin, &asks).await;
    let queued = start(admin, "pipeline", json!({})).await;
    let later = user.done(&["request", "start", "pipeline", "version=8", "--at", "+87000h"]).await;
    [asks, queued, between(&later, "request ", " ").to_owned()]
}

pub(super) async fn declared(admin: &Caller, trigger: &str) {
    let path = format!("/cluster/v1/triggers/{trigger}");
    until("a trigger", async || admin.get(&path).await["kind"].is_string().then_some(())).await;
}

pub(super) async fn waits_for_approval(admin: &Caller, request: &str) {
    let path = format!("/cluster/v1/requests/{request}");
    until("a step that waits for an approval", async || {
        (!admin.get(&path).await["awaiting"].as_array()?.is_empty()).then_some(())
    })
    .await;
}
