//! A guardian service keeps the instances of a node while the node restarts.

use std::time::{Duration, Instant};

use capstan_client::{
    EventQuery, ReadOptions,
    cluster::{PastEvent, Verdict},
    receptor::ActualLrp,
};
use capstan_model::machine::versions;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;

use crate::harness::{
    Cluster, Plan,
    beats::Beats,
    cli::User,
    lrps::{GUID, all_dead, call, desire, node_of, pid, pids, running, script, serving},
    until,
};

/// Serves its directory over HTTP, as `SERVES` does, and writes numbered lines without a pause.
const WRITES: &str = "echo $$ > pid; python3 -m http.server $CAPSTAN_PORT_8080 >/dev/null 2>&1 & \
    i=0; while :; do i=$((i+1)); echo line $i; sleep 0.02; done";

/// Starts nodes with guardian services, and an LRP with an instance on each node.
async fn guarded(plan: Plan) -> (Cluster, Vec<ActualLrp>) {
    let mut cluster = Cluster::start_as(Plan { guardians: true, ..plan }).await;
    // Before that, a restart moves the instances.
    cluster.every_status("kept instances", |status| status.version >= Some(versions::UPDATES)).await;
    let mut lrp = serving(3);
    lrp["action"] = script(WRITES);
    desire(&mut cluster, &lrp).await;
    let instances = running(&mut cluster, 3, |_| true).await;
    let mut nodes: Vec<u64> = instances.iter().map(node_of).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, [1, 2, 3], "each cell has one instance");
    (cluster, instances)
}

/// Waits until the restarted node of an instance is a cell again, and has taken the instance over.
async fn taken_over(cluster: &mut Cluster, lrp: &ActualLrp) {
    let client = cluster.node(node_of(lrp)).client();
    until("a cell with its old instance", async || {
        let cells = client.explain_lrp(GUID).await.ok()?.one_more?.cells;
        let cell = cells.into_iter().find(|cell| cell.cell_id == lrp.cell_id)?;
        (cell.verdict == Verdict::Fits && cell.instances == 1).then_some(())
    })
    .await;
}

/// The events of the LRP and its instances that this node has.
async fn events(cluster: &mut Cluster, node: u64) -> Vec<PastEvent> {
    let of_lrp = EventQuery { process: Some(GUID.to_owned()), ..EventQuery::default() };
    cluster.node(node).client().past_events(&of_lrp, ReadOptions::default()).await.unwrap().events
}

/// The whole output of an index.
async fn output(cluster: &Cluster, index: u32) -> String {
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    user.done(&["lrp", "logs", GUID, "--index", &index.to_string()]).await
}

/// Checks that an instance has written every line once, and continues to write.
async fn has_no_gap(cluster: &Cluster, lrp: &ActualLrp) {
    let before = output(cluster, lrp.index).await.lines().count();
    let text = until("more output", async || {
        let text = output(cluster, lrp.index).await;
        (text.lines().count() > before).then_some(text)
    })
    .await;
    assert_eq!(text.matches("Creating container").count(), 1, "the cell repeats its own lines: {text}");
    let numbers = text.lines().filter_map(|line| line.strip_prefix("line ")?.parse::<usize>().ok());
    let numbers: Vec<usize> = numbers.collect();
    assert_eq!(numbers, (1..=numbers.len()).collect::<Vec<_>>(), "a gap or a repeated line");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_outlive_the_restart_of_every_node() {
    let (mut cluster, before) = guarded(Plan::default()).await;
    let pids_before = pids(&before).await;
    let events_before = events(&mut cluster, 1).await;
    let beats = Beats::start(&mut cluster, "0.2", 3).await;
    for lrp in &before {
        beats.all_running(&cluster).await;
        cluster.node(node_of(lrp)).restart().await;
        taken_over(&mut cluster, lrp).await;
        assert_eq!(events(&mut cluster, node_of(lrp)).await, events_before, "a restart changes nothing");
    }
    beats.finish();
    assert_eq!(beats.complete(&mut cluster).await, 0, "a restarting node hands over its jobs");

    assert_eq!(running(&mut cluster, 3, |_| true).await, before);
    assert_eq!(pids(&before).await, pids_before);
    for lrp in &before {
        has_no_gap(&cluster, lrp).await;
    }
    cluster.end().await;
    all_dead(&pids_before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_outlive_a_killed_node_that_returns_in_time() {
    // A cell is silent after six of these periods, so a slow machine has 12 s for the restart.
    let (mut cluster, before) = guarded(Plan { timing: "node_heartbeat = \"2s\"", ..Plan::default() }).await;
    let kept = before[0].clone();
    let pids_before = pids(&before).await;
    let events_before = events(&mut cluster, 1).await;
    let node = cluster.node(node_of(&kept));
    node.kill();
    node.start();
    node.ready().await;
    taken_over(&mut cluster, &kept).await;
    assert_eq!(events(&mut cluster, node_of(&kept)).await, events_before);
    assert_eq!(running(&mut cluster, 3, |_| true).await, before);
    assert_eq!(pids(&before).await, pids_before);
    has_no_gap(&cluster, &kept).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_instance_that_was_replaced_gets_its_own_stop_delay() {
    let mut cluster = Cluster::start_as(Plan { guardians: true, ..Plan::default() }).await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    let path = format!("/cluster/v1/lrps/{GUID}");
    let mut lrp = serving(1);
    lrp["stop"] = json!({ "after": "9s" });
    call(&mut cluster, "PUT", &path, &lrp, 202).await;
    let old = running(&mut cluster, 1, |_| true).await.remove(0);
    let old_pid = pid(&old).await;
    // Only its replacement gets this rule.
    lrp["stop"] = json!({ "after": "0s" });
    call(&mut cluster, "PUT", &path, &lrp, 202).await;
    cluster.node(node_of(&old)).kill();
    running(&mut cluster, 1, |lrp| lrp.instance_guid != old.instance_guid).await;

    let returned = Instant::now();
    cluster.node(node_of(&old)).start();
    all_dead(&[old_pid]).await;
    assert!(returned.elapsed() >= Duration::from_secs(9), "it ended after {:?}", returned.elapsed());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_for_good_ends_its_instances() {
    // Each cell has room for one instance, so no other cell takes that of the stopped node.
    let (mut cluster, before) = guarded(Plan { cell: ", memory_mb = 100", ..Plan::default() }).await;
    let stopped = before[0].clone();
    let stopped_pid = pid(&stopped).await;
    let others = pids(&before[1..]).await;
    let node = cluster.node(node_of(&stopped));
    node.signal(Signal::SIGTERM);
    until("the handover", async || (node.logged("stopping: SIGTERM") > 0).then_some(())).await;
    // The second signal ends the wait for another cell.
    node.stop().await;
    all_dead(&[stopped_pid]).await;
    for pid in others {
        assert_eq!(kill(Pid::from_raw(pid), None), Ok(()), "instances on other nodes run on");
    }

    // The guardian serves the next start of the node.
    let node = cluster.node(node_of(&stopped));
    node.start();
    node.ready().await;
    let is_new = |lrp: &ActualLrp| lrp.index != stopped.index || lrp.instance_guid != stopped.instance_guid;
    let after = running(&mut cluster, 3, is_new).await;
    assert_eq!(after[0].crash_count, 0, "the end of a node is not a crash");
    assert_ne!(pid(&after[0]).await, stopped_pid);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_guardian_service_a_restart_moves_the_instances() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(1)).await;
    let first = running(&mut cluster, 1, |_| true).await.remove(0);
    let first_pid = pid(&first).await;
    cluster.node(node_of(&first)).restart().await;
    all_dead(&[first_pid]).await;
    let second = running(&mut cluster, 1, |lrp| lrp.instance_guid != first.instance_guid).await.remove(0);
    assert_eq!((second.crash_count, second.cell_id != first.cell_id), (0, true), "{second:?}");
    cluster.end().await;
}
