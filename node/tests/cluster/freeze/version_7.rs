//! Makes what cluster version 7 added: releases that the cluster executes, backups in a repository, the rules of the
//! private network, a pause that outlasts its trigger, and held alerts.

use serde_json::{Value, json};

use super::{content::push, pipelines::declared, updates::reaches};
use crate::{
    cluster::compat::{Caller, LEDGER, LEDGER_ENTRY, MOUNTED_REPOSITORY, REPOSITORY_PASSWORD, WAITING_STACK},
    harness::until,
};

/// The guids of the LRPs in this module whose versions do not change later.
pub(super) const GUIDS: [&str; 2] = ["confined", "ledger-db"];
/// Reads whose responses depend neither on the time nor on the nodes.
pub(super) const READS: [&str; 3] = [
    "/cluster/v1/compose/ledger/releases/1",
    "/cluster/v1/backups/catalog?subject=stack/ledger",
    "/cluster/v1/volumes/ledger-data/backup",
];

const REMOVED_SPEC: (&str, &str) = ("removed.yaml", include_str!("specs/removed.yaml"));

/// Needs the project `outlet` and the ingress, and a drained node 2.
pub(super) async fn fill(admin: &Caller) {
    options(admin).await;
    pause_outlasts_its_trigger(admin).await;
    admin.done("POST", "/cluster/v1/nodes/2/drain?hold_alerts_seconds=3600", "").await;
    deploy_ledger(admin).await;
    back_up(admin).await;
}

/// Sets the new options of the cluster, the ingress, a project and a manifest.
async fn options(admin: &Caller) {
    admin.done("PUT", "/cluster/v1/settings/mapped_ports", "logged").await;

    let mut ingress = admin.get("/cluster/v1/ingress/config").await;
    ingress["tcp_ports"] = json!([7000, 7001]);
    admin.done("PUT", "/cluster/v1/ingress/config", ingress).await;

    let project = json!({
        "allow_volume_removal": true, "egress": ["10.0.5.0/24"], "enforce_diego_fields": true,
        "mapped_ports": "closed", "tcp_ports": [7001],
    });
    admin.done("PATCH", "/cluster/v1/projects/outlet", project).await;

    // Without instances, no node pulls the image.
    let confined = json!({
        "instances": 0, "image": format!("registry.invalid/shop:7@sha256:{}", "0".repeat(64)),
        "ports": [5432], "egress": ["10.0.5.0/24:443"], "max_pids": 64,
        "check_definition": { "checks": [{ "tcp_check": { "port": 5432 } }] },
    });
    admin.done("PUT", "/cluster/v1/lrps/confined", confined).await;
    reaches(admin, "confined", "complete", 1).await;
}

async fn pause_outlasts_its_trigger(admin: &Caller) {
    let before = admin.get("/cluster/v1/specs/current").await;
    push(admin, &[REMOVED_SPEC]).await;
    declared(admin, "removed/yearly").await;
    admin.done("POST", "/cluster/v1/triggers/removed/yearly/pause", "").await;

    let specs = admin.get("/cluster/v1/specs/current").await;
    let current = specs["version"].to_string();
    let files = json!({ "files": before["files"] });
    admin.done_with("PUT", "/cluster/v1/specs", &[("If-Match", &current)], files).await;
}

/// Deploys two releases of a stack, whose service writes one file to its volume.
async fn deploy_ledger(admin: &Caller) {
    admin.done("PUT", "/cluster/v1/volumes/ledger-data", json!({ "cell": "cell-1" })).await;
    for (number, version) in [(1, None), (2, Some(1))] {
        let script =
            format!("test -e data/entry || echo {LEDGER_ENTRY} >data/entry; exec sleep 10000{number}");
        let manifest = json!({ "run": script, "volumes": [{ "name": "ledger-data", "path": "data" }] });
        begin_release(admin, "ledger", manifest, version).await;
        until("a release that has succeeded", async || {
            let release = admin.get(&format!("{LEDGER}/releases/{number}")).await;
            (release["result"] == "succeeded").then_some(())
        })
        .await;
    }
}

/// Begins a release that waits for the lost worker.
pub(super) async fn release_waits(admin: &Caller) {
    let manifest = json!({ "run": "exec sleep 100000", "where": { "role": "gpu" } });
    begin_release(admin, "waiting", manifest, None).await;
    until("a release that has created its service", async || {
        admin.get(WAITING_STACK).await["running"]["db"].is_object().then_some(())
    })
    .await;
}

/// Hands the cluster a release of the stack's only service, `db`, whose LRP has this version.
async fn begin_release(admin: &Caller, stack: &str, mut manifest: Value, version: Option<u32>) {
    let guid = format!("{stack}-db");
    manifest["name"] = json!(guid);
    manifest["domain"] = json!(stack);
    manifest["annotation"] = json!(r#"{"compose_service":"db"}"#);
    manifest["update"] = json!({ "healthy_for": "1s" });

    let lock = format!("/cluster/v1/compose/{stack}/locks/ticket{}", version.unwrap_or(0));
    admin.done("PUT", &lock, json!({ "operation": "up" })).await;
    let receipt = admin.done("POST", &format!("{lock}/manifests"), manifest).await;
    let step = json!({
        "service": "db", "guid": guid, "action": "start", "manifest": receipt["id"], "version": version,
        "deadline_secs": 3600,
    });
    let plan = json!({ "steps": [step], "wait_secs": 60 });
    let release = json!({ "plan": plan, "atomic": true, "message": "Größe 🦀", "commit": "0123abc" });
    admin.done("POST", &format!("{lock}/release"), release).await;
}

/// Saves the stack and then the cluster. Backups end up disabled, because later tests lack the repository at this path.
async fn back_up(admin: &Caller) {
    let policy = json!({ "method": "live", "every_seconds": 7200 });
    admin.done("PUT", "/cluster/v1/volumes/ledger-data/backup", policy).await;
    let repository = json!({ "repository": MOUNTED_REPOSITORY, "password": REPOSITORY_PASSWORD });
    admin.done("PUT", "/cluster/v1/backups/repository", repository).await;

    for subject in ["stack/ledger", "cluster"] {
        let job = admin
            .done("POST", "/cluster/v1/backups/jobs", json!({ "kind": "backup", "subject": subject }))
            .await;
        let path = format!("/cluster/v1/backups/jobs/{}", job["number"]);
        let ended = until("the end of a backup", async || {
            let job = admin.get(&path).await;
            (job["ended"] == true).then_some(job)
        })
        .await;
        assert!(ended["failure"].is_null(), "{ended}");
    }

    admin.done("DELETE", "/cluster/v1/backups/repository", "").await;
    until("the end of all jobs of the backups", async || {
        let overview = admin.get("/cluster/v1/backups").await;
        overview["jobs"].as_array()?.iter().all(|job| job["ended"] == true).then_some(())
    })
    .await;
}
