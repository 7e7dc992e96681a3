//! The output of running jobs, followed through another node than the one that runs them.

use std::fs;

use capstan_client::{
    JobOutputQuery, JobOutputStream, ReadOptions, cluster::JobOutputLine, receptor::OutputStream,
};
use serde_json::json;
use tokio::time::timeout;

use crate::{
    harness::{Cluster, PATIENCE, cli::User, until},
    smoke::requests::{owner, start},
};

/// A script that writes the number of its try, and then a line to each stream whenever the next file
/// FOLDER/go-N exists.
const TALKATIVE: &str = r#"echo "try $CAPSTAN_TRY"
for number in 1 2; do
  until [ -e "$1/go-$number" ]; do sleep 0.05; done
  echo "line $number"
  echo "note $number" >&2
done
printf 'the end'
"#;

const FOLLOW: JobOutputQuery = JobOutputQuery { follow: true, try_no: None, tail: None, stream: None };

/// Starts a request with a job that runs [`TALKATIVE`], and returns their ids.
async fn begin(cluster: &mut Cluster, kind: &str) -> (String, String) {
    // Before that, nodes do not ask each other for the output of jobs.
    cluster.every_status("version 2 on every node", |status| status.version >= Some(2)).await;
    let directory = cluster.directory.path().to_owned();
    let script = directory.join("talkative.sh");
    fs::write(&script, TALKATIVE).unwrap();
    let args = json!({ "args": format!("{} {}", script.display(), directory.display()) });
    let id = start(cluster, 1, kind, args).await;
    let client = cluster.node(1).client();
    let job = until("the job to run", async || {
        let running = client.running(Some(&id), ReadOptions::default()).await.unwrap();
        Some(running.jobs.first()?.job_id.clone())
    })
    .await;
    (id, job)
}

fn let_go_on(cluster: &Cluster, number: u32) {
    fs::write(cluster.directory.path().join(format!("go-{number}")), "").unwrap();
}

async fn next(output: &mut JobOutputStream) -> Option<JobOutputLine> {
    timeout(PATIENCE, output.next()).await.expect("a line in time").unwrap()
}

/// The texts up to the end of the response.
async fn rest(output: &mut JobOutputStream) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(line) = next(output).await {
        texts.push(line.text);
    }
    texts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_output_of_a_job_is_followed_through_another_node() {
    let mut cluster = Cluster::start().await;
    let (id, job) = begin(&mut cluster, "held").await;
    let owner = owner(&mut cluster, &id).await;
    let others = cluster.others(owner);
    let user = User::of(&cluster.addresses(&[others[1]]));
    let mut shown = user.follow(&["request", "log", &id, "hold", "--follow"]);
    assert_eq!(shown.line().await, format!("hold ({job}, shell-command) try 1"));
    assert_eq!(shown.line().await, "  stdout | try 1");

    let client = cluster.node(others[0]).client();
    let mut output = client.job_output(&id, &job, FOLLOW).await.unwrap();
    assert_eq!(next(&mut output).await.unwrap().text, "try 1");
    let_go_on(&cluster, 1);
    for (stream, text) in [(OutputStream::Stdout, "line 1"), (OutputStream::Stderr, "note 1")] {
        let line = next(&mut output).await.unwrap();
        assert!((line.stream, &*line.text) == (stream, text) && line.at.is_some(), "{line:?}");
    }
    let so_far = client.job_output(&id, &job, JobOutputQuery::default()).await;
    assert_eq!(rest(&mut so_far.unwrap()).await, ["try 1", "line 1", "note 1"]);
    assert_eq!(user.done(&["request", "log", &id, "hold", "--raw"]).await, "try 1\nline 1\nnote 1\n");
    let found = user.done(&["request", "log", &id, "--grep", "try", "-C1"]).await;
    assert!(found.ends_with(" try 1: RUNNING\n  stdout | try 1\n  stdout | line 1\n"), "{found}");

    let_go_on(&cluster, 2);
    let mut last = rest(&mut output).await;
    // The job may have ended before the next look. Then both streams come one after the other.
    last.sort();
    assert_eq!(last, ["line 2", "note 2", "the end"]);
    shown.until("  stderr | note 2").await;
    let all = client.job_output(&id, &job, JobOutputQuery::default()).await;
    let mut all = rest(&mut all.unwrap()).await;
    // Lines of two pipes that are written at the same moment may be read in either order.
    all[3..].sort();
    assert_eq!(all, ["try 1", "line 1", "note 1", "line 2", "note 2", "the end"], "after its end");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_continues_with_the_next_try_after_the_loss_of_an_owner() {
    let mut cluster = Cluster::start().await;
    let (id, job) = begin(&mut cluster, "held-again").await;
    let owner = owner(&mut cluster, &id).await;
    let other = cluster.others(owner)[0];
    let client = cluster.node(other).client();
    let mut output = client.job_output(&id, &job, FOLLOW).await.unwrap();
    assert_eq!(next(&mut output).await.unwrap().text, "try 1");
    cluster.node(owner).kill();
    cluster.node(owner).start();
    assert_eq!(next(&mut output).await.unwrap().text, "try 2");
    let_go_on(&cluster, 1);
    let_go_on(&cluster, 2);
    let mut last = rest(&mut output).await;
    last.sort();
    assert_eq!(last, ["line 1", "line 2", "note 1", "note 2", "the end"]);
    cluster.all_ready().await;
    let file = User::of(&cluster.addresses(&[other])).run(&["request", "log", &id, "--raw"]).await;
    assert!(file.code == 1 && file.err.contains("lines of hold may be missing"), "{file:?}");
    cluster.end().await;
}
