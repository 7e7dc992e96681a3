//! Makes a worker, labels, volumes, and the LRPs that use them.

use std::fs;

use capstan_client::cluster::InvitationCreate;
use serde_json::json;

use super::updates::reaches;
use crate::{
    cluster::compat::{Caller, WORKER},
    harness::Cluster,
};

/// The guids of all LRPs in this module.
pub(super) const GUIDS: [&str; 3] = ["pinned", "contained", "system"];

/// Starts a placed worker. It is reserved, so it gets only work that names its label.
pub(super) async fn worker_joins(cluster: &mut Cluster, id: u64) {
    let labels = [("role".to_owned(), "gpu".to_owned())].into();
    let invitation = InvitationCreate { worker: true, reserved: true, labels, ..InvitationCreate::default() };
    let token = cluster.running().client().invite(&invitation).await.unwrap().token;
    cluster.join_worker(id, &token).await;
}

/// Ends the processes of the killed worker, and moves its data to the stored directory.
pub(super) fn store_worker(cluster: &mut Cluster, id: u64) {
    let stored = cluster.directory.path().join(WORKER);
    let worker = cluster.worker(id);
    worker.stop_guardian();
    fs::create_dir(&stored).unwrap();
    fs::rename(&worker.data, stored.join("data")).unwrap();
}

/// Labels a server, and creates LRPs with volumes, files, secrets, a container and selectors.
pub(super) async fn processes(admin: &Caller) {
    let labels = json!({ "name": "first", "labels": { "rack": "r7" } });
    admin.done("PATCH", "/cluster/v1/nodes/1/labels", labels).await;
    for volume in ["data", "unused"] {
        admin.done("PUT", &format!("/cluster/v1/volumes/{volume}"), json!({ "cell": "cell-1" })).await;
    }
    let pinned = json!({
        "run": "exec sleep 100000", "restart": "on-failure", "cell": "cell-1",
        "volumes": [{ "name": "data", "path": "data" }],
        "files": [{ "path": "conf", "text": "Größe" }, { "path": "hook", "base64": "AP8=", "mode": "0755" }],
        "secrets": { "PASSWORD": "shop/db" }, "secret_files": { "hook": "shop/hook" },
        "health": { "command": ["test", "-e", "conf"] }, "update": { "healthy_for": "0s" },
    });
    // Without instances, no cell pulls the image or opens the port.
    let contained = json!({
        "instances": 0, "image": format!("registry.invalid/shop:7@sha256:{}", "0".repeat(64)),
        "run": ["serve"], "user": "1000:1000", "ports": [80], "publish": ["127.0.0.1:8080:80"],
        "network": { "name": "shop" }, "where": { "role": ["gpu", "db"] }, "per_cell": 1,
    });
    let system = json!({
        "run": "exec sleep 100000", "everywhere": { "rack": "r7" }, "update": { "healthy_for": "0s" },
    });
    for (guid, manifest) in GUIDS.into_iter().zip([pinned, contained, system]) {
        admin.done("PUT", &format!("/cluster/v1/lrps/{guid}"), manifest).await;
        reaches(admin, guid, "complete", 1).await;
    }
}
