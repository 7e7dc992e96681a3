//! All machines of a cluster are destroyed, and only a backup is left. A new cluster gives the responses of the
//! old one, and continues its work after the release.
//!
//! The calls to compare come from the table of routes. So a new call needs an object in this test, or a
//! reason in [`LEFT_OUT`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use capstan_client::{
    Client, ReadOptions,
    cluster::{AuthChange, Decide, InvitationCreate, RequestDetail},
    spin_cycle::CreateRequest,
};
use capstan_model::cluster::new_cluster::RAISED_BY;
use serde_json::{Map, Value, json};
use tokio::time::timeout;

use crate::{
    cluster::backups::restored,
    harness::{
        Cluster, Plan,
        cli::User,
        lrps::{GUID, call, completed, desire, running, script, serving},
        until,
        wire::Wire,
    },
};

/// The time limit for equal answers. The node reads the specs from its state after its start.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
const INSTANCES: u32 = 2;
const DONE_TASK: &str = "done-task";
const RUNNING_TASK: &str = "running-task";
/// A write with an idempotency key.
const KEYED: &str = "/cluster/v1/variables/keyed";
const KEY: [(&str, &str); 1] = [("Idempotency-Key", "once")];

/// Calls that are not compared, with the reason.
const LEFT_OUT: &[(&str, &str)] = &[
    ("/cluster/v1/requests/{request_id}/artifacts/{artifact}", "backups have no blobs"),
    ("/cluster/v1/triggers/{request_type}/{trigger}", "the list of triggers has the same fields"),
    ("/ready", "the nodes are others"),
    ("/.well-known/acme-challenge/{challenge}", "the cluster has no ingress"),
    ("/metrics", "the nodes are others"),
    ("/cluster/v1/status", "the nodes are others"),
    ("/cluster/v1/nodes", "the nodes are others"),
    ("/cluster/v1/machines", "the nodes are others"),
    ("/cluster/v1/machines/{machine}", "the nodes are others"),
    ("/cluster/v1/machines/{machine}/disks", "the nodes are others"),
    ("/cluster/v1/machines/{machine}/usage", "the nodes are others"),
    ("/cluster/v1/lrps/{process_guid}/usage", "nothing runs before the release"),
    ("/cluster/v1/machines/{machine}/stopping", "the nodes are others"),
    ("/cluster/v1/lrps/{process_guid}/stopping", "the nodes are others"),
    ("/cluster/v1/tasks/{task_guid}/stopping", "the nodes are others"),
    ("/cluster/v1/backups/volumes", "the nodes are others"),
    ("/cluster/v1/backups/jobs/{job}", "the cluster has no repository"),
    ("/cluster/v1/bundle", "the nodes are others"),
    ("/cluster/v1/cells", "the cells are others"),
    ("/cluster/v1/cells/{cell_id}", "the cells are others"),
    ("/v1/cells", "the cells are others"),
    ("/cluster/v1/lrps/{process_guid}/explain", "the cells are others"),
    ("/cluster/v1/lrps", "nothing runs before the release"),
    ("/cluster/v1/endpoints", "nothing runs before the release"),
    ("/cluster/v1/endpoints/{service}", "nothing runs before the release"),
    ("/api/v1/status/running", "nothing runs before the release"),
    ("/v1/actual_lrps/{process_guid}/index/{index}/logs", "a backup has no output of instances"),
    ("/cluster/v1/lrps/{process_guid}/output", "a backup has no output of instances"),
    ("/v1/tasks/{task_guid}/logs", "a backup has no output of tasks"),
    ("/cluster/v1/events", "a backup has no events"),
    ("/v1/events", "a backup has no events"),
    ("/cluster/v1/requests/export", "a stream of the requests that other calls show"),
    ("/cluster/v1/backup", "a stream of the rows that all other calls show"),
];

/// Calls with a query, which the table of routes does not have.
const FILTERED: [&str; 4] = [
    "/api/v1/requests?state=COMPLETE",
    "/api/v1/requests?arg=first=5",
    "/api/v1/requests?type=timed-wait&state=FAIL",
    "/cluster/v1/audit?limit=3",
];

/// The parameters of paths, with their values for one object.
type Names = Vec<(&'static str, String)>;

/// The content of the old cluster.
struct Old {
    objects: Vec<Names>,
    /// A request whose job may run once, one whose job may run again, and one that waits for an approval.
    running: [String; 3],
    /// The last event.
    event: String,
    /// The revision of [`KEYED`].
    keyed: u64,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_a_restored_cluster_answers_as_the_destroyed_one_and_continues_its_work() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let old = fill(&mut cluster, &user).await;
    let mut responses = Vec::new();
    for path in calls(&old.objects) {
        let answer = answer(cluster.node(1).http, &path).await;
        responses.push((path, answer));
    }
    let backup = cluster.directory.path().join("capstan.backup").display().to_string();
    user.done(&["backup", "save", &backup]).await;
    user.done(&["backup", "verify", &backup]).await;
    for node in &mut cluster.nodes {
        node.destroy().await;
    }

    cluster.nodes.truncate(1);
    let node = &mut cluster.nodes[0];
    let ports = node.instance_ports();
    // The old nodes have used the ids up to 3.
    node.id = 4;
    node.configure_alone();
    let cell = ["--cell-enabled", "true", "--cell-ports", &ports];
    node.start_with(&[&["--restore", &backup][..], &cell].concat());
    restored(node, 4).await;
    let http = node.http;
    let client = node.client();
    answers_as_before(http, &old, &responses).await;

    let [once, again, asking] = &old.running;
    in_state(&client, once, "FAIL").await;
    in_state(&client, again, "SUSPENDED").await;
    let waits = in_state(&client, asking, "SUSPENDED").await;
    User::of(&[http]).done(&["cluster", "release"]).await;
    cluster.all_ready().await;
    new_writes_are_later(http, &old).await;
    running(&mut cluster, INSTANCES as usize, |lrp| lrp.cell_id == "cell-4").await;
    in_state(&client, again, "COMPLETE").await;
    client.decide_approval(asking, &waits.awaiting[0].job_id, true, &Decide::default()).await.unwrap();
    in_state(&client, asking, "COMPLETE").await;
    for _ in 0..2 {
        cluster.join(&InvitationCreate::default()).await;
    }
    cluster.voters_are(&[4, 5, 6]).await;
    cluster.end().await;
}

/// Fills the cluster with objects of every kind, and waits until nothing changes by itself.
async fn fill(cluster: &mut Cluster, user: &User) -> Old {
    let client = cluster.node(1).client();
    user.done(&["variable", "put", "greeting", "hello"]).await;
    user.done(&["settings", "set", "voters", "3"]).await;
    user.done(&["token", "create", "--name", "ann", "--role", "reader"]).await;
    let admin_roles = Some(vec!["admin".to_owned(), "operators".to_owned()]);
    client.change_auth(&AuthChange { admin_roles, ..AuthChange::default() }).await.unwrap();

    call(cluster, "PUT", "/v1/domains/tests", &Value::Null, 204).await;
    desire(cluster, &serving(INSTANCES)).await;
    until("version 4 and a cell", async || client.create_volume("data", "cell-1").await.ok()).await;
    let record = json!({ "volumes": { "data": { "kind": "named" } }, "releases": [{ "number": 1 }] });
    call(cluster, "PUT", "/cluster/v1/compose/shop", &record, 204).await;
    let lock = "/cluster/v1/compose/shop/locks/ticket";
    call(cluster, "PUT", lock, &json!({ "operation": "up" }), 204).await;
    let action = json!({ "run": { "path": "p", "user": "u" } });
    let manifest = json!({ "process_guid": "shop-web", "domain": "shop", "rootfs": "preloaded:cflinuxfs2", "action": action });
    let receipt = call(cluster, "POST", &format!("{lock}/manifests"), &manifest, 200).await;
    let manifest = receipt["id"].as_str().unwrap().to_owned();
    for (guid, text) in [(DONE_TASK, "exit 0"), (RUNNING_TASK, "sleep 600")] {
        let task = json!({
            "task_guid": guid, "domain": "tests", "rootfs": "preloaded:host", "memory_mb": 8,
            "action": script(text),
        });
        call(cluster, "POST", "/v1/tasks", &task, 201).await;
    }

    let complete = start(&client, "in-steps", json!({ "first": "5" })).await;
    let failed = start(&client, "timed-wait", json!({})).await;
    let mut holds = Vec::new();
    for kind in ["held", "held-again"] {
        let directory = cluster.directory.path().join(kind);
        capstan_testing::create_shared_dir(&directory);
        let hold = cluster.script("hold.sh");
        let args = format!("{} {}", hold.display(), directory.display());
        holds.push(start(&client, kind, json!({ "args": args })).await);
        until("a job to run", async || directory.join("pids").exists().then_some(())).await;
    }
    let [once, again]: [String; 2] = holds.try_into().expect("two requests");
    let asking = start(&client, "asking", json!({})).await;

    let mut objects = vec![
        vec![],
        vec![("name", "greeting".to_owned())],
        vec![("version", "current".to_owned())],
        vec![("volume", "data".to_owned())],
        vec![("project", "shop".to_owned()), ("release", "1".to_owned()), ("manifest", manifest)],
        vec![("process_guid", GUID.to_owned()), ("index", "0".to_owned())],
        vec![("task_guid", DONE_TASK.to_owned())],
        vec![("task_guid", RUNNING_TASK.to_owned())],
    ];
    for (id, state) in [(&complete, "COMPLETE"), (&failed, "FAIL")] {
        let ended = in_state(&client, id, state).await;
        objects
            .extend(ended.jobs.into_iter().map(|job| vec![("request_id", id.clone()), ("job_id", job.id)]));
    }
    let running_requests = [once, again, asking];
    objects.extend(running_requests.iter().map(|id| vec![("request_id", id.clone())]));
    running(cluster, INSTANCES as usize, |_| true).await;
    completed(cluster, DONE_TASK).await;
    let path = format!("/v1/tasks/{RUNNING_TASK}");
    until("a running task", async || {
        (call(cluster, "GET", &path, &Value::Null, 200).await["state"] == "RUNNING").then_some(())
    })
    .await;
    let written = Wire::to(cluster.node(1).http).call("PUT", KEYED, &KEY, b"written once").await.unwrap();
    let event = format!("{}-0", written.index());
    Old { objects, running: running_requests, event, keyed: written.revision() }
}

async fn start(client: &Client, kind: &str, args: Value) -> String {
    let create = CreateRequest { kind: kind.to_owned(), args: args.as_object().cloned() };
    client.create_request(&create).await.unwrap().id
}

/// Waits until a request is in this state.
async fn in_state(client: &Client, id: &str, state: &str) -> RequestDetail {
    until(&format!("request {id} to be {state}"), async || {
        let request = client.request_detail(id, ReadOptions::default()).await.unwrap();
        (request.state == state).then_some(request)
    })
    .await
}

/// All reads that the table of routes allows for these objects.
fn calls(objects: &[Names]) -> Vec<String> {
    let mut calls: Vec<String> = FILTERED.map(str::to_owned).into();
    for route in capstan_api::routes().filter(|route| route.method == "GET") {
        if LEFT_OUT.iter().any(|(path, _reason)| *path == route.path) {
            continue;
        }
        let paths = objects.iter().map(|names| {
            let path = route.path.to_owned();
            names.iter().fold(path, |path, (name, value)| path.replace(&format!("{{{name}}}"), value))
        });
        let paths: BTreeSet<String> = paths.filter(|path| !path.contains('{')).collect();
        assert!(!paths.is_empty(), "{} needs an object, or a reason to be left out", route.path);
        calls.extend(paths);
    }
    calls
}

async fn answer(node: SocketAddr, path: &str) -> Value {
    let answer = Wire::to(node).call("GET", path, &[], b"").await.unwrap();
    let body = serde_json::from_slice(&answer.body).unwrap_or_else(|_| Value::String(answer.text()));
    json!({ "status": answer.status, "etag": answer.header("etag"), "body": body })
}

/// Waits until a node gives these responses, apart from the differences that a restore makes.
async fn answers_as_before(node: SocketAddr, old: &Old, responses: &[(String, Value)]) {
    let mut expected = BTreeMap::new();
    let mut others = Vec::new();
    let same = until("the answers of the old cluster", async || {
        let mut found = Vec::new();
        expected.clear();
        for (path, was) in responses {
            let mut differences = Vec::new();
            compare(was, &answer(node, path).await, path, &mut differences);
            for difference in differences {
                match reason(old, &difference) {
                    Some(reason) => *expected.entry(reason).or_insert(0) += 1,
                    None => found.push(difference),
                }
            }
        }
        // Only a whole round replaces the last one, which the message of a timeout shows.
        others = found;
        others.is_empty().then_some(())
    });
    let in_time = timeout(SETTLED_WITHIN, same).await.is_ok();
    let shown = |Difference { at, was, now }: &Difference| format!("{at} was {was}, and is {now}");
    assert!(in_time, "{}", others.iter().map(shown).collect::<Vec<_>>().join("\n"));
    println!("{} responses are the same after the restore, except for {expected:?}", responses.len());
}

#[derive(Debug)]
struct Difference {
    /// The path of the call, and the place in its response.
    at: String,
    was: Value,
    now: Value,
}

/// The reason why answers may differ here; `None` if they must not. `docs/operations/backups.md` has the same reasons
/// for users.
fn reason(old: &Old, Difference { at, was, now }: &Difference) -> Option<&'static str> {
    let member = at.rsplit('/').next().unwrap_or_default();
    let of_request = ["state", "node", "jrURL", "finishedAt", "finished_at", "deadline"];
    let of_instance = ["state", "instance_guid", "cell_id", "address", "ports", "since", "epoch", "index"];
    let of_task = ["state", "cell_id", "failed", "failure_reason"];
    let is_new_log = was.is_null() && at.contains("/log/");
    // The outline counts jobs by state, and says why they wait.
    let of_outline = at.contains("/outline/") && (at.contains("/counts/") || member == "waits");
    let of_try = at.contains("/tries/") && ["error", "exit"].contains(&member);
    let is_expected = of_request.contains(&member) || is_new_log || of_outline || of_try;
    if is_expected && old.running.iter().any(|id| at.contains(id)) {
        return Some("requests that ran continue as if their nodes were lost");
    }
    if at.starts_with("/v1/actual_lrps") && of_instance.contains(&member) {
        return Some("instances wait for the release");
    }
    if at.starts_with("/cluster/v1/volumes") && member == "state" && now == "lost" {
        return Some("volumes belong to removed nodes");
    }
    let is_called_removed = was.as_str().is_some_and(|name| *now == format!("{name} (removed)"));
    if ["node_name", "cell_name"].contains(&member) && (now.is_null() || is_called_removed) {
        return Some("the names of removed servers are free, or say that they were removed");
    }
    if at.contains(RUNNING_TASK) && of_task.contains(&member) {
        return Some("a task that ran has failed");
    }
    let is_raised = || now.as_u64() == was.as_u64().map(|was| was + RAISED_BY);
    let is_tag = member == "epoch" || member == "etag" || member == "index" && is_raised();
    (at.starts_with("/v1/desired_lrps") && is_tag).then_some("modification tags are new")
}

/// Collects the differences between two values. A missing member is null.
fn compare(was: &Value, now: &Value, at: &str, found: &mut Vec<Difference>) {
    if was == now {
        return;
    }
    let (Some(was), Some(now)) = (members(was), members(now)) else {
        return found.push(Difference { at: at.to_owned(), was: was.clone(), now: now.clone() });
    };
    for name in was.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
        let of = |members: &Map<String, Value>| members.get(name).cloned().unwrap_or_default();
        compare(&of(&was), &of(&now), &format!("{at}/{name}"), found);
    }
}

/// The members of an object, or the elements of a list by their ids or places.
fn members(value: &Value) -> Option<Map<String, Value>> {
    let name = |(place, element): (usize, &Value)| {
        let text = |key: &str| element.get(key).and_then(Value::as_str).map(str::to_owned);
        // Each try of a job has a log.
        let of_try = || Some(format!("{}-{}", text("jobId")?, element.get("try")?));
        let name = text("id").or_else(|| text("task_guid")).or_else(of_try);
        (name.unwrap_or_else(|| place.to_string()), element.clone())
    };
    match value {
        Value::Object(members) => Some(members.clone()),
        Value::Array(elements) => Some(elements.iter().enumerate().map(name).collect()),
        _ => None,
    }
}

/// Clients of the old cluster cannot mistake new events and revisions for those that they know.
async fn new_writes_are_later(node: SocketAddr, old: &Old) {
    let mut wire = Wire::to(node);
    let event = [("Last-Event-ID", &*old.event)];
    let gone = wire.call("GET", "/cluster/v1/events", &event, b"").await.unwrap();
    assert_eq!(gone.status, 410, "{}", gone.text());
    let repeated = wire.call("PUT", KEYED, &KEY, b"written once").await.unwrap();
    assert_eq!(repeated.revision(), old.keyed, "the backup has the key, so the write has happened");
    let written = wire.call("PUT", KEYED, &[], b"written again").await.unwrap();
    assert!(written.revision() > RAISED_BY, "{written:?}");
}
