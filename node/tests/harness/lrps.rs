//! The long-running processes of the tests, and calls for them.

use std::net::SocketAddr;

use capstan_client::receptor::{ActualLrp, ActualLrpState, Task, TaskState};
use nix::{errno::Errno, sys::signal::kill, unistd::Pid};
use serde_json::{Value, json};

use super::{
    Cluster,
    cli::{Ran, User},
    until,
    wire::Wire,
};

/// The guid of the LRP in these functions.
pub(crate) const GUID: &str = "some-app";

/// Serves its directory over HTTP. The file `pid` has its process id.
pub(crate) const SERVES: &str = "echo $$ > pid; exec python3 -m http.server $CAPSTAN_PORT_8080";

/// A script for /bin/sh. Without root, the name of the user has no effect.
pub(crate) fn script(text: &str) -> Value {
    json!({ "run": { "path": "/bin/sh", "args": ["-c", text], "user": "nobody" } })
}

/// An LRP that runs [`SERVES`].
pub(crate) fn serving(instances: u32) -> Value {
    json!({
        "process_guid": GUID,
        "domain": "tests",
        "rootfs": "preloaded:host",
        "instances": instances,
        "memory_mb": 64,
        "ports": [8080],
        "action": script(SERVES),
    })
}

/// Calls a running node, and expects this status.
pub(crate) async fn call(
    cluster: &mut Cluster,
    method: &str,
    path: &str,
    body: &Value,
    status: u16,
) -> Value {
    let body = serde_json::to_vec(body).unwrap();
    let response = Wire::to(cluster.running().http).call(method, path, &[], &body).await.unwrap();
    assert_eq!(response.status, status, "{method} {path}: {}", response.text());
    serde_json::from_slice(&response.body).unwrap_or_default()
}

/// Desires an LRP.
pub(crate) async fn desire(cluster: &mut Cluster, body: &Value) {
    call(cluster, "POST", "/v1/desired_lrps", body, 201).await;
}

/// Runs `capstan lrp apply` with a manifest, through node 1.
pub(crate) async fn apply(cluster: &Cluster, manifest: &Value) -> Ran {
    let file = cluster.directory.path().join("manifest.json");
    std::fs::write(&file, manifest.to_string()).unwrap();
    let ran = User::of(&cluster.addresses(&[1])).run(&["lrp", "apply", file.to_str().unwrap()]).await;
    // A failed test shows it.
    eprintln!("{}{}", ran.out, ran.err);
    ran
}

/// The output of the LRP, through node 1.
pub(crate) async fn logs(cluster: &Cluster) -> String {
    User::of(&cluster.addresses(&[1])).done(&["lrp", "logs", GUID]).await
}

/// The actual instances of the LRP, by index.
pub(crate) async fn actual(cluster: &mut Cluster) -> Vec<ActualLrp> {
    actual_at(cluster.running().http).await
}

/// As [`actual`], from this node.
pub(crate) async fn actual_at(http: SocketAddr) -> Vec<ActualLrp> {
    let path = format!("/v1/actual_lrps/{GUID}");
    let response = Wire::to(http).call("GET", &path, &[], b"").await;
    // Without a leader there is no response.
    let Ok(response) = response else { return vec![] };
    if response.status == 200 { serde_json::from_slice(&response.body).unwrap() } else { vec![] }
}

/// Waits until exactly `count` instances run, and all of them are wanted.
pub(crate) async fn running(
    cluster: &mut Cluster,
    count: usize,
    mut is_wanted: impl FnMut(&ActualLrp) -> bool,
) -> Vec<ActualLrp> {
    until("running instances", async || {
        let actual = actual(cluster).await;
        let is_running = |lrp: &ActualLrp| lrp.state == ActualLrpState::Running && !lrp.evacuating;
        (actual.len() == count && actual.iter().all(|lrp| is_running(lrp) && is_wanted(lrp)))
            .then_some(actual)
    })
    .await
}

/// The process id of an instance, from its own answer.
pub(crate) async fn pid(lrp: &ActualLrp) -> i32 {
    assert_eq!(lrp.ports[0].container_port, 8080, "{lrp:?}");
    let address = format!("{}:{}", lrp.address, lrp.ports[0].host_port).parse().unwrap();
    until("an instance's answer", async || {
        let response = Wire::to(address).call("GET", "/pid", &[], b"").await.ok()?;
        response.text().trim().parse().ok()
    })
    .await
}

/// The process ids of instances.
pub(crate) async fn pids(lrps: &[ActualLrp]) -> Vec<i32> {
    futures::future::join_all(lrps.iter().map(pid)).await
}

/// Waits until all of these processes have ended.
pub(crate) async fn all_dead(pids: &[i32]) {
    until("the end of processes", async || {
        pids.iter().all(|pid| kill(Pid::from_raw(*pid), None) == Err(Errno::ESRCH)).then_some(())
    })
    .await;
}

/// The node that an instance runs on.
pub(crate) fn node_of(lrp: &ActualLrp) -> u64 {
    lrp.cell_id.strip_prefix("cell-").and_then(|node| node.parse().ok()).expect("it runs on a cell")
}

/// Waits until a task has ended.
pub(crate) async fn completed(cluster: &mut Cluster, guid: &str) -> Task {
    let path = format!("/v1/tasks/{guid}");
    until("the end of a task", async || {
        let task = call(cluster, "GET", &path, &Value::Null, 200).await;
        let task: Task = serde_json::from_value(task).unwrap();
        (task.state == TaskState::Completed).then_some(task)
    })
    .await
}
