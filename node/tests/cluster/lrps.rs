//! Long-running processes on real nodes. Instances are replaced when their process or node is
//! killed.

use std::time::Duration;

use capstan_client::receptor::{ActualLrp, ActualLrpState};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

use crate::harness::{
    Cluster,
    lrps::{GUID, actual, actual_at, all_dead, call, desire, node_of, pid, pids, running, script, serving},
    until,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_or_lost_instance_is_replaced() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(1)).await;
    let first = running(&mut cluster, 1, |_| true).await.remove(0);
    let first_pid = pid(&first).await;

    kill(Pid::from_raw(first_pid), Signal::SIGKILL).unwrap();
    let second = running(&mut cluster, 1, |lrp| lrp.instance_guid != first.instance_guid).await.remove(0);
    assert_eq!((second.crash_count, &*second.crash_reason), (1, "Exited with status 137"));
    assert_eq!(second.modification_tag.epoch, first.modification_tag.epoch);
    let second_pid = pid(&second).await;
    assert_ne!(second_pid, first_pid);

    let node = node_of(&second);
    cluster.node(node).kill();
    let third = running(&mut cluster, 1, |lrp| lrp.cell_id != second.cell_id).await.remove(0);
    assert_eq!(third.crash_count, 0, "a lost cell is not a crash");
    assert_ne!(third.modification_tag.epoch, second.modification_tag.epoch);
    let third_pid = pid(&third).await;
    all_dead(&[second_pid]).await;
    cluster.node(node).start();
    cluster.all_ready().await;

    let path = format!("/v1/actual_lrps/{GUID}/index/0");
    call(&mut cluster, "DELETE", &path, &Value::Null, 204).await;
    let fourth = running(&mut cluster, 1, |lrp| lrp.instance_guid != third.instance_guid).await.remove(0);
    assert_eq!(fourth.crash_count, 0, "`lrp kill` is not a crash");
    assert_ne!(pid(&fourth).await, third_pid);
    all_dead(&[third_pid]).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instances_are_as_many_as_desired_and_leave_no_process() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(1)).await;
    running(&mut cluster, 1, |_| true).await;
    let path = format!("/v1/desired_lrps/{GUID}");

    call(&mut cluster, "PUT", &path, &json!({ "instances": 3 }), 204).await;
    let three = running(&mut cluster, 3, |_| true).await;
    let mut nodes: Vec<u64> = three.iter().map(node_of).collect();
    nodes.sort_unstable();
    assert_eq!(nodes, [1, 2, 3], "each cell has one instance");
    let of_three = pids(&three).await;

    call(&mut cluster, "PUT", &path, &json!({ "instances": 1 }), 204).await;
    let left = running(&mut cluster, 1, |_| true).await.remove(0);
    assert_eq!(left.instance_guid, three[0].instance_guid, "the others were retired");
    all_dead(&of_three[1..]).await;

    call(&mut cluster, "DELETE", &path, &Value::Null, 204).await;
    until("the end of all", async || actual(&mut cluster).await.is_empty().then_some(())).await;
    all_dead(&of_three).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_cell_keeps_an_instance_until_another_runs() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(1)).await;
    let first = running(&mut cluster, 1, |_| true).await.remove(0);
    let first_pid = pid(&first).await;

    let node = node_of(&first);
    call(&mut cluster, "POST", &format!("/cluster/v1/nodes/{node}/drain"), &Value::Null, 202).await;
    let second = until("another instance", async || {
        let shown = actual(&mut cluster).await.into_iter().next()?;
        assert_eq!(shown.state, ActualLrpState::Running, "an instance always runs: {shown:?}");
        let is_other = shown.instance_guid != first.instance_guid;
        assert!(!(shown.evacuating && is_other), "only the first is evacuated: {shown:?}");
        is_other.then_some(shown)
    })
    .await;
    assert_ne!(node_of(&second), node);
    pid(&second).await;
    all_dead(&[first_pid]).await;

    // A stopping node evacuates its cell too.
    let node = node_of(&second);
    cluster.node(node).signal(Signal::SIGTERM);
    assert!(cluster.node(node).exit().await.success());
    let third = running(&mut cluster, 1, |_| true).await.remove(0);
    assert_ne!(third.instance_guid, second.instance_guid, "it was handed over before the node ended");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_cell_ends_an_instance_that_was_replaced_meanwhile() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(1)).await;
    let first = running(&mut cluster, 1, |_| true).await.remove(0);
    let first_pid = pid(&first).await;

    let node = node_of(&first);
    let asked = cluster.others(node)[0];
    cluster.node(node).signal(Signal::SIGSTOP);
    let second = until("another instance", async || {
        let found = actual_at(cluster.node(asked).http).await.into_iter().next()?;
        let is_other = found.state == ActualLrpState::Running && found.cell_id != first.cell_id;
        is_other.then_some(found)
    })
    .await;
    pid(&second).await;
    assert_eq!(
        kill(Pid::from_raw(first_pid), None),
        Ok(()),
        "the guardian of a paused node keeps its instances"
    );

    cluster.node(node).signal(Signal::SIGCONT);
    all_dead(&[first_pid]).await;
    let left = running(&mut cluster, 1, |_| true).await.remove(0);
    assert_eq!(left, second, "the other instance runs on");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_that_cannot_run_shows_the_reason() {
    let mut cluster = Cluster::start().await;
    let mut body = serving(1);
    body["memory_mb"] = json!(1 << 30);
    desire(&mut cluster, &body).await;
    let unplaced = until("an error", async || {
        actual(&mut cluster).await.into_iter().find(|lrp| !lrp.placement_error.is_empty())
    })
    .await;
    assert_eq!(unplaced.state, ActualLrpState::Unclaimed);
    assert_eq!(unplaced.placement_error, "insufficient resources: memory");
    let path = "/cluster/v1/lrps?problem=true";
    let problem = |counts: [u32; 2], reason: &str| {
        let [crashed, unplaced] = counts;
        json!([{
            "process_guid": GUID, "domain": "tests", "wanted": 1, "running": 0, "crashed": crashed,
            "unplaced": unplaced, "problem": reason, "problem_index": 0,
        }])
    };
    let expected = problem([0, 1], "index 0 has no node: insufficient resources: memory");
    assert_eq!(call(&mut cluster, "GET", path, &Value::Null, 200).await, expected);
    call(&mut cluster, "DELETE", &format!("/v1/desired_lrps/{GUID}"), &Value::Null, 204).await;

    let mut body = serving(1);
    body["action"] = script("exit 17");
    desire(&mut cluster, &body).await;
    let crashed = until("the third crash", async || {
        actual(&mut cluster).await.into_iter().find(|lrp| lrp.state == ActualLrpState::Crashed)
    })
    .await;
    assert_eq!((crashed.crash_count, &*crashed.crash_reason), (3, "Exited with status 17"));
    assert_eq!((&*crashed.instance_guid, &*crashed.cell_id), ("", ""));
    let reason =
        "index 0 waits for its restart; it has crashed 3 times in a row, last: Exited with status 17";
    assert_eq!(call(&mut cluster, "GET", path, &Value::Null, 200).await, problem([1, 0], reason));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_shows_the_resources_that_an_instance_uses() {
    let mut cluster = Cluster::start().await;
    // Before that, nodes do not measure instances for each other.
    cluster.every_status("version 2 on every node", |status| status.version >= Some(2)).await;
    desire(&mut cluster, &serving(1)).await;
    let instance = running(&mut cluster, 1, |_| true).await.remove(0);
    for node in 1..=3 {
        let client = cluster.node(node).client();
        // At first, the instance is only the shell that starts the Python interpreter.
        let explained = until("the usage of a Python interpreter", async || {
            let usage = client.explain_lrp(GUID).await.ok()?.records.first()?.usage;
            usage.filter(|usage| usage.memory_bytes >= 1 << 20)
        })
        .await;
        assert!(explained.memory_bytes < 1 << 30, "{explained:?}");
        let on_cell = until("the usage on the cell", async || {
            client.cell(&instance.cell_id).await.ok()?.hosted.first()?.usage
        })
        .await;
        assert!(on_cell.cpu_ms >= explained.cpu_ms, "{on_cell:?} after {explained:?}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_begins_without_its_earlier_instances() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(3)).await;
    let before = running(&mut cluster, 3, |_| true).await;
    let lost = before[0].clone();
    let lost_pid = pid(&lost).await;
    let node = node_of(&lost);
    cluster.node(node).kill();
    // At once, before the others have missed the node, and while its guardian may still run.
    cluster.node(node).start();
    let new = |lrp: &ActualLrp| lrp.index != lost.index || lrp.instance_guid != lost.instance_guid;
    let after = running(&mut cluster, 3, new).await;
    all_dead(&[lost_pid]).await;
    let other = after.iter().find(|lrp| lrp.index == lost.index).unwrap();
    assert_eq!(other.crash_count, 0, "a restart of the node is not a crash");
    assert_ne!(other.modification_tag.epoch, lost.modification_tag.epoch);
    pid(other).await;
    for lrp in before.iter().filter(|lrp| node_of(lrp) != node) {
        let same = after.iter().find(|other| other.index == lrp.index).unwrap();
        assert_eq!(same.instance_guid, lrp.instance_guid, "instances on other nodes run on");
    }
    cluster.all_ready().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_on_a_killed_leader_is_replaced() {
    let mut cluster = Cluster::start().await;
    desire(&mut cluster, &serving(3)).await;
    let before = running(&mut cluster, 3, |_| true).await;
    let leader = cluster.leader().await;
    let spared: Vec<_> = before.iter().filter(|lrp| node_of(lrp) != leader).cloned().collect();
    let killed = std::time::Instant::now();
    cluster.node(leader).kill();
    let after = running(&mut cluster, 3, |lrp| node_of(lrp) != leader).await;
    println!("three instances again {} ms after the leader was killed", killed.elapsed().as_millis());
    for lrp in spared {
        let same = after.iter().find(|other| other.index == lrp.index).unwrap();
        assert_eq!(same.instance_guid, lrp.instance_guid, "instances on other nodes run on");
    }
    assert!(killed.elapsed() > Duration::from_secs(1), "a node is lost only after a silence");
    cluster.end().await;
}
