//! Makes LRPs with versions. Their last updates are complete, wait, continue or have failed.

use serde_json::{Value, json};

use super::content::run;
use crate::{cluster::compat::Caller, harness::until};

/// The guids of all LRPs in this module.
pub(super) const GUIDS: [&str; 5] = ["updated", "waits", "rolls", "halted", "reverted"];

/// A command that runs until it is stopped.
const SLEEPS: &str = "exec sleep 100000";

/// Stores every member that versions and updates can have. Afterwards `waits` and `updated` wait for a
/// promotion, `rolls` finds no cell for its new version, and the new version of `halted` has failed.
pub(super) async fn begin(admin: &Caller) {
    // Without instances, nothing has to respond to these checks.
    for (version, health) in [(1, json!({ "http": "/ready", "port": 9000 })), (2, json!({ "tcp": 8080 }))] {
        let manifest = json!({ "instances": 0, "ports": [8080, 9000], "health": health });
        apply(admin, "updated", SLEEPS, manifest).await;
        reaches(admin, "updated", "complete", version).await;
    }
    let with_all_rules = json!({
        "instances": 1, "ports": [8080], "routes": { "names": ["updated", "shop"] },
        "stop": { "after": "1s", "within": "2s" },
        "update": {
            "order": "stop-first", "at_once": 2, "healthy_for": "500ms", "canaries": 1,
            "promote_after": "720h", "within": "24h", "on_failure": "stop",
        },
    });
    apply(admin, "updated", SLEEPS, with_all_rules).await;
    reaches(admin, "updated", "waiting", 3).await;

    for (guid, instances) in [("waits", 2), ("rolls", 1), ("halted", 1)] {
        create(admin, guid, instances).await;
    }
    let canary = json!({ "update": { "healthy_for": "0s", "canaries": 1 } });
    apply(admin, "waits", "echo new; exec sleep 100000", canary).await;
    reaches(admin, "waits", "waiting", 2).await;

    let unplaced = json!({ "rootfs": "preloaded:nowhere", "update": { "within": "24h" } });
    apply(admin, "rolls", SLEEPS, unplaced).await;
    until("an update that finds no cell", async || {
        let update = last_update(admin, "rolls").await;
        (!update["waits_for"].as_str()?.is_empty()).then_some(())
    })
    .await;

    // A crash has to come before the instance counts as healthy.
    let halts = json!({ "update": { "order": "stop-first", "healthy_for": "5s", "on_failure": "stop" } });
    apply(admin, "halted", "exit 3", halts).await;
    reaches(admin, "halted", "halted", 2).await;
}

/// Promotes, restarts and reverts `updated`. A new version of `reverted` fails, and the LRP returns to its
/// first one.
pub(super) async fn finish(admin: &Caller) {
    for (change, body, version) in [("promote", "", 3), ("restart", "", 4), ("revert", r#"{"to":3}"#, 3)] {
        admin.done("POST", &format!("/cluster/v1/lrps/updated/{change}"), body).await;
        reaches(admin, "updated", "complete", version).await;
    }
    create(admin, "reverted", 1).await;
    apply(admin, "reverted", "exit 3", json!({ "update": { "healthy_for": "5s" } })).await;
    reaches(admin, "reverted", "complete", 1).await;
}

/// Creates an LRP, and waits until its first version is complete.
async fn create(admin: &Caller, guid: &str, instances: u32) {
    let manifest = json!({ "instances": instances, "update": { "healthy_for": "0s" } });
    apply(admin, guid, SLEEPS, manifest).await;
    reaches(admin, guid, "complete", 1).await;
}

/// Applies a manifest with this command for the shell.
async fn apply(admin: &Caller, guid: &str, command: &str, mut manifest: Value) {
    manifest["domain"] = json!("apps");
    manifest["action"] = run("sh", &["-c", command]);
    admin.done("PUT", &format!("/cluster/v1/lrps/{guid}"), manifest).await;
}

/// Waits until the last update of an LRP leads to this version, and has reached this stage.
pub(super) async fn reaches(admin: &Caller, guid: &str, stage: &str, version: u32) {
    until(&format!("version {version} of {guid} to be {stage}"), async || {
        let update = last_update(admin, guid).await;
        (update["stage"] == stage && update["version"] == version).then_some(())
    })
    .await;
}

async fn last_update(admin: &Caller, guid: &str) -> Value {
    admin.get(&format!("/cluster/v1/lrps/{guid}/versions")).await["update"].take()
}
