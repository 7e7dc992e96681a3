//! The whole output of tries that write more than the cluster stores.

use std::fs;

use capstan_client::JobOutputQuery;
use serde_json::{Value, json};

use super::disk_full::{Ballast, DISK_MIB, RESERVE_BYTES, may_mount};
use crate::harness::{Cluster, Plan, between, cli::User, until};

/// Runs steps to their success. Returns the id of the request, and the output of `capstan run`.
async fn run(cluster: &Cluster, steps: Value) -> (String, String) {
    let file = cluster.directory.path().join("steps.yaml");
    fs::write(&file, json!({ "steps": steps }).to_string()).unwrap();
    let ran = User::of(&cluster.addresses(&[1])).run(&["run", file.to_str().unwrap()]).await;
    assert_eq!(ran.code, 0, "{}", ran.err);
    (between(&ran.err, " request ", "\n").to_owned(), ran.out)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_output_arrives_whole_and_masked_until_its_machine_is_gone() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let token = cluster.invite_workers(1).await;
    let worker = cluster.place_worker("");
    cluster.join_worker(worker, &token).await;
    cluster.node(1).client().put_secret("key", "correct-horse".to_owned()).await.unwrap();
    let directory = cluster.worker(worker).data.join("job-output");
    run(&cluster, json!({ "short": { "run": "seq 10000", "where": { "name": "w4" } } })).await;
    assert!(!directory.exists(), "a short output needs no file");

    // An item runs in a child request.
    let build = json!({
        "run": "seq -f \"%g $S\" 40000", "secrets": { "S": "key" }, "where": { "name": "w4" }, "each": ["a"],
    });
    let (id, shown) = run(&cluster, json!({ "build": build })).await;
    let written: Vec<String> = (1..=40_000).map(|number| format!("{number} ***")).collect();
    let shown: Vec<&str> = shown.lines().filter_map(|line| line.strip_prefix("build[a] | ")).collect();
    assert!(shown == written, "{} lines", shown.len());

    let of_deleted = directory.join("9m4e2mr0ui3e8a215n4g-aB3x-1");
    fs::create_dir(&of_deleted).unwrap();
    cluster.worker(worker).stop_to_restart().await;
    cluster.worker(worker).start();
    until("the log of a deleted request to go", async || (!of_deleted.exists()).then_some(())).await;
    cluster.worker_is_up(worker).await;
    for server in 1..=3 {
        let file = User::of(&cluster.addresses(&[server])).done(&["request", "log", &id, "--raw"]).await;
        assert!(file.lines().eq(&written), "server {server}: {file:.200}");
    }

    let user = User::of(&cluster.addresses(&[2]));
    let search = ["request", "log", &id, "--raw", "--grep", "^(1|40000) "];
    assert_eq!(user.done(&search).await, "1 ***\n40000 ***\n");
    cluster.worker(worker).stop().await;
    let found = user.run(&search).await;
    assert!(found.code == 1 && found.err.contains("on node w4, which does not respond"), "{}", found.err);
    assert!(found.out.ends_with(" bytes were cut here]\n40000 ***\n"), "{}", found.out);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_that_would_fill_the_disk_harms_neither_its_step_nor_its_node() {
    if !may_mount() {
        return capstan_testing::skip("filling a disk takes the right to mount a file system");
    }
    let mut cluster = Cluster::start_newest(Plan { disk_mib: Some(DISK_MIB), ..Plan::default() }).await;
    let leave = 2 * RESERVE_BYTES + 2 * 1024 * 1024;
    let ballast: Vec<_> = cluster.nodes.iter().map(|node| Ballast::leaving(&node.data, leave)).collect();
    let (id, _) = run(&cluster, json!({ "flood": "echo first; seq -f %01000g 25000; echo last" })).await;
    let search = ["request", "log", &id, "--raw", "--grep", "st"];
    let found = User::of(&cluster.addresses(&[2])).run(&search).await.out;
    assert!(found.starts_with("first\n") && found.ends_with(" bytes were cut here]\nlast\n"), "{found}");
    cluster.all_ready().await;
    drop(ballast);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_short_outputs_stay_whole_after_their_request_has_used_its_room() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    // Each item stores at least 90,000 bytes, because noise does not compress.
    let noise = "head -c 45000 /dev/urandom | base64 -w 1000";
    let fill = json!({ "run": format!("{noise}; {noise} >&2"), "each": Vec::from_iter(0..200) });
    let (id, _) = run(&cluster, json!({ "fill": fill })).await;
    let user = User::of(&cluster.addresses(&[2]));
    let stored = user.json(&["request", "log", &id]).await;
    assert!(stored.as_array().unwrap().iter().any(|entry| entry["truncated"] == true));
    assert_eq!(user.done(&["request", "log", &id, "--raw"]).await.len(), 200 * 2 * 60 * 1_001);
    let by_name = cluster.node(1).client().job_output(&id, "fill", JobOutputQuery::default()).await;
    assert!(by_name.unwrap_err().to_string().contains("has 200 jobs named fill"));
    cluster.end().await;
}
