//! `capstan dev` with real processes on loopback.

use std::{
    net::{Ipv4Addr, TcpListener},
    path::Path,
    time::{Duration, Instant},
};

use capstan_client::{Precondition, ReadOptions};
use capstan_testing::shared_tempdir;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{
    dev_cluster::{Dev, PATIENCE, ReadyNode, client, until},
    harness,
};

fn is_alive(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

/// The processes whose command line names this directory: nodes and guardians.
fn processes_of(directory: &Path) -> Vec<i32> {
    let name = directory.to_str().unwrap();
    let pids = std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid: &i32| {
        let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).contains(name)
    })
    .collect()
}

async fn put(node: &ReadyNode, name: &str, value: &'static str) {
    client(node).put_variable(name, value, Precondition::default()).await.unwrap();
}

async fn get(node: &ReadyNode, name: &str) -> bytes::Bytes {
    client(node).get_variable(name, ReadOptions::default()).await.unwrap().value
}

#[tokio::test]
async fn workers_join_and_come_back_with_their_cluster() {
    let directory = shared_tempdir();
    let mut ids = Vec::new();
    // The second start has other ports, and finds the number of workers by itself.
    for more in [&["--workers", "2"][..], &[]] {
        let mut dev = Dev::start(directory.path(), 1, more);
        let ready = dev.ready(|_| true).await;
        assert_eq!(ready.workers.iter().map(|worker| &*worker.name).collect::<Vec<_>>(), ["w1", "w2"]);
        for worker in &ready.workers {
            let machine = client(&ready.nodes[0]).machine(&worker.id.to_string()).await.unwrap();
            assert_eq!((&machine.name, machine.state.name()), (&worker.name, "up"));
            ids.push(worker.id);
        }
        dev.signal(Signal::SIGTERM);
        assert!(until("the end of the cluster", || dev.process.try_wait().unwrap()).await.success());
        assert!(ready.workers.iter().all(|worker| !is_alive(worker.pid)));
        std::fs::remove_file(directory.path().join("ready.json")).unwrap();
    }
    assert_eq!(ids[..2], ids[2..]);
}

#[tokio::test]
async fn a_cluster_starts_heals_and_ends_with_its_supervisor() {
    let directory = shared_tempdir();
    let mut dev = Dev::start(directory.path(), 3, &[]);
    let first = dev.ready(|_| true).await;
    assert_eq!(first.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2, 3]);
    assert!(
        first.nodes.iter().all(|node| is_alive(node.pid) && node.data_dir.join("capstan.toml").is_file())
    );
    put(&first.nodes[0], "greeting", "hello").await;
    assert_eq!(get(&first.nodes[1], "greeting").await, "hello");

    let killed = first.nodes[0].pid;
    kill(Pid::from_raw(killed), Signal::SIGKILL).unwrap();
    let second = dev.ready(|file| file.nodes[0].pid != killed).await;
    assert_eq!(second.nodes[1].pid, first.nodes[1].pid, "the other nodes run on");
    put(&second.nodes[2], "greeting", "again").await;
    assert_eq!(get(&second.nodes[0], "greeting").await, "again", "the node is back and has caught up");

    dev.signal(Signal::SIGKILL);
    dev.process.wait().unwrap();
    until("the end of all nodes and guardians", || processes_of(dev.directory).is_empty().then_some(()))
        .await;
}

#[tokio::test]
async fn without_restarts_a_killed_node_stays_down_and_a_signal_stops_the_rest() {
    let directory = shared_tempdir();
    let mut dev = Dev::start(directory.path(), 3, &["--no-restart"]);
    let ready = dev.ready(|_| true).await;
    let dead = ready.nodes[2].pid;
    kill(Pid::from_raw(dead), Signal::SIGKILL).unwrap();
    until("the node's end", || (!is_alive(dead)).then_some(())).await;
    put(&ready.nodes[0], "greeting", "hello").await;
    assert_eq!(dev.ready_file().unwrap().nodes[2].pid, dead, "the node was started again");

    dev.signal(Signal::SIGTERM);
    let status = until("the supervisor's end", || dev.process.try_wait().unwrap()).await;
    assert!(status.success(), "{status}");
    assert_eq!(processes_of(dev.directory), Vec::<i32>::new(), "it waits for its nodes");
}

/// The nodes stop at the same time, and pass the leadership on meanwhile. The order differs from stop to stop.
#[tokio::test]
async fn a_clean_stop_logs_no_error() {
    for _ in 0..5 {
        let directory = shared_tempdir();
        let mut dev = Dev::start(directory.path(), 3, &[]);
        put(&dev.ready(|_| true).await.nodes[0], "greeting", "hello").await;
        dev.signal(Signal::SIGTERM);
        let status = until("the supervisor's end", || dev.process.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
        let log: Vec<String> = dev.log.iter().collect();
        assert_eq!(log.iter().filter(|line| line.ends_with(": stopped")).count(), 3);
        assert_eq!(log.iter().find(|line| line.contains(" ERROR ")), None);
    }
}

#[tokio::test]
async fn data_survives_a_restart_of_the_cluster() {
    let directory = shared_tempdir();
    for run in ["first", "second"] {
        let mut dev = Dev::start(directory.path(), 1, &[]);
        let node = dev.ready(|_| true).await.nodes.remove(0);
        if run == "second" {
            assert_eq!(get(&node, "run").await, "first");
        }
        put(&node, "run", run).await;
        dev.signal(Signal::SIGINT);
        let status = until("the supervisor's end", || dev.process.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
        std::fs::remove_file(directory.path().join("ready.json")).unwrap();
    }
}

#[tokio::test]
async fn a_removed_node_is_not_started_again() {
    let directory = shared_tempdir();
    let mut dev = Dev::start(directory.path(), 3, &[]);
    let removed = dev.ready(|_| true).await.nodes.remove(2);
    let begun = Instant::now();
    // Members can leave as soon as the cluster has version 2.
    while let Err(error) = client(&removed).remove_node(3, false, None).await {
        assert!(begun.elapsed() < PATIENCE, "{error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    until("the node's end", || (!is_alive(removed.pid)).then_some(())).await;
    dev.signal(Signal::SIGINT);
    let status = until("the supervisor's end", || dev.process.try_wait().unwrap()).await;
    assert!(status.success(), "{status}");
    assert_eq!(dev.ready_file().unwrap().nodes[2].pid, removed.pid, "it was started again");

    std::fs::remove_file(directory.path().join("ready.json")).unwrap();
    let dev = Dev::start(directory.path(), 3, &[]);
    let ready = dev.ready(|_| true).await;
    assert_eq!(ready.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn a_taken_port_is_named_before_anything_is_written() {
    let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = taken.local_addr().unwrap().port();
    let directory = shared_tempdir();
    let output = harness::capstan()
        .args(["dev", "--nodes", "1", "--base-port", &port.to_string(), "--data"])
        .arg(directory.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(text.contains(&port.to_string()), "{text}");
    assert_eq!(output.status.code(), Some(1));
    assert!(!directory.path().join("n1").exists());
}

#[tokio::test]
async fn all_nodes_require_the_same_credentials() {
    let directory = shared_tempdir();
    let variables = [
        ("CAPSTAN_RECEPTOR_USERNAME", "operator"),
        ("CAPSTAN_RECEPTOR_PASSWORD", "secret"),
        // This setting belongs to one node, so `capstan dev` must not pass it on.
        ("CAPSTAN_NODE_ID", "7"),
    ];
    let dev = Dev::start_with(directory.path(), 2, &[], &variables);
    for node in &dev.ready(|_| true).await.nodes {
        let stranger = client(node);
        let refused = stranger.domains().await.unwrap_err();
        assert_eq!(refused.status(), Some(401), "node {}", node.id);
        let known = stranger.with_credentials("operator", "secret");
        assert_eq!(known.domains().await.unwrap(), Vec::<String>::new(), "node {}", node.id);
    }
}
