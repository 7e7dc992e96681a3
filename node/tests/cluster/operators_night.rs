//! A night of an operator, who has only the alerts, the doctor, and the commands that it prints.
//!
//! A certificate is about to expire, the disk of the leader fills, a machine is lost with its disk, and then
//! two more are. All of this happens to the same cluster.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant, SystemTime},
};

use capstan_client::cluster::InvitationCreate;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::Value;

use crate::{
    cluster::{
        alerts,
        disk_full::{DISK_MIB, RESERVE_BYTES, fill, may_mount},
        lost_majority::recover,
    },
    harness::{Cluster, Node, between, cli::User, until},
};

const DAY: Duration = Duration::from_secs(24 * 3_600);
const FULL_DISK: &str = "disk_fills";
/// The data directory in printed commands.
const DATA: &str = "/var/lib/capstan";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_an_operators_night_ends_with_a_healthy_cluster() {
    if !may_mount() {
        return capstan_testing::skip("filling a disk takes the right to mount a file system");
    }
    let mut cluster = Cluster::found_on(Some(DISK_MIB)).await;
    for _ in 0..2 {
        cluster.join(&InvitationCreate::default()).await;
    }
    cluster.voters_are(&[1, 2, 3]).await;
    is_healthy(&cluster).await;

    // Node 3 reads the new certificate within a minute. Meanwhile the test continues.
    let directory = cluster.directory.path().to_owned();
    let [certificate, key] = ["tls.pem", "tls.key"].map(|name| directory.join(name).display().to_string());
    let pair = KeyPair::generate().unwrap();
    fs::write(&key, pair.serialize_pem()).unwrap();
    fs::write(&certificate, signed(&pair, 3 * DAY)).unwrap();
    let node = cluster.node(3);
    node.stop().await;
    node.start_with(&["--http-certificate", &certificate, "--http-key", &key]);
    node.ready().await;
    let next = next_after(&cluster, "certificate_expires", "on node n3").await;
    fs::write(between(&next, "put a new certificate into ", ": "), signed(&pair, 90 * DAY)).unwrap();

    // Only node 1 has a disk of its own.
    if cluster.leader().await != 1 {
        user(&cluster).done(&["node", "lead", "1"]).await;
        assert_eq!(cluster.leader().await, 1);
    }
    let dumps = cluster.node(1).data.join("core-dumps");
    fs::create_dir(&dumps).unwrap();
    let dumps = dumps.canonicalize().unwrap();
    fill(&dumps.join("core"), RESERVE_BYTES / 2);
    let next = next_after(&cluster, FULL_DISK, "on node n1").await;
    let listed = shell(between(&next, "find what fills the disk: ", "\n"));
    // The last line has the whole disk, and the one before it the largest directory.
    let largest = listed.lines().rev().nth(1).and_then(|line| line.split('\t').nth(1));
    assert_eq!(largest.map(Path::new), Some(&*dumps), "{listed}");
    fs::remove_dir_all(&dumps).unwrap();
    is_mended(&cluster, FULL_DISK).await;

    cluster.node(2).destroy().await;
    let next = next_after(&cluster, "silent_node", "node n2").await;
    let printed = capstan(&cluster, between(&next, "if its disk is lost: ", "\n"), &directory).await;
    assert_eq!(cluster.join_with(between(&printed, "--join ", " ")).await, 4);
    cluster.nodes.retain(|node| node.id != 2);
    cluster.voters_are(&[1, 3, 4]).await;
    is_healthy(&cluster).await;

    for lost in [1, 3] {
        cluster.node(lost).destroy().await;
    }
    let next = next_after(&cluster, "no_majority", "nodes n1 and n3").await;
    cluster.node(4).stop().await;
    let data = cluster.node(4).data.clone();
    let plan = capstan(&cluster, between(&next, "run on each: ", "\n"), &data).await;
    let recovery = recover(&data, between(&plan, "LAST ENTRY   ", " "));
    assert_eq!(recovery.code, Some(0), "{}", recovery.said);
    cluster.nodes.retain(|node| node.id == 4);
    cluster.node(4).start();
    cluster.all_ready().await;
    for _ in 0..2 {
        let invite = between(&recovery.said, "let them join again: ", "\n");
        let printed = capstan(&cluster, invite, &data).await;
        cluster.join_with(between(&printed, "--join ", " ")).await;
    }
    cluster.voters_are(&[4, 5, 6]).await;
    is_healthy(&cluster).await;
    cluster.end().await;
}

/// A certificate that is valid for this time from now on.
fn signed(key: &KeyPair, valid: Duration) -> String {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(now) + valid;
    params.self_signed(key).unwrap().pem()
}

/// An operator, who knows the addresses of all nodes.
fn user(cluster: &Cluster) -> User {
    User::of(&cluster.nodes.iter().map(|node| node.http).collect::<Vec<_>>())
}

/// The nodes that can have a problem. Only the first one has its own disk. The others share the disk of this
/// machine, which may be full.
fn affected<'a>(cluster: &'a Cluster, problem: &str) -> &'a [Node] {
    if problem == FULL_DISK { &cluster.nodes[..1] } else { &cluster.nodes }
}

/// Waits until an alert and the doctor name a problem of these nodes, and returns the doctor's next step.
async fn next_after(cluster: &Cluster, problem: &str, nodes: &str) -> String {
    let begun = Instant::now();
    until(&format!("an alert about {problem}"), async || {
        alerts::problems(affected(cluster, problem)).await.contains(problem).then_some(())
    })
    .await;
    let announced = begun.elapsed();
    let next = until(&format!("the doctor to find {problem}"), async || {
        let found = findings(cluster).await.into_iter();
        let mut steps = found.filter(|(code, _)| code == problem).map(|(_, next)| next);
        steps.find(|next| without_names(next).contains(nodes))
    })
    .await;
    println!("{problem}: alert after {announced:.1?}, explained after {:.1?}; next: {next}", begun.elapsed());
    next
}

/// Turns `nodes 1 (a) and 3 (b)` into `nodes 1 and 3`. The names are those of the test machine.
fn without_names(text: &str) -> String {
    match text.split_once(" (").and_then(|(before, rest)| Some((before, rest.split_once(')')?.1))) {
        Some((before, after)) => [before, &without_names(after)].concat(),
        None => text.to_owned(),
    }
}

/// Waits until neither the doctor nor an alert names a problem.
async fn is_mended(cluster: &Cluster, problem: &str) {
    until(&format!("the end of {problem}"), async || {
        let is_found = findings(cluster).await.iter().any(|(code, _)| code == problem);
        (!is_found && !alerts::problems(affected(cluster, problem)).await.contains(problem)).then_some(())
    })
    .await;
}

/// Waits until the doctor finds nothing, and no alert names a problem of this night.
async fn is_healthy(cluster: &Cluster) {
    until("a healthy cluster", async || {
        let announced = alerts::problems(&cluster.nodes).await;
        let of_night = ["certificate_expires", "silent_node", "no_majority"];
        let is_quiet = !of_night.iter().any(|problem| announced.contains(*problem));
        (is_quiet && findings(cluster).await.is_empty()).then_some(())
    })
    .await;
}

/// The findings of the doctor, by code and next step.
async fn findings(cluster: &Cluster) -> Vec<(String, String)> {
    let ran = user(cluster).run(&["cluster", "doctor", "-o", "json"]).await;
    let found: Value = serde_json::from_str(&ran.out).unwrap_or_else(|error| panic!("{error}: {ran:?}"));
    let found = found["findings"].as_array().unwrap();
    let text = |finding: &Value, key: &str| finding[key].as_str().unwrap().to_owned();
    let found = found.iter().map(|finding| (text(finding, "code"), text(finding, "next")));
    found.filter(|(code, next)| code != FULL_DISK || next.starts_with("on node n1,")).collect()
}

/// Runs a printed command of `capstan` as the user of this test, and on this data directory.
async fn capstan(cluster: &Cluster, command: &str, data: &Path) -> String {
    let command = command.strip_prefix("sudo -u capstan ").unwrap_or(command);
    let command = command.replace(DATA, &data.display().to_string());
    let words: Vec<&str> = command.split(' ').collect();
    assert_eq!(words[0], "capstan", "{command}");
    user(cluster).done(&words[1..]).await
}

/// Runs a printed command that is not one of `capstan`.
fn shell(command: &str) -> String {
    let output = Command::new("sh").arg("-c").arg(command).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
