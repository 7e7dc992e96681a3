//! Makes what cluster version 6 added: a compose stack, options of access and routes, a superseded request, and
//! an outage with a stranded instance and an incident. The specs are in `specs/`.

use serde_json::{Value, json};

use super::{
    content::{in_state, push, start},
    pipelines::{declared, waits_for_approval},
    updates::reaches,
};
use crate::{
    cluster::compat::{ALERT, Caller, STACK},
    harness::{Node, until},
};

/// The guids of all LRPs in this module.
pub(super) const GUIDS: [&str; 5] = ["routed", "activated", "one-off", SERVICE, STRANDED];
/// The only service of the compose stack.
const SERVICE: &str = "stack-web";
const STRANDED: &str = "stranded";

const SPECS: [(&str, &str); 3] = [
    ("latest-wins.yaml", include_str!("specs/latest-wins.yaml")),
    ("on-worker.yaml", include_str!("specs/on-worker.yaml")),
    ("alert.yaml", include_str!("specs/alert.yaml")),
];

/// Needs the project `mall`, its issuer and the ingress. Returns a superseded request with a failed group, and
/// its successor, which waits for an approval.
pub(super) async fn fill(admin: &Caller) -> [String; 2] {
    options(admin).await;
    processes(admin).await;
    push(admin, &SPECS).await;
    declared(admin, "alert/down").await;
    let superseded = start(admin, "latest-wins", json!({})).await;
    waits_for_approval(admin, &superseded).await;
    let latest = start(admin, "latest-wins", json!({})).await;
    in_state(admin, &superseded, "STOPPED").await;
    waits_for_approval(admin, &latest).await;
    stack(admin, &latest).await;
    [superseded, latest]
}

/// Sets the new options of the cluster, a project, the issuer and the ingress.
async fn options(admin: &Caller) {
    admin.done("PUT", "/cluster/v1/settings/instance_volume_minutes", "30").await;
    admin.done("POST", "/cluster/v1/projects", json!({ "name": "outlet" })).await;
    admin.done("PATCH", "/cluster/v1/projects/outlet", json!({ "sources": ["mall"] })).await;

    let mut issuers = admin.get("/cluster/v1/auth/issuers").await;
    issuers["company"]["client_secret"] = json!("shop/hook");
    issuers["company"]["name_claim"] = json!("oid");
    admin.done("PUT", "/cluster/v1/auth/issuers", issuers).await;

    let mut ingress = admin.get("/cluster/v1/ingress/config").await;
    ingress["trusted_proxies"] = json!(["10.0.0.0/8"]);
    ingress["tls_offload"] = json!(true);
    ingress["hooks_host"] = json!("hooks.corp.example.com");
    ingress["ui_host"] = json!("ui.corp.example.com");
    admin.done("PUT", "/cluster/v1/ingress/config", ingress).await;
}

/// Creates LRPs with the new fields of manifests. Without instances, no cell pulls the image or opens a port.
async fn processes(admin: &Caller) {
    admin.done("PUT", "/cluster/v1/volumes/uploads", json!({ "cell": "cell-1" })).await;
    admin.done("PUT", "/cluster/v1/volumes/copy", json!({ "cell": "cell-1" })).await;
    let hosts = json!([
        { "host": "rpc.corp.example.com", "protocol": "http2", "allow": ["10.0.0.0/8"] },
        { "host": "old.corp.example.com", "redirect": "rpc.corp.example.com" },
    ]);
    let routed = json!({
        "instances": 0, "run": "exec sleep 100000", "ports": [8080], "routes": { "hosts": hosts },
        "health": { "http": "/ready" }, "health_host": "rpc.corp.example.com",
        "volumes": [{ "name": "uploads", "path": "uploads" }], "overlap": true,
    });
    let activated = json!({
        "instances": 0, "run": ["serve"], "ports": [8081], "publish": ["8081:8081"],
        "sockets": { "web": 8081 },
    });
    // With `image_volumes`, no node has to read the configuration of the image.
    let one_off = json!({
        "instances": 0, "image": format!("registry.invalid/shop:7@sha256:{}", "0".repeat(64)),
        "like_docker": true, "image_volumes": [],
        "volumes": [{ "name": "uploads", "path": "/data" }, { "name": "copy", "path": "/copy" }],
        "one_off": { "unmounted": ["/data/conf"], "compare": true, "replace": { "/data": "/copy" } },
    });
    for (guid, manifest) in GUIDS.into_iter().zip([routed, activated, one_off]) {
        admin.done("PUT", &format!("/cluster/v1/lrps/{guid}"), manifest).await;
        reaches(admin, guid, "complete", 1).await;
    }
}

/// Writes a compose stack as a step of this request would. Its first release has succeeded, and its second has
/// failed.
async fn stack(admin: &Caller, request: &str) {
    let mount = json!({ "volume": "uploads", "subpath": "web", "path": "/data" });
    let task = json!({
        "rootfs": "preloaded:host", "cell_id": "cell-1", "output_since": "2027-01-01T00:00:00Z",
        "failure": "exit status 3",
    });
    let mut record = json!({
        "services": { "web": { "profiles": ["shop"], "mounts": [mount] } },
        "volumes": { "uploads": { "kind": "named", "source": "uploads" } },
        "tasks": { "migrate": task },
        "builds": { "stack-web": { "rootfs": "preloaded:host", "sources": "0123abcd" } },
    });
    let mut releases: Vec<Value> = Vec::new();
    for (number, result) in [(1_u32, "succeeded"), (2, "failed")] {
        let manifest = json!({
            "instances": 0, "domain": "stack", "run": format!("echo {number}"), "ports": [8080],
            "annotation": r#"{"compose_service":"web"}"#, "routes": { "hosts": ["stack.corp.example.com"] },
        });
        admin.done("PUT", &format!("/cluster/v1/lrps/{SERVICE}?request={request}"), manifest).await;
        reaches(admin, SERVICE, "complete", number).await;
        let stack = admin.get(STACK).await;
        releases.push(json!({
            "number": number, "commit": "0123abc", "message": "Größe 🦀", "request": request,
            "result": result, "services": stack["running"], "tasks": ["migrate"],
        }));
        record["revision"] = stack["record"]["revision"].clone();
        record["releases"] = json!(releases);
        admin.done("PUT", STACK, &record).await;
    }
}

/// Kills the worker while it runs an instance and a step that no other machine can take. The instance stays
/// stranded, and its incident stays open, until the worker returns. Returns the request whose try was lost.
pub(super) async fn worker_is_lost(admin: &Caller, worker: &mut Node) -> String {
    // This wait uses log time. A cluster that opens the data a year later would forget the worker at once.
    admin.done("PUT", "/cluster/v1/settings/forget_after_hours", "0").await;
    let manifest = json!({
        "run": "exec sleep 100000", "ports": [8080], "routes": { "names": [STRANDED] },
        "where": { "role": "gpu" }, "update": { "healthy_for": "0s" },
    });
    admin.done("PUT", &format!("/cluster/v1/lrps/{STRANDED}"), manifest).await;
    reaches(admin, STRANDED, "complete", 1).await;
    let lost = start(admin, "on-worker", json!({})).await;
    let path = format!("/cluster/v1/requests/{lost}");
    // A try counts as running while it is only offered to the worker, and would then wait for another machine.
    until("the output of a step on the worker", async || {
        let tries = admin.get(&format!("{path}/tries")).await;
        let running = tries.as_array()?.iter().find(|job_try| job_try["state"] == "RUNNING")?;
        let output = format!("{path}/jobs/{}/output", running["job"].as_str()?);
        let response = admin.call("GET", &output, &[], "").await.ok()?;
        response.text().contains("started").then_some(())
    })
    .await;

    worker.kill();
    in_state(admin, &lost, "FAIL").await;
    until("the alert about an incident", async || {
        (admin.get(ALERT).await["last"]["state"] == "COMPLETE").then_some(())
    })
    .await;
    lost
}
