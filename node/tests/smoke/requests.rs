//! Requests that start through one node and are read through others, while nodes are stopped and killed.

use std::{
    fs,
    path::{Path, PathBuf},
};

use capstan_client::{
    ReadOptions,
    spin_cycle::{CreateRequest, JobLogEntry, Request, State},
};
use nix::sys::signal::Signal;
use serde_json::json;

use crate::harness::{Cluster, Rounds, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_started_on_one_node_are_read_complete_on_another() {
    let rounds = Rounds::or(3);
    let mut cluster = Cluster::start().await;
    for round in 0..rounds.count as u64 {
        let starter = round % 3 + 1;
        let reader = (round + 1 + round / 3 % 2) % 3 + 1;
        let test = start(&mut cluster, starter, "test", json!({ "sleepTime": "20" })).await;
        let logs = cluster.directory.path().join(format!("logs-{round}"));
        fs::create_dir(&logs).unwrap();
        fs::write(logs.join("a.log"), format!("line of round {round}\n")).unwrap();
        let pack = start(&mut cluster, starter, "pack-logs", json!({ "dir": logs.to_str().unwrap() })).await;

        let test = ended(&mut cluster, reader, &test).await;
        assert_eq!((test.state, test.total_jobs, test.finished_jobs), (State::Complete, 15, 15));
        let log = log(&mut cluster, reader, &test.id).await;
        assert_eq!(log.len(), 15, "one entry for each job: {log:?}");

        let pack = ended(&mut cluster, reader, &pack).await;
        assert_eq!((pack.state, pack.finished_jobs), (State::Complete, pack.total_jobs));
        assert!(logs.with_extension("logs.tar.gz").is_file());
    }
    println!("{} times test and pack-logs, started on one node, read complete on another", rounds.count);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_on_one_node_ends_the_processes_of_another() {
    let mut cluster = Cluster::start().await;
    let held = Held::start(&mut cluster, "held").await;
    let other = cluster.others(held.owner)[0];
    cluster.node(other).client().stop_request(&held.id).await.unwrap();
    held.processes_end().await;
    for node in 1..=3 {
        let request = ended(&mut cluster, node, &held.id).await;
        assert_eq!(request.state, State::Stopped, "{request:?}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_shows_the_status_of_a_job_unless_its_owner_is_silent() {
    let mut cluster = Cluster::start().await;
    let held = Held::start(&mut cluster, "held").await;
    let others = cluster.others(held.owner);
    for node in [held.owner, others[0], others[1]] {
        let told = running(&mut cluster, node, &held.id).await;
        assert_eq!(told, [("hold".to_owned(), "holding".to_owned())], "node {node}");
    }
    cluster.node(held.owner).pause();
    let told = running(&mut cluster, others[0], &held.id).await;
    cluster.node(held.owner).signal(Signal::SIGCONT);
    assert_eq!(told, [("hold".to_owned(), String::new())], "the job is shown without its status");
    cluster.end().await;
}

/// The names of the running jobs, each with its status.
async fn running(cluster: &mut Cluster, node: u64, id: &str) -> Vec<(String, String)> {
    let status = cluster.node(node).client().running(Some(id), ReadOptions::default()).await.unwrap();
    status.jobs.into_iter().map(|job| (job.name, job.status)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn processes_die_with_a_killed_owner_and_its_request_needs_a_retry_to_continue() {
    for (kind, expected, tries) in [("held", State::Fail, 1), ("held-again", State::Complete, 2)] {
        let mut cluster = Cluster::start().await;
        let held = Held::start(&mut cluster, kind).await;
        let other = cluster.others(held.owner)[0];
        cluster.node(held.owner).kill();
        held.processes_end().await;

        cluster.node(held.owner).start();
        let request = ended(&mut cluster, other, &held.id).await;
        let entries = log(&mut cluster, other, &held.id).await;
        let of_job: Vec<_> = entries.iter().filter(|entry| entry.name == "hold").collect();
        assert_eq!((request.state, of_job.len()), (expected, tries), "{entries:?}");
        let lost = format!("node n{} was lost while the job ran", held.owner);
        assert_eq!((of_job[0].state, &*of_job[0].error), (State::Fail, &*lost));
        println!("{kind}: owner killed and started, {}, tries: {tries}, the first: {lost:?}", request.state);
        cluster.all_ready().await;
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn all_nodes_can_stop_and_continue_their_requests_at_the_next_start() {
    let mut cluster = Cluster::start().await;
    let held = Held::start(&mut cluster, "held-again").await;
    for node in &cluster.nodes {
        node.signal(Signal::SIGTERM);
    }
    for node in &mut cluster.nodes {
        let status = node.exit().await;
        assert!(status.success(), "node {} ended with {status}", node.id);
    }
    held.processes_end().await;
    for node in &mut cluster.nodes {
        node.start();
    }
    cluster.all_ready().await;
    let request = ended(&mut cluster, 1, &held.id).await;
    assert_eq!(request.state, State::Complete, "{:?}", log(&mut cluster, 2, &held.id).await);
    cluster.end().await;
}

/// Writes its request and its try to FOLDER/begun. Exits with 0 at SIGTERM, or when FOLDER/finish exists.
const POLITE: &str = r#"trap 'exit 0' TERM
echo "$CAPSTAN_REQUEST_ID $CAPSTAN_TRY" >"$1/begun"
until [ -e "$1/finish" ]; do sleep 0.05; done
echo finished
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_exits_with_0_at_a_drain_or_restart_runs_again() {
    let mut cluster = Cluster::start().await;
    let directory = cluster.directory.path().to_owned();
    let begun = async |id: &str, try_no: u32| {
        let wanted = format!("{id} {try_no}\n");
        let has_begun = async || (fs::read_to_string(directory.join("begun")).ok()? == wanted).then_some(());
        until("the job to begin", has_begun).await;
    };
    let script = directory.join("polite.sh");
    fs::write(&script, POLITE).unwrap();
    let args = json!({ "args": format!("{} {}", script.display(), directory.display()) });
    let id = start(&mut cluster, 1, "held", args).await;
    begun(&id, 1).await;
    let drained = owner(&mut cluster, &id).await;
    cluster.node(drained).client().drain_node(drained, true).await.unwrap();
    begun(&id, 2).await;
    let restarted = owner(&mut cluster, &id).await;
    cluster.node(restarted).signal(Signal::SIGTERM);
    assert!(cluster.node(restarted).exit().await.success());
    cluster.node(restarted).start();
    begun(&id, 3).await;

    cluster.node(drained).client().stop_request(&id).await.unwrap();
    assert_eq!(ended(&mut cluster, drained, &id).await.state, State::Stopped);
    let stopped = log(&mut cluster, drained, &id).await;
    let ends: Vec<_> =
        stopped.iter().filter(|entry| entry.name == "hold").map(|entry| (entry.state, entry.exit)).collect();
    assert_eq!(ends, [(State::Stopped, 0); 3]);

    fs::write(directory.join("finish"), "").unwrap();
    // The drained node refuses new requests.
    let client = cluster.node(restarted).client();
    let retry = client.retry_request(&id, serde_json::Map::new()).await.unwrap();
    assert_eq!(ended(&mut cluster, drained, &retry.id).await.state, State::Complete);
    let retried = log(&mut cluster, drained, &retry.id).await;
    let done = retried.iter().find(|entry| entry.name == "hold").unwrap();
    assert_eq!((done.state, &*done.stdout), (State::Complete, "finished\n"));
    client.drain_node(drained, false).await.unwrap();
    cluster.all_ready().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_has_the_real_times_of_an_interrupted_sleep() {
    let mut cluster = Cluster::start().await;
    let timed = start(&mut cluster, 1, "timed-wait", json!({})).await;
    assert_eq!(ended(&mut cluster, 1, &timed).await.state, State::Fail);

    let id = start(&mut cluster, 1, "in-steps", json!({ "first": "600000" })).await;
    let client = cluster.node(1).client();
    let begun = async |try_no: u64| {
        until("the wait to begin", async || {
            let running = client.running(Some(&id), ReadOptions::default()).await.unwrap();
            running.jobs.iter().any(|job| job.try_no == try_no && job.status == "sleeping").then_some(())
        })
        .await;
    };
    begun(1).await;
    let drained = owner(&mut cluster, &id).await;
    client.drain_node(drained, true).await.unwrap();
    begun(2).await;
    client.stop_request(&id).await.unwrap();
    assert_eq!(ended(&mut cluster, 1, &id).await.state, State::Stopped);

    let mut waits = log(&mut cluster, 1, &timed).await;
    waits.extend(log(&mut cluster, 1, &id).await);
    waits.retain(|entry| entry.kind == "sleep");
    let ends: Vec<_> = waits.iter().map(|wait| wait.state).collect();
    assert_eq!(ends, [State::Fail, State::Stopped, State::Stopped], "timed out, drained, stopped");
    for wait in waits {
        assert!(wait.started_at > 0 && wait.finished_at > wait.started_at, "{wait:?}");
    }
    client.drain_node(drained, false).await.unwrap();
    cluster.all_ready().await;
    cluster.end().await;
}

/// The node that runs a request.
pub(crate) async fn owner(cluster: &mut Cluster, id: &str) -> u64 {
    let request = cluster.running().client().request(id, ReadOptions::default()).await.unwrap();
    let runs_it = |node: &&crate::harness::Node| request.jr_url.contains(&node.http.to_string());
    cluster.nodes.iter().find(runs_it).unwrap_or_else(|| panic!("{request:?}")).id
}

/// A request with a job that runs until it is stopped.
struct Held {
    id: String,
    /// The node that runs it.
    owner: u64,
    /// The process of the job, and its child.
    processes: Vec<PathBuf>,
}

impl Held {
    async fn start(cluster: &mut Cluster, kind: &str) -> Self {
        let script = cluster.script("hold.sh");
        let directory = cluster.directory.path().to_owned();
        let args = format!("{} {}", script.display(), directory.display());
        let id = start(cluster, 1, kind, json!({ "args": args })).await;
        let pids = until("the job to start", async || fs::read_to_string(directory.join("pids")).ok()).await;
        let processes: Vec<_> = pids.split_whitespace().map(|pid| Path::new("/proc").join(pid)).collect();
        assert!(processes.len() == 2 && processes.iter().all(|process| process.exists()), "{processes:?}");
        let owner = owner(cluster, &id).await;
        Self { id, owner, processes }
    }

    async fn processes_end(&self) {
        let gone = async || self.processes.iter().all(|process| !process.exists()).then_some(());
        until("the job's processes to end", gone).await;
    }
}

pub(crate) async fn start(cluster: &mut Cluster, node: u64, kind: &str, args: serde_json::Value) -> String {
    let create = CreateRequest { kind: kind.to_owned(), args: args.as_object().cloned() };
    cluster.node(node).client().create_request(&create).await.unwrap().id
}

/// Waits until a request has ended, and returns it as this node shows it.
async fn ended(cluster: &mut Cluster, node: u64, id: &str) -> Request {
    let client = cluster.node(node).client();
    until("a request to end", async || {
        let request = client.request(id, ReadOptions::default()).await.unwrap();
        request.state.is_final().then_some(request)
    })
    .await
}

async fn log(cluster: &mut Cluster, node: u64, id: &str) -> Vec<JobLogEntry> {
    cluster.node(node).client().request_log(id, ReadOptions::default()).await.unwrap()
}
