//! Every build opens the data directories of released versions. `tools/compat/README.md` describes the files,
//! and `freeze` makes them.

use std::{
    collections::BTreeSet,
    fmt::Display,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use capstan_model::machine::{
    rows::{self, Table},
    schema::{Root, SCHEMA},
    versions,
};
use capstan_raft_store::{
    data_files::{STATE, STATE_POINTER},
    engine::{Direction, Disk, EngineKind, RocksDisk},
};
use capstan_testing::require_programs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::harness::{
    Cluster, Node,
    cli::User,
    server, until,
    wire::{Answer, Wire},
};

/// The cluster versions with stored data, each with the tables that it added. The first has all others.
const VERSIONS: [(u32, &[Table]); 7] = [
    (1, &[]),
    (
        2,
        &[
            Table::Member,
            Table::Invitation,
            Table::Unreleased,
            Table::Authority,
            Table::TokenOrigin,
            Table::Try,
        ],
    ),
    (3, &[Table::LrpVersion, Table::Rollout, Table::Restart]),
    (
        4,
        &[
            Table::Secret,
            Table::SecretKeys,
            Table::Triggers,
            Table::Trigger,
            Table::PendingTrigger,
            Table::Child,
            Table::Volume,
            Table::Host,
            Table::Worker,
            Table::HighestWorker,
            Table::Labels,
        ],
    ),
    (5, &[Table::Blob, Table::Image, Table::Ingress, Table::Certificate]),
    (6, &[Table::Compose, Table::StrandedLrp, Table::Incident]),
    (
        7,
        &[
            Table::RetainedPause,
            Table::Release,
            Table::Manifest,
            Table::StackHolder,
            Table::BackupRepository,
            Table::Backup,
            Table::BackupSubject,
            Table::RemovedName,
            Table::BackupPolicy,
            Table::BackupJob,
        ],
    ),
];
/// The tables of the next version, whose release stores its data.
const UNRELEASED: &[Table] = &[];
/// The directory of the worker, from version 4 on.
pub(crate) const WORKER: &str = "worker";
/// The path of the compose stack, from version 6 on.
pub(crate) const STACK: &str = "/cluster/v1/compose/stack";
/// The path of the trigger that follows the incident of the stranded instance, from version 6 on.
pub(crate) const ALERT: &str = "/cluster/v1/triggers/alert/down";
/// The path of the stack with two releases and a backup, from version 7 on.
pub(crate) const LEDGER: &str = "/cluster/v1/compose/ledger";
/// The text of the only file in its volume.
pub(crate) const LEDGER_ENTRY: &str = "paid";
/// The path of the stack whose release waits for the worker, from version 7 on.
pub(crate) const WAITING_STACK: &str = "/cluster/v1/compose/waiting";
/// The directory with the repository of backups, from version 7 on.
pub(crate) const REPOSITORY: &str = "repository";
/// The path at which the stored cluster knew that directory.
pub(crate) const MOUNTED_REPOSITORY: &str = "/mnt";
/// It opens only that repository.
pub(crate) const REPOSITORY_PASSWORD: &str = "not-a-real-one";
/// The admin token in the data of version 1. It is valid only there.
pub(crate) const ROOT: &str =
    "4b92734f9b21496e.25ae7f27cacdcf7c64b0145a1e9a3105e2c8763a0b00c8d79cbdeb70b236f464";
/// The file with the admin token in the data of later versions.
const TOKEN: &str = "node-1/data/admin-token";
/// The time limit for a response that depends on the work of other nodes.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// A caller with a token of the stored cluster.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// The node to call.
    pub(crate) http: SocketAddr,
    pub(crate) token: String,
}

/// A call, and the response of the release.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recorded {
    pub(crate) path: String,
    pub(crate) status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) etag: Option<String>,
    /// In JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) body: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) text: Option<String>,
    /// Whether lists may have more elements.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_grow: bool,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_1_opens_answers_and_continues() {
    opens_answers_and_continues(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_2_opens_answers_and_continues() {
    opens_answers_and_continues(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_3_opens_answers_and_continues() {
    opens_answers_and_continues(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_4_opens_answers_and_continues() {
    opens_answers_and_continues(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_5_opens_answers_and_continues() {
    opens_answers_and_continues(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_6_opens_answers_and_continues() {
    opens_answers_and_continues(6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_version_7_opens_answers_and_continues() {
    opens_answers_and_continues(7).await;
}

async fn opens_answers_and_continues(version: u32) {
    if !require_programs(&["xz"]) {
        return;
    }
    let mut cluster = Cluster::place(3).await;
    let directory = cluster.directory.path().to_owned();
    unpack(version, &directory);
    start(&mut cluster);

    let answers = answers(version);
    for node in &cluster.nodes {
        let caller = Caller::of(&directory, node.http);
        for recorded in &answers {
            recorded.is_given_to(&caller).await;
        }
    }
    println!("{} answers of version {version} are the same at each node", answers.len());

    let caller = Caller::of(&directory, cluster.nodes[0].http);
    the_waiting_request_ends(&caller).await;
    if version >= versions::V6 {
        let listed = caller.get("/cluster/v1/endpoints/stranded").await;
        assert_eq!(listed["endpoints"][0]["process_guid"], "stranded", "no stranded instance: {listed}");
    }
    if version >= versions::V4 {
        the_worker_returns(&mut cluster, &caller).await;
        the_waiting_pipelines_end(&caller).await;
    }
    if version >= versions::V5 {
        // This step reads a stored artifact.
        assert_eq!(stdout_of(&approve(&caller, "mall-release").await, "ship"), "packed 7\n");
    }
    if version >= versions::V6 {
        // This step prints the stored umask.
        assert_eq!(stdout_of(&approve(&caller, "latest-wins").await, "ship"), "0007\n");
        the_stack_rolls_back(&caller).await;
        the_incident_ends(&caller).await;
    }
    if version >= versions::V7 {
        // The worker has returned, so the release that was running finishes.
        release_succeeds(&caller, WAITING_STACK, 1).await;
        let revision = caller.get(LEDGER).await["record"]["revision"].clone();
        caller.done("POST", &format!("{LEDGER}/rollbacks"), json!({ "to": 1, "revision": revision })).await;
        release_succeeds(&caller, LEDGER, 3).await;
    }
    cluster.end().await;
}

/// Starts the stored worker, which needs no new join token.
async fn the_worker_returns(cluster: &mut Cluster, caller: &Caller) {
    let stored = cluster.directory.path().join(WORKER).join("data");
    let server = cluster.nodes[0].peer.to_string();
    let placed = cluster.place_worker("");
    let worker = cluster.worker(placed);
    fs::rename(stored, &worker.data).unwrap();
    worker.start_with(&["--peer-members", &server]);
    let user = User::of(&[caller.http]).with_token(&caller.token);
    until("a command on the stored worker", async || {
        (user.run(&["run", "--everywhere", "role=gpu", "--", "true"]).await.code == 0).then_some(())
    })
    .await;
}

/// Approves the pipeline that was waiting, and then the one that was queued behind it. Their last steps get
/// the stored outputs, files and secrets.
async fn the_waiting_pipelines_end(caller: &Caller) {
    for _ in 0..2 {
        let log = approve(caller, "pipeline").await;
        assert_eq!(stdout_of(&log, "ship"), "shop:7 notes CORRECT-HORSE 11\n");
    }
}

/// Returns from the failed release to the first one, whose stored fingerprint finds the version of its LRP.
async fn the_stack_rolls_back(caller: &Caller) {
    let before = caller.get(STACK).await;
    let rollback = json!({ "to": 1, "revision": before["record"]["revision"] });
    caller.done("POST", &format!("{STACK}/rollback"), rollback).await;
    let after = until("a rollback that has succeeded", async || {
        let stack = caller.get(STACK).await;
        (stack["record"]["releases"][2]["result"] == "succeeded").then_some(stack)
    })
    .await;
    assert_eq!(after["running"], before["record"]["releases"][0]["services"]);
    release_succeeds(caller, STACK, 3).await;
}

async fn release_succeeds(caller: &Caller, stack: &str, number: u32) {
    until("a release that has succeeded", async || {
        let release = caller.get(&format!("{stack}/releases/{number}")).await;
        assert_ne!(release["result"], "failed", "{release}");
        (release["result"] == "succeeded").then_some(())
    })
    .await;
}

/// The worker has returned, so the stored incident ends and fires the stored trigger.
async fn the_incident_ends(caller: &Caller) {
    until("the alert about the end of an incident", async || {
        let trigger = caller.get(ALERT).await;
        let request = trigger["last"]["id"].as_str().filter(|_| trigger["last"]["state"] == "COMPLETE")?;
        let log = caller.get(&format!("/api/v1/requests/{request}/log")).await;
        (stdout_of(&log, "tell") == "RESOLVED\n").then_some(())
    })
    .await;
}

/// Approves the job that was waiting when the data was stored. The jobs after it get the stored job data.
async fn the_waiting_request_ends(caller: &Caller) {
    let log = approve(caller, "ask").await;
    let stdout: Value = serde_json::from_str(stdout_of(&log, "show")).unwrap();
    assert_eq!(stdout["jobData"], json!({ "color": "blå", "deep": { "a": true }, "list": [1, 2.5, null] }));
}

/// Approves a request of this type, waits until it is complete, and returns its log.
async fn approve(caller: &Caller, kind: &str) -> Value {
    let asked = until("a request that waits for an approval", async || {
        let pending = caller.get("/cluster/v1/approvals").await;
        pending["approvals"].as_array()?.iter().find(|approval| approval["type"] == kind).cloned()
    })
    .await;
    let [request, job] = ["request_id", "job_id"].map(|name| asked[name].as_str().expect("an id"));
    let path = format!("/cluster/v1/requests/{request}");
    let comment = json!({ "comment": "by a later release" });
    caller.done("POST", &format!("{path}/jobs/{job}/approve"), comment).await;
    until("the approved request to end", async || {
        (caller.get(&path).await["state"] == "COMPLETE").then_some(())
    })
    .await;
    caller.get(&format!("/api/v1/requests/{request}/log")).await
}

fn stdout_of<'a>(log: &'a Value, job: &str) -> &'a str {
    let entry = log.as_array().expect("a list of tries").iter().find(|entry| entry["name"] == job);
    entry.expect("the job has run")["stdout"].as_str().expect("a string")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_of_version_2_opens_and_is_released() {
    a_restored_cluster_is_released(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_of_version_3_opens_and_is_released() {
    a_restored_cluster_is_released(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_of_version_4_opens_and_is_released() {
    a_restored_cluster_is_released(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_of_version_5_opens_and_is_released() {
    a_restored_cluster_is_released(5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_of_version_6_opens_and_is_released() {
    a_restored_cluster_is_released(6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_of_version_7_opens_and_is_released() {
    a_restored_cluster_is_released(7).await;
}

/// As after the loss of all machines: a copy of the repository and its password are all that is left. The address at
/// which the old cluster knew the repository leads nowhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stack_returns_from_a_repository_of_version_7() {
    if !require_programs(&["xz", "restic"]) {
        return;
    }
    let mut cluster = Cluster::place(1).await;
    let directory = cluster.directory.path().to_owned();
    unpack(7, &directory);
    let node = cluster.node(1);
    node.data = directory.join("new/data");
    node.configure_alone();
    let mut restore = server(&node.config);
    restore.arg("--restore").arg(directory.join(REPOSITORY)).env("RESTIC_PASSWORD", REPOSITORY_PASSWORD);
    let restored = restore.output().unwrap();
    assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));

    node.start_with(&["--cell-enabled=true"]);
    let caller = Caller::of(&directory, node.http);
    caller.sees_a_held_cluster().await;
    let user = User::of(&[node.http]).with_token(&caller.token);
    user.done(&["cluster", "release"]).await;
    until("a cell that takes work", async || {
        (user.json(&["cell", "ls"]).await[0]["state"] == "open").then_some(())
    })
    .await;
    user.done(&["backup", "restore", "stack/ledger", "--yes"]).await;
    let entry = user.done(&["exec", "ledger-db", "--", "cat", "data/entry"]).await;
    assert_eq!(entry.trim_end(), LEDGER_ENTRY);
    cluster.end().await;
}

/// The stored node was restored from the stored backup, and stopped before its release.
async fn a_restored_cluster_is_released(version: u32) {
    if !require_programs(&["xz"]) {
        return;
    }
    let mut cluster = Cluster::place(1).await;
    let directory = cluster.directory.path().to_owned();
    unpack(version, &directory);
    let node = cluster.node(1);
    node.data = directory.join("restored/data");
    node.configure_alone();
    node.start();
    let caller = Caller::of(&directory, node.http);
    caller.sees_a_held_cluster().await;
    let user = User::of(&[node.http]).with_token(&caller.token);
    user.done(&["cluster", "release"]).await;
    node.ready().await;
    // Other answers depend on the nodes, which are gone.
    let answers =
        answers(version).into_iter().filter(|recorded| recorded.path.starts_with("/cluster/v1/variables"));
    for recorded in answers {
        recorded.is_given_to(&caller).await;
    }
    if version >= versions::V4 {
        // A rotation decrypts every secret.
        user.done(&["secret", "rotate"]).await;
    }
    let backup = directory.join("restored/cluster.backup");
    user.done(&["backup", "verify", backup.to_str().expect("a temporary path is a text")]).await;
    cluster.end().await;
}

impl Caller {
    /// An administrator of the cluster in this directory.
    pub(crate) fn of(directory: &Path, http: SocketAddr) -> Self {
        let token = fs::read_to_string(directory.join(TOKEN)).unwrap_or_else(|_| ROOT.to_owned());
        Self { http, token: token.trim_end().to_owned() }
    }

    pub(crate) async fn call(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> io::Result<Answer> {
        let token = format!("Bearer {}", self.token);
        // Without `Accept`, a call for events gets a stream.
        let own = [("Authorization", &*token), ("Accept", "application/json")];
        Wire::to(self.http).call(method, path, &[&own[..], headers].concat(), body.as_bytes()).await
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        let response = self.call("GET", path, &[], "").await.unwrap();
        serde_json::from_slice(&response.body)
            .unwrap_or_else(|error| panic!("{path}: {error}: {}", response.text()))
    }

    /// Makes a call that must succeed. Returns its response if that is JSON.
    pub(crate) async fn done(&self, method: &str, path: &str, body: impl Display) -> Value {
        self.done_with(method, path, &[], body).await
    }

    /// As [`Self::done`], with more headers.
    pub(crate) async fn done_with(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl Display,
    ) -> Value {
        let response = self.call(method, path, headers, &body.to_string()).await.unwrap();
        assert!(response.status < 300, "{method} {path}: {} {}", response.status, response.text());
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Waits until a restored node leads its cluster, and has joined it without taking work.
    pub(crate) async fn sees_a_held_cluster(&self) {
        until("a restored cluster", async || {
            let response = self.call("GET", "/cluster/v1/status", &[], "").await.ok()?;
            let status: Value = serde_json::from_slice(&response.body).ok()?;
            let node = &status["node_id"];
            let mut nodes = status["nodes"].as_array()?.iter();
            let is_drained = nodes.any(|seen| seen["id"] == *node && seen["draining"] == true);
            let is_held = status["diagnosis"]["held"] == true;
            (is_held && is_drained && status["leader_id"] == *node).then_some(())
        })
        .await;
    }
}

/// Starts three nodes with the data in the directory of the cluster.
pub(crate) fn start(cluster: &mut Cluster) {
    configure_all(cluster);
    cluster.nodes.iter_mut().for_each(Node::start);
}

/// Configures three nodes for the data in the directory of the cluster.
pub(crate) fn configure_all(cluster: &mut Cluster) {
    let directory = cluster.directory.path().to_owned();
    let addresses: Vec<_> = cluster.nodes.iter().map(|node| (node.peer, node.http)).collect();
    for node in &mut cluster.nodes {
        configure(node, &directory.join(format!("node-{}", node.id)), &addresses);
    }
}

/// Completes the stored configuration with the places and addresses of this test. In version 2 the nodes know
/// each other by their keys. They find members that have moved at the addresses in the list of voters.
fn configure(node: &mut Node, directory: &Path, addresses: &[(SocketAddr, SocketAddr)]) {
    node.data = directory.join("data");
    // An upgrade does not isolate the work of an existing node.
    node.is_isolated = false;
    let text = fs::read_to_string(directory.join("capstan.toml")).unwrap();
    // Without these lines a node listens where the list of voters says.
    let listens = |line: &&str| line.starts_with("http = {") || line.starts_with("peer = {");
    let mut text: String =
        text.lines().filter(|line| !listens(line)).map(|line| format!("{line}\n")).collect();
    for (name, in_directory) in ["data", "specs", "plugins"].map(|name| (name, directory.join(name))) {
        text = text.replace(&format!("= \"{name}\""), &format!("= {in_directory:?}"));
    }
    text = text.replace("61001-61040", &node.instance_ports());
    for (number, (peer, http)) in (1..).zip(addresses) {
        text = text.replace(&format!("127.0.0.1:874{number}"), &peer.to_string());
        text = text.replace(&format!("127.0.0.1:864{number}"), &http.to_string());
    }
    fs::write(&node.config, text).unwrap();
}

impl Recorded {
    /// Waits until a caller gets this response.
    async fn is_given_to(&self, caller: &Caller) {
        let mut differences = Vec::new();
        let same = until("the recorded answer", async || {
            differences = self.differences(caller).await;
            differences.is_empty().then_some(())
        });
        let in_time = timeout(SETTLED_WITHIN, same).await.is_ok();
        assert!(in_time, "GET {} at {}:\n{}", self.path, caller.http, differences.join("\n"));
    }

    /// Makes the call, and lists all that the release answered and the node does not.
    async fn differences(&self, caller: &Caller) -> Vec<String> {
        let response = match caller.call("GET", &self.path, &[], "").await {
            Ok(response) => response,
            Err(error) => return vec![format!("no answer: {error}")],
        };
        if response.status != self.status {
            return vec![format!("status {}, not {}: {}", response.status, self.status, response.text())];
        }
        let mut found = Vec::new();
        if self.etag.is_some() && self.etag.as_deref() != response.header("etag") {
            found.push(format!("the ETag was {:?}, and is {:?}", self.etag, response.header("etag")));
        }
        if let Some(text) = self.text.as_ref().filter(|text| **text != response.text()) {
            found.push(format!("the text was {text:?}, and is {:?}", response.text()));
        }
        if let Some(body) = &self.body {
            let current = serde_json::from_slice(&response.body).unwrap_or_default();
            compare(body, &current, "", self.may_grow, &mut found);
        }
        found
    }
}

/// Collects all members and elements that are missing or have another value. New members are fine.
fn compare(was: &Value, current: &Value, at: &str, may_grow: bool, found: &mut Vec<String>) {
    match (was, current) {
        (Value::Object(was), Value::Object(current)) => {
            for (name, was) in was {
                let at = format!("{at}/{name}");
                match current.get(name) {
                    Some(current) => compare(was, current, &at, may_grow, found),
                    None => found.push(format!("{at} was {was}, and is missing")),
                }
            }
        }
        (Value::Array(was), Value::Array(current))
            if was.len() == current.len() || (may_grow && was.len() < current.len()) =>
        {
            for (number, (was, current)) in was.iter().zip(current).enumerate() {
                compare(was, current, &format!("{at}/{number}"), may_grow, found);
            }
        }
        _ if was == current => {}
        _ => found.push(format!("{at} was {was}, and is {current}")),
    }
}

#[test]
fn the_stored_directories_have_rows_in_every_table_and_the_schema_describes_them() {
    if !require_programs(&["xz"]) {
        return;
    }
    for (version, _) in VERSIONS {
        let later = VERSIONS.iter().filter(|(other, _)| *other > version);
        let newer: Vec<&Table> = later.flat_map(|(_, added)| *added).chain(UNRELEASED).collect();
        let directory = tempfile::tempdir().unwrap();
        unpack(version, directory.path());
        let mut filled = BTreeSet::new();
        let directories = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
        for server in directories.filter(|path| !path.ends_with(WORKER) && !path.ends_with(REPOSITORY)) {
            let disk = RocksDisk::open(&server.join("data")).unwrap();
            for name in disk.list(STATE).unwrap().iter().filter(|name| *name != STATE_POINTER) {
                let state = disk.open_engine(&format!("{STATE}/{name}"), EngineKind::State).unwrap();
                let has_rows = |table: &u8| {
                    !state.scan(&[*table], &[*table, 0xff], 1, Direction::Forward).unwrap().is_empty()
                };
                filled.extend((0..=u8::MAX).filter(has_rows));
                let mut check = |key: &[u8], value: &[u8]| {
                    assert_is_of_version(key, value, version);
                    Ok(true)
                };
                state.visit(&[Table::Tick as u8], &[u8::MAX], &mut check).unwrap();
            }
        }
        let tables = (0..=u8::MAX).filter_map(|first| Table::of(&[first]));
        let empty: Vec<_> =
            tables.filter(|table| !filled.contains(&(*table as u8)) && !newer.contains(&table)).collect();
        assert!(
            empty.is_empty(),
            "no stored directory of version {version} has rows of {empty:?}: a table of a later version \
             belongs into `VERSIONS`"
        );
    }
}

fn assert_is_of_version(key: &[u8], value: &[u8], version: u32) {
    let table = Table::of(key).unwrap();
    // The first releases wrote rows without content into these indexes.
    let is_index = (Table::ByCreation..=Table::ByArg).contains(&table);
    if is_index && rows::decode_archive_if_any::<()>(key, value) == Ok(None) {
        return;
    }
    let requirement = SCHEMA.requirement(Root::Row(table), value);
    assert!(
        requirement.as_ref().is_ok_and(|it| it.version <= version),
        "{table:?} of version {version}: {requirement:?}"
    );
}

/// Unpacks the data directories of a version.
pub(crate) fn unpack(version: u32, directory: &Path) {
    let mut tar = Command::new("tar");
    let archive = stored(version).join("nodes.tar.xz");
    tar.arg("--extract").arg("--file").arg(archive).arg("--directory").arg(directory);
    assert!(tar.status().unwrap().success(), "tar cannot unpack the data");
}

fn answers(version: u32) -> Vec<Recorded> {
    let text = fs::read(stored(version).join("answers.json")).unwrap();
    let mut answers: Vec<Recorded> = serde_json::from_slice(&text).expect("a list of answers");
    if version == versions::V6 {
        add_issuer_as_user(&mut answers);
    }
    answers
}

/// Corrects a wrong response of 0.5.0: its list of secrets omitted the issuer that uses one.
fn add_issuer_as_user(answers: &mut [Recorded]) {
    let list = answers.iter_mut().find(|recorded| recorded.path == "/cluster/v1/secrets").unwrap();
    let users = list.body.as_mut().and_then(|body| body.pointer_mut("/secrets/1/used_by")?.as_array_mut());
    users.unwrap().push(json!("issuer company"));
}

/// The directory with the data of a version.
pub(crate) fn stored(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tools/compat").join(version.to_string())
}
