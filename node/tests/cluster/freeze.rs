//! Makes the stored data of the newest cluster version. `compat` opens it with every later build.
//!
//! Run this once, when the version is complete. It needs root, about four minutes, and the programs
//! `unshare`, `hostname`, `restic`, `tar` and `xz`:
//!
//! ```text
//! cargo test --test system -- --ignored --nocapture the_newest_version_is_frozen
//! ```

mod content;
mod machines;
mod pipelines;
mod projects;
mod updates;
mod version_6;
mod version_7;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use capstan_client::cluster::InvitationCreate;
use capstan_model::machine::versions;
use serde_json::Value;

use crate::{
    cluster::compat::{self, Caller, Recorded},
    harness::{self, Cluster, Node, cli::User, until},
};

const STATUS: &str = "/cluster/v1/status";
const SETTINGS: &str = "/cluster/v1/settings";
const MACHINES: &str = "/cluster/v1/machines";
const TRIGGERS: &str = "/cluster/v1/triggers";
/// Reads of the whole cluster. Those of cells, instances and tasks are missing, because their responses change
/// when the nodes start again.
const READS: [&str; 30] = [
    STATUS,
    SETTINGS,
    MACHINES,
    TRIGGERS,
    "/cluster/v1/secrets",
    "/cluster/v1/volumes",
    "/cluster/v1/auth",
    "/cluster/v1/auth/tokens",
    "/cluster/v1/auth/issuers",
    "/cluster/v1/projects",
    "/cluster/v1/images",
    "/cluster/v1/compose",
    compat::STACK,
    "/cluster/v1/ingress/config",
    "/cluster/v1/ingress/ca",
    "/cluster/v1/audit?limit=50",
    "/cluster/v1/variables",
    "/cluster/v1/variables/changed",
    "/cluster/v1/specs",
    "/cluster/v1/specs/current",
    "/cluster/v1/approvals",
    "/api/v1/request-list",
    "/api/v1/requests",
    "/api/v1/requests?state=FAIL&user=ann",
    "/api/v1/requests?arg=a39=value%2039",
    "/v1/desired_lrps",
    "/v1/desired_lrps/web",
    "/v1/desired_lrps/every-action",
    "/v1/desired_lrps/nowhere",
    "/v1/domains",
];
/// Members of responses that depend on the time, on the node or on the instances that run now.
const PASSING: [&str; 8] =
    ["jrURL", "node", "node_name", "deadline", "running", "updated", "replacing", "waits_for"];
/// The only members of the status that depend on none of these.
const LASTING_IN_STATUS: [&str; 9] =
    ["cluster_id", "version", "voters", "nodes", "members", "id", "draining", "role", "votes"];
/// The same for the list of machines. The last two are keys of labels.
const LASTING_IN_MACHINES: [&str; 8] =
    ["machines", "id", "name", "kind", "reserved", "labels", "role", "rack"];

/// Files in data directories that only running processes need.
const OF_PROCESSES: [&str; 5] = ["jobs", "cell", "LOCK", "guardian.lock", "guardian.sock"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it writes the stored data of a cluster version"]
async fn the_newest_version_is_frozen() {
    let target = compat::stored(versions::NEWEST);
    assert!(!target.exists(), "{} exists: delete it only if no release had this version", target.display());
    let mut cluster = found().await;
    let directory = cluster.directory.path().to_owned();
    let left = a_member_joins_and_leaves(&mut cluster).await;
    let worker = cluster.place_worker("");
    cluster.nodes.retain(|node| node.id != left);
    machines::worker_joins(&mut cluster, worker).await;

    let admin = Caller::of(&directory, cluster.node(1).http);
    let at_node_2 = Caller { http: cluster.node(2).http, ..admin.clone() };
    let user = User::of(&cluster.addresses(&[1, 3])).with_token(&admin.token);
    let ann = content::rules(&admin).await;
    content::variables(&ann, "early").await;
    let [outputs, approved, failed] = content::ended_requests(&ann).await;
    let [failed_there, bound] = content::requests_for_node_2(&at_node_2).await;
    user.done(&["node", "drain", "2", "--wait"]).await;
    content::processes(&admin).await;
    updates::begin(&admin).await;
    node_3_restarts(&mut cluster, &admin).await;
    let waiting = content::waiting_requests(&ann, &failed_there).await;

    // Only the data of node 2 keeps rows that later commands remove: a pending start, the host of a
    // workspace, a session of a browser, a code, and the reply to its own last command. Later binaries apply
    // these commands from the log.
    user.done(&["node", "lead", "1"]).await;
    let [complete, shared] = pipelines::begin(&admin).await;
    machines::processes(&admin).await;
    let signed_in = content::sign_in(&admin).await;
    at_node_2.done("PUT", "/cluster/v1/variables/changed", "by node 2").await;
    cluster.node(2).kill();
    admin.done("DELETE", &format!("/cluster/v1/auth/tokens/{signed_in}"), "").await;
    content::variables(&ann, "late").await;
    content::ended_requests(&ann).await;
    updates::finish(&admin).await;
    pipelines::finish(&admin, &shared).await;
    content::revert_specs(&admin).await;
    let pipelines = pipelines::waiting(&admin, &user).await;
    let of_project = projects::mall(&admin).await;
    let superseding = version_6::fill(&admin).await;
    version_7::fill(&admin).await;
    content::members(&admin).await;
    let lost = version_6::worker_is_lost(&admin, cluster.worker(worker)).await;
    version_7::release_waits(&admin).await;
    machines::store_worker(&mut cluster, worker);

    let single = [approved, failed, bound, complete, shared, of_project, lost];
    let requests = [&single[..], &waiting, &pipelines, &superseding].concat();
    let answers = answers(&admin, &outputs, &requests).await;
    let backup = directory.join("restored/cluster.backup");
    fs::create_dir(directory.join("restored")).unwrap();
    let backup = backup.to_str().expect("a temporary path is a text");
    user.done(&["backup", "save", backup]).await;
    stop(&mut cluster, &admin).await;
    restore(&mut cluster, backup).await;
    write(&target, &directory, &answers);
    cluster.end().await;
}

/// Starts three nodes with the specs and the job types of version 1, and waits until the cluster has the
/// newest version.
async fn found() -> Cluster {
    let mut cluster = Cluster::place(3).await;
    let directory = cluster.directory.path().to_owned();
    compat::unpack(1, &directory);
    let program = in_own_namespaces(&directory);
    for node in &mut cluster.nodes {
        fs::remove_dir_all(directory.join(format!("node-{}/data", node.id))).unwrap();
        node.program.clone_from(&program);
    }
    // The node replaces this file by one with an admin token.
    let wanted = directory.join("node-1/data/admin-token.wanted");
    fs::create_dir(directory.join("node-1/data")).unwrap();
    fs::write(&wanted, "").unwrap();
    compat::configure_all(&mut cluster);
    cluster.node(3).start_guardian().await;
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.all_ready().await;
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    until("an admin token", async || (!wanted.exists()).then_some(())).await;
    cluster
}

/// A program that runs nodes in namespaces with another host name, and with the repository of backups at a fixed path.
/// RocksDB writes the name of the host into its files, and the cluster stores the path of the repository.
fn in_own_namespaces(directory: &Path) -> PathBuf {
    let path = directory.join("capstan");
    let program = harness::program();
    let repository = directory.join(compat::REPOSITORY);
    fs::create_dir(&repository).unwrap();
    let prepare =
        format!("hostname capstan && mount --bind {} {}", repository.display(), compat::MOUNTED_REPOSITORY);
    let text = format!(
        "#!/bin/sh\nexec unshare --uts --mount sh -c '{prepare} && exec \"$0\" \"$@\"' '{}' \"$@\"\n",
        program.display()
    );
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

/// Returns its id.
async fn a_member_joins_and_leaves(cluster: &mut Cluster) -> u64 {
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let learner = InvitationCreate { learner: true, ..InvitationCreate::default() };
    let joined = cluster.join(&learner).await;
    user.done(&["node", "remove", &joined.to_string(), "--wait", "--yes"]).await;
    let status = cluster.node(joined).exit().await;
    assert!(status.success(), "node {joined} was removed, and ended with {status}");
    joined
}

/// Restarts node 3, whose guardian service keeps the instances. Waits until the node has taken them over.
async fn node_3_restarts(cluster: &mut Cluster, admin: &Caller) {
    cluster.node(3).restart().await;
    until("a cell that has kept instances", async || {
        let cell = admin.get("/cluster/v1/cells/cell-3").await;
        (cell["restarted"]["kept"].as_u64()? > 0).then_some(())
    })
    .await;
}

/// Stops nodes 1 and 3. Node 1 stores that node 3 restarts, and that its instances continue.
async fn stop(cluster: &mut Cluster, admin: &Caller) {
    cluster.node(3).stop_to_restart().await;
    // Without a majority, node 1 can only answer with the state that it has.
    until("a cell whose node restarts", async || {
        let cell = admin.get("/cluster/v1/cells/cell-3?consistency=stale").await;
        (cell["state"] == "away").then_some(())
    })
    .await;
    cluster.node(1).stop().await;
    cluster.node(3).stop_guardian();
}

/// Founds another cluster from a backup, and stops it before its release.
async fn restore(cluster: &mut Cluster, backup: &str) {
    let directory = cluster.directory.path().to_owned();
    // The addresses of the killed node are free.
    let node = cluster.node(2);
    node.data = directory.join("restored/data");
    node.configure_alone();
    node.start_with(&["--restore", backup]);
    Caller::of(&directory, node.http).sees_a_held_cluster().await;
    node.stop().await;
}

async fn answers(admin: &Caller, outputs: &str, requests: &[String]) -> Vec<Recorded> {
    let detail = admin.get(&format!("/cluster/v1/requests/{outputs}")).await;
    let mut jobs = detail["jobs"].as_array().expect("a request has jobs").iter();
    let binary = jobs.find(|job| job["name"] == "binary").expect("a job has output that is no text");
    let binary = binary["id"].as_str().expect("an id");
    let newest = admin.get("/cluster/v1/events?limit=1").await;
    let newest = newest["events"][0]["id"].as_str().expect("the cluster has events");

    let mut paths: Vec<String> = READS.into_iter().chain(version_7::READS).map(str::to_owned).collect();
    paths.push(format!("/cluster/v1/events?before={newest}&limit=50"));
    paths.push(format!("/cluster/v1/events?before={newest}&limit=50&kind=lrp_update"));
    let guids = updates::GUIDS
        .iter()
        .chain(&machines::GUIDS)
        .chain([&projects::GUID])
        .chain(&version_6::GUIDS)
        .chain(&version_7::GUIDS);
    paths.extend(guids.map(|guid| format!("/cluster/v1/lrps/{guid}/versions")));
    paths.push(format!("/api/v1/requests/{outputs}/log/{binary}"));
    paths.push(format!("/cluster/v1/requests/{outputs}/jobs/{binary}/output"));
    for request in requests {
        paths.extend(["", "/outline", "/tries"].map(|part| format!("/cluster/v1/requests/{request}{part}")));
        paths.extend(["", "/log"].map(|part| format!("/api/v1/requests/{request}{part}")));
    }
    let mut answers = Vec::new();
    for path in paths {
        answers.push(answer(admin, path).await);
    }
    answers
}

/// Records a response without the members that change.
async fn answer(admin: &Caller, path: String) -> Recorded {
    let answer = admin.call("GET", &path, &[], "").await.unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    let is_json = answer.header("content-type").is_some_and(|kind| kind.starts_with("application/json"));
    let body = is_json.then(|| {
        let mut body = serde_json::from_slice(&answer.body).unwrap();
        retain(&mut body, &|name| match path.as_str() {
            STATUS => LASTING_IN_STATUS.contains(&name),
            MACHINES => LASTING_IN_MACHINES.contains(&name),
            TRIGGERS => !["next", "missed"].contains(&name),
            _ => !PASSING.contains(&name),
        });
        body
    });
    Recorded {
        status: answer.status,
        etag: answer.header("etag").map(str::to_owned),
        text: body.is_none().then(|| answer.text()),
        body,
        // Later versions have more settings.
        may_grow: path == SETTINGS,
        path,
    }
}

/// Keeps only some members of objects, at any depth.
fn retain(value: &mut Value, is_kept: &dyn Fn(&str) -> bool) {
    match value {
        Value::Object(members) => {
            members.retain(|name, _| is_kept(name));
            for member in members.values_mut() {
                retain(member, is_kept);
            }
        }
        Value::Array(elements) => {
            for element in elements.iter_mut() {
                retain(element, is_kept);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn write(target: &Path, directory: &Path, responses: &[Recorded]) {
    const STORED: [&str; 6] = ["node-1", "node-2", "node-3", compat::WORKER, "restored", compat::REPOSITORY];
    let without_processes = |option: &str| OF_PROCESSES.map(|name| format!("--{option}={name}"));

    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--files-with-matches", "--fixed-strings"])
        .args(without_processes("exclude-dir"));
    let found = grep.arg(directory).args(STORED).current_dir(directory).output().unwrap();
    let found = String::from_utf8_lossy(&found.stdout);
    assert!(found.is_empty(), "these files name a folder of this machine:\n{found}");

    fs::create_dir(target).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--create", "--xz", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.args(without_processes("exclude")).env("XZ_OPT", "-9");
    tar.arg("--file").arg(target.join("nodes.tar.xz")).arg("--directory").arg(directory).args(STORED);
    assert!(tar.status().unwrap().success(), "tar cannot pack the data: is xz-utils installed?");

    let lines: Vec<String> =
        responses.iter().map(|response| serde_json::to_string(response).unwrap()).collect();
    fs::write(target.join("answers.json"), format!("[\n{}\n]\n", lines.join(",\n"))).unwrap();
    println!("wrote {} answers and the data to {}", responses.len(), target.display());
}
