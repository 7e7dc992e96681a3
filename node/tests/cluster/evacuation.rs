//! Evacuations of cells. While no other cell has room, the instances keep running, and the commands name the
//! reason. A node that stops keeps the stop rules of its instances, and commands wait for their end.

use std::fs;

use capstan_client::receptor::ActualLrpState;
use capstan_model::machine::versions;
use nix::{errno::Errno, sys::signal::kill, unistd::Pid};
use serde_json::json;

use crate::harness::{
    Cluster, Plan,
    cli::User,
    lrps::{GUID, actual, all_dead, call, desire, node_of, pids, running, script, serving},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_without_another_cell_keeps_running() {
    // Each cell has room for one instance.
    let mut cluster = Cluster::start_as(Plan { cell: ", memory_mb = 100", ..Plan::default() }).await;
    desire(&mut cluster, &serving(2)).await;
    let before = running(&mut cluster, 2, |_| true).await;
    let pids_before = pids(&before).await;
    let mut filler = serving(1);
    filler["process_guid"] = json!("filler");
    filler["action"] = script("sleep 1000");
    desire(&mut cluster, &filler).await;

    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let node = node_of(&before[0]);
    let cell = before[0].cell_id.clone();
    let name = cluster.node(1).client().machine(&node.to_string()).await.unwrap().name;
    let ran = user.run(&["cell", "evacuate", &cell, "--wait", "--wait-max", "5s"]).await;
    let expected = format!(
        "\
{GUID}/0 stays, since no other node takes it: insufficient resources: memory
error: {name} still has 1 instance after 5s; no other node takes {GUID}/0 (insufficient resources: memory); \
no instance is stopped, and the evacuation continues
next: make room (capstan lrp explain {GUID} lists the missing resources), or capstan node undrain {name} to let \
{name} take work again
"
    );
    assert!(ran.err.ends_with(&expected), "{}", ran.err);
    assert_eq!(ran.code, 5);
    let drained = user.run(&["node", "drain", &node.to_string(), "--wait", "--wait-max", "3s"]).await;
    assert_eq!(drained.code, 5);
    assert!(drained.err.contains(&format!("no other node takes {GUID}/0")), "{}", drained.err);
    let shown = user.done(&["cell", "show", &cell]).await;
    assert!(shown.contains("no other node: insufficient resources: memory\n"), "{shown}");
    let explained = user.done(&["lrp", "explain", GUID]).await;
    let still = format!("index 0 still runs on {name} in zone default, until another node runs it");
    assert!(explained.lines().any(|line| line.starts_with(&still)), "{explained}");

    let current = actual(&mut cluster).await;
    for (before, current) in before.iter().zip(&current) {
        assert_eq!((current.state, &current.instance_guid), (ActualLrpState::Running, &before.instance_guid));
    }
    for process in &pids_before {
        assert_eq!(kill(Pid::from_raw(*process), None), Ok(()), "nothing healthy is destroyed");
    }

    // The evacuation continues as soon as another cell has room.
    user.done(&["lrp", "rm", "filler"]).await;
    let emptied = user.done(&["cell", "evacuate", &name, "--wait"]).await;
    assert_eq!(emptied, format!("{name} is empty\n"));
    let after = running(&mut cluster, 2, |lrp| lrp.cell_id != cell).await;
    assert_eq!(after[1].instance_guid, before[1].instance_guid);
    all_dead(&pids_before[..1]).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_stops_keeps_the_stop_rules_of_its_instances() {
    let mut cluster = Cluster::start().await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    let directory = cluster.directory.path().to_owned();
    // After SIGTERM it needs a moment, and then writes the time of the signal.
    let trap =
        format!("at=$(date +%s%N); sleep 0.3; echo $at > {}/$INSTANCE_GUID; exit", directory.display());
    let mut lrp = serving(1);
    lrp["action"] = script(&format!("trap '{trap}' TERM; python3 -m http.server $CAPSTAN_PORT_8080 & wait"));
    lrp["health"] = json!({ "tcp": 8080 });
    lrp["stop"] = json!({ "after": "2s" });
    call(&mut cluster, "PUT", &format!("/cluster/v1/lrps/{GUID}"), &lrp, 202).await;
    let signalled_at = |guid: &str| -> i64 {
        fs::read_to_string(directory.join(guid)).expect("it has ended by itself").trim().parse().unwrap()
    };

    let old = running(&mut cluster, 1, |_| true).await.remove(0);
    cluster.node(node_of(&old)).stop().await;
    let new = running(&mut cluster, 1, |lrp| lrp.instance_guid != old.instance_guid).await.remove(0);
    let waited_ms = (signalled_at(&old.instance_guid) - new.since) / 1_000_000;
    assert!(waited_ms >= 1_500, "SIGTERM came {waited_ms} ms after the replacement ran");

    // The last node has neither a leader nor another cell.
    let spare = (1..=3).find(|node| ![node_of(&old), node_of(&new)].contains(node)).unwrap();
    cluster.node(spare).stop().await;
    cluster.node(node_of(&new)).stop().await;
    signalled_at(&new.instance_guid);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_for_a_stop_returns_after_the_processes_have_ended() {
    let mut cluster = Cluster::start().await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    let token = cluster.invite_workers(1).await;
    let worker = cluster.place_worker("");
    cluster.join_worker(worker, &token).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let mut lrp = serving(4);
    lrp["health"] = json!({ "tcp": 8080 });
    lrp["stop"] = json!({ "after": "3s" });
    let path = format!("/cluster/v1/lrps/{GUID}");
    call(&mut cluster, "PUT", &path, &lrp, 202).await;

    // Each command takes a node with instances out of service.
    let commands = [
        (worker, ["node", "drain", "--wait"]),
        (1, ["cell", "evacuate", "--wait"]),
        (2, ["node", "remove", "--wait"]),
    ];
    for (node, command) in commands {
        let mut instances = running(&mut cluster, 4, |_| true).await;
        instances.retain(|instance| node_of(instance) == node);
        let processes = pids(&instances).await;
        let id = node.to_string();
        user.done(&[&command[..], &[id.as_str()]].concat()).await;
        assert_ended(&processes);
    }

    // The first instances have lost their records, and stop more slowly than their replacements.
    let user = User::of(&cluster.addresses(&[1, 3]));
    let old = running(&mut cluster, 4, |_| true).await;
    let processes = pids(&old).await;
    lrp["stop"] = json!({ "after": "0s" });
    call(&mut cluster, "PUT", &path, &lrp, 202).await;
    user.done(&["node", "undrain", &worker.to_string()]).await;
    user.done(&["node", "drain", "3"]).await;
    running(&mut cluster, 4, |instance| node_of(instance) == worker).await;
    user.done(&["lrp", "rm", GUID]).await;
    assert_ended(&processes);
}

fn assert_ended(processes: &[i32]) {
    assert!(!processes.is_empty());
    for process in processes {
        assert_eq!(kill(Pid::from_raw(*process), None), Err(Errno::ESRCH), "process {process} still runs");
    }
}
