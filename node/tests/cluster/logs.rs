//! The logs of nodes name the HTTP request, the command and the instance that a line belongs to.

use std::fs;

use capstan_model::machine::versions;
use capstan_node::work::instance::processes::CellDirectories;

use crate::harness::{
    Cluster, Node, Plan,
    lrps::{GUID, desire, node_of, running, serving},
    until,
    wire::Wire,
};

/// Waits for a line with all these parts.
async fn line_with(node: &Node, parts: &[&str]) -> String {
    let has_all = |line: &&str| parts.iter().all(|part| line.contains(part));
    let what = format!("{parts:?} in the log of node {}", node.id);
    until(&what, async || node.log().lines().find(has_all).map(str::to_owned)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_http_request_has_its_id_in_the_logs_of_two_nodes() {
    let log = r#"access = true, level = "info,capstan_node::actors::host::cell=debug,capstan_raft_store::write=debug""#;
    let mut cluster = Cluster::start_as(Plan { log: Some(log), ..Plan::default() }).await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    desire(&mut cluster, &serving(1)).await;
    let cell = node_of(&running(&mut cluster, 1, |_| true).await[0]);
    let called = cluster.others(cell)[0];
    line_with(cluster.node(cell), &["instance{lrp=some-app index=0}", "starting"]).await;
    let proposed = line_with(cluster.running(), &["path=/v1/desired_lrps}:command{id=", "proposed"]).await;
    let command = proposed.split(':').find(|span| span.starts_with("command{")).unwrap();
    line_with(cluster.node(cell), &[command, "applied"]).await;

    let output = CellDirectories::of(&cluster.node(cell).data).output_of(GUID, 0);
    fs::rename(&output, output.with_extension("moved")).unwrap();
    fs::write(&output, "not a directory").unwrap();
    let path = format!("/v1/actual_lrps/{GUID}/index/0/logs");
    let mut wire = Wire::to(cluster.node(called).http);
    let failed = wire.call("GET", &format!("{path}?token=hunter2"), &[], b"").await.unwrap();
    let id = failed.header("x-request-id").unwrap();
    assert!(failed.status == 500 && failed.text().contains(id), "{}", failed.text());
    line_with(cluster.node(cell), &[id, &format!("node={called}"), "cannot read the output"]).await;
    line_with(cluster.node(called), &[id, "ERROR", &format!("the output on node {cell}")]).await;
    line_with(cluster.node(called), &[id, "method=GET", &path, "status=500", "client=127.0.0.1:"]).await;
    assert!(!cluster.node(called).log().contains("hunter2"));

    let named = wire.call("GET", "/health", &[("X-Request-Id", "of-the-proxy")], b"").await.unwrap();
    assert_eq!(named.header("x-request-id"), Some("of-the-proxy"));
    cluster.end().await;
}
