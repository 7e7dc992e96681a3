//! Every page, without data and with data of every kind.
//!
//! If a page or an object fails, the test still takes the pictures of the others, and fails at the end.

use std::panic::AssertUnwindSafe;

use capstan_client::{
    Precondition, ReadOptions,
    cluster::{LrpManifest, RequestDetail, UpdateStage},
    receptor::{ActualLrpState, TaskState},
};
use futures::FutureExt;
use serde_json::{Map, json};

use crate::{
    harness::{
        lrps::{desire, script},
        until,
    },
    ui::{
        reader::Reader,
        world::{World, token},
    },
};

/// A page: its name for pictures, and its path.
type Named = (&'static str, String);

/// The pages that differ in a cluster without data.
const EMPTY: [(&str, &str); 12] = [
    ("now", ""),
    ("requests", "requests"),
    ("processes", "processes"),
    ("compose", "compose"),
    ("tasks", "tasks"),
    ("cluster", "cluster"),
    ("events", "events"),
    ("triggers", "triggers"),
    ("variables", "variables"),
    ("secrets", "secrets"),
    ("volumes", "volumes"),
    ("access", "access"),
];

/// Pages with data that need no id.
const PAGES: [(&str, &str); 37] = [
    ("now", ""),
    ("requests", "requests"),
    ("requests-of-a-type", "requests?find=type%3Aupgrade-fleet"),
    ("requests-without-a-match", "requests?find=user%3Anobody"),
    ("requests-with-a-wrong-filter", "requests?find=typ%3Aupgrade-fleet"),
    ("startable", "requests?start"),
    ("start", "start/upgrade-fleet"),
    ("start-plan", "start/upgrade-fleet?plan=1&list.hosts=web-01%0Aweb-02%0Aweb-03"),
    ("start-wrong-arg", "start/upgrade-fleet?plan=1&json.hosts=%5B"),
    ("start-unknown-type", "start/upgrade-flet"),
    ("request-unknown", "requests/9m4e2mr0ui3e8a215n4g"),
    ("processes", "processes"),
    ("processes-with-problems", "processes?problem=true"),
    ("process-running", "processes/clock"),
    ("process-with-a-search", "processes/worker?index=0&grep=e"),
    ("process-crashing", "processes/worker"),
    ("process-without-a-cell", "processes/api"),
    ("process-with-a-canary", "processes/site"),
    ("compose", "compose"),
    ("compose-project", "compose/blog"),
    ("process-unknown", "processes/nothing"),
    ("cluster", "cluster"),
    ("cluster-plan-of-a-drain", "cluster?drain=2#drains"),
    ("node", "nodes/1"),
    ("node-drained", "nodes/3"),
    ("events", "events"),
    ("events-around-a-time", "events?at=1m"),
    ("events-of-requests", "events?kind=request"),
    ("specs", "specs"),
    ("specs-files", "specs?version=current"),
    ("specs-file", "specs?version=current&file=fleet.yaml"),
    ("variables", "variables"),
    ("variable", "variables?name=registry"),
    ("variable-new", "variables?name=new"),
    ("access", "access"),
    ("access-tokens", "access?view=tokens"),
    ("access-audit", "access?view=audit"),
];

/// The failures of a test so far.
struct Problems(Vec<String>);

impl Problems {
    /// Does a part of the work. Its panic is a problem, and the next part begins.
    async fn note<T>(&mut self, part: &str, work: impl Future<Output = T>) -> Option<T> {
        let done = AssertUnwindSafe(work).catch_unwind().await;
        done.inspect_err(|_| self.0.push(format!("{part}: failed, see above"))).ok()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_page_fits_its_window_and_logs_nothing() {
    let Some(mut readers) = Reader::both().await else { return };
    let mut world = World::start().await;
    let mut problems = Problems(Vec::new());
    let empty = EMPTY.map(|(name, path)| (name, path.to_owned()));
    visit(&world, &mut readers, "empty-", &empty, &mut problems).await;

    let mut pages = Vec::from(PAGES.map(|(name, path)| (name, path.to_owned())));
    pages.extend(problems.note("requests", requests(&world)).await.into_iter().flatten());
    problems.note("processes", processes(&mut world)).await;
    problems.note("an update", update(&world)).await;
    problems.note("releases", releases(&world)).await;
    pages.extend(problems.note("other data", others(&world)).await);
    visit(&world, &mut readers, "", &pages, &mut problems).await;
    assert!(problems.0.is_empty(), "{:#?}", problems.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_of_a_compose_project_has_its_migration_and_rolls_back() {
    let Some([mut reader, _]) = Reader::both().await else { return };
    let world = World::start().await;
    releases(&world).await;
    reader.open(&world.page(1, "compose/blog")).await;
    reader.sees("main", "applying 0007_tags: <ok>").await;
    reader.tap("main button", "Roll back to 1").await;
    reader.sees("#ask", "It does not undo migrate.").await;
    reader.tap("#ask [value=yes]", "").await;
    reader.sees("main", "rollback to 1").await;
    until("the old manifest", async || {
        let shown = world.client().compose_project("blog").await.unwrap();
        let first = &shown.record.release(1)?.services["web"];
        (shown.running["web"].fingerprint == first.fingerprint).then_some(())
    })
    .await;
}

async fn visit(
    world: &World,
    readers: &mut [Reader],
    prefix: &str,
    pages: &[Named],
    problems: &mut Problems,
) {
    for reader in readers {
        for (name, path) in pages {
            // The browser logs the status of a page that does not exist.
            reader.expect(if name.ends_with("-unknown") { &["status of 404"] } else { &[] });
            let name = format!("{prefix}{name}");
            let visit = async {
                reader.open(&world.page(1, path)).await;
                reader.record(&name).await
            };
            let found = problems.note(&name, visit).await;
            problems.0.extend(found.into_iter().flatten());
        }
    }
}

/// Makes requests in all states. Returns their pages.
async fn requests(world: &World) -> Vec<Named> {
    let mut callers = Vec::new();
    for name in ["ann", "bob"] {
        let token = token(&world.client(), name, "operator").await.token;
        callers.push(world.client().with_token(&token).unwrap());
    }
    let [ann, bob] = &callers[..] else { unreachable!("both were added") };
    let fleet = ["web-01", "web-02", "web-03", "db-01", "db-02"];
    for hosts in [&fleet[..2], &fleet[3..]] {
        let complete = world.upgrade(bob, hosts).await;
        world.ended(&complete).await;
    }
    let complete = world.upgrade(bob, &fleet[4..]).await;
    let failed = world.upgrade(ann, &fleet).await;
    let failed_too = world.upgrade(bob, &fleet[2..3]).await;
    for id in [&complete, &failed, &failed_too] {
        world.ended(id).await;
    }
    let retry = bob.retry_request(&failed_too, Map::new()).await.unwrap().id;
    let stopped = world.asking(ann, &fleet).await;
    ann.stop_request(&stopped).await.unwrap();
    let paused = world.asking(ann, &fleet).await;
    ann.pause_request(&paused).await.unwrap();
    let asking = world.asking(bob, &fleet).await;
    let running = world.upgrade(ann, &["web-01", "web-03", "db-02", "db-09"]).await;
    world.until_request("a failed job", &running, |request| failed_job(request).is_some()).await;

    let request = |id: &str, query: &str| format!("requests/{id}{query}");
    let job = failed_job(&world.detail(&failed).await).expect("the request has failed");
    vec![
        ("request-complete", request(&complete, "")),
        ("request-failed", request(&failed, "")),
        ("request-failed-job", request(&failed, &format!("?job={job}"))),
        ("request-failed-first-try", request(&failed, &format!("?job={job}&try=1"))),
        ("request-failed-graph", request(&failed, "?view=graph")),
        ("request-failed-output", request(&failed, "?view=output")),
        ("request-failed-events", request(&failed, "?view=events")),
        ("request-failed-spec", request(&failed, "?view=spec")),
        ("request-failed-retry", request(&failed, "?view=retry")),
        ("request-retry", request(&retry, "")),
        ("request-stopped", request(&stopped, "")),
        ("request-paused", request(&paused, "")),
        ("request-asking", request(&asking, "")),
        ("request-asking-graph", request(&asking, "?view=graph")),
        ("request-running", request(&running, "")),
        ("request-running-graph", request(&running, "?view=graph")),
        ("request-running-output", request(&running, "?view=output")),
        ("start-again", format!("start/upgrade-fleet?from={failed}")),
    ]
}

/// The id of a job that has failed for good.
fn failed_job(request: &RequestDetail) -> Option<String> {
    request.jobs.iter().find(|job| job.name == "start-agent" && job.state == "FAIL").map(|job| job.id.clone())
}

/// Makes a process that runs, one that crashes, and one without room for all its instances.
async fn processes(world: &mut World) {
    let crashes = "echo 'worker: cannot open /var/lib/worker: no such file' >&2; sleep 0.2; exit 3";
    let all = [
        ("clock", 2, 64, "while sleep 1; do date; done"),
        ("worker", 1, 64, crashes),
        ("api", 4, 300, "echo listening; exec sleep 3600"),
    ];
    for (guid, instances, memory_mb, text) in all {
        let lrp = json!({
            "process_guid": guid, "domain": "shop", "rootfs": "preloaded:host", "instances": instances,
            "memory_mb": memory_mb, "action": script(text),
        });
        desire(&mut world.cluster, &lrp).await;
    }
    let client = world.client();
    until("a crashed instance, and one without a cell", async || {
        let worker = client.instances_of("worker").await.unwrap();
        let api = client.instances_of("api").await.unwrap();
        let has_crashed = worker.iter().any(|instance| instance.state == ActualLrpState::Crashed);
        let has_no_cell = api.iter().any(|instance| !instance.placement_error.is_empty());
        (has_crashed && has_no_cell).then_some(())
    })
    .await;
}

/// Updates a process, so that its canary waits for a promotion.
async fn update(world: &World) {
    let versions = "version 3 on every node";
    world.cluster.every_status(versions, |status| status.version >= Some(3)).await;
    let client = world.client();
    for (text, stage) in [("one", UpdateStage::Complete), ("two", UpdateStage::Waiting)] {
        let manifest = json!({
            "process_guid": "site", "domain": "shop", "rootfs": "preloaded:host", "instances": 2,
            "memory_mb": 32, "action": script(&format!("echo release {text}; exec sleep 3600")),
            "update": { "healthy_for": "0s", "canaries": 1 },
        });
        let manifest: LrpManifest = serde_json::from_str(&manifest.to_string()).unwrap();
        client.apply_lrp(&manifest, None).await.unwrap();
        until(&format!("{stage:?} for release {text}"), async || {
            let update = client.lrp_versions("site", Some(1)).await.unwrap().update;
            (update.stage == stage).then_some(())
        })
        .await;
    }
}

/// Makes a compose stack with two releases, a volume and a migration. Host processes stand in for its containers.
async fn releases(world: &World) {
    let client = world.client();
    until("a cell", async || client.create_volume("blog-data", "cell-1").await.ok()).await;
    let task = json!({
        "task_guid": "blog-migrate", "domain": "blog", "rootfs": "preloaded:host",
        "action": script("echo 'applying 0007_tags: <ok>'"),
    });
    client.create_task(&serde_json::from_str(&task.to_string()).unwrap()).await.unwrap();
    until("the task", async || {
        client.task("blog-migrate").await.ok().filter(|it| it.state == TaskState::Completed)
    })
    .await;
    client.delete_task("blog-migrate").await.unwrap();
    let mut releases = Vec::new();
    for (number, commit, message) in
        [(1, "9f2c41d07be3", "First version"), (2, "c07a5e119d42", "Add <b>tags</b>")]
    {
        let manifest = json!({
            "process_guid": "blog-web", "domain": "blog", "rootfs": "preloaded:host", "instances": 1,
            "annotation": r#"{"compose_service":"web"}"#, "update": { "healthy_for": "0s" },
            "action": script(&format!("echo {commit}; exec sleep 3600")),
        });
        client.apply_lrp(&serde_json::from_str(&manifest.to_string()).unwrap(), None).await.unwrap();
        let project = until("the release", async || {
            client.compose_project("blog").await.ok().filter(|it| it.unready.is_empty())
        })
        .await;
        releases.push(json!({
            "number": number, "commit": commit, "message": message, "result": "succeeded",
            "services": project.running, "tasks": ["migrate"],
        }));
    }
    let record = json!({
        "releases": releases, "volumes": { "blog-data": { "kind": "declared", "source": "data" } },
        "tasks": { "migrate": { "output_since": "2020-01-01T00:00:00Z" } },
    });
    client.put_compose_record("blog", &serde_json::from_value(record).unwrap(), None).await.unwrap();
}

/// Makes variables, another version of the specs, and a drained node. Returns the page of the changed specs.
async fn others(world: &World) -> Named {
    let client = world.client();
    for (name, value) in
        [("agent.version", "4.2.1"), ("fleet.owner", "ann"), ("registry", "registry.example")]
    {
        client.put_variable(name, value, Precondition::None).await.unwrap();
    }
    world.push_usual_specs("4.3.0").await;
    client.drain_node(3, true).await.unwrap();
    let versions = client.specs(ReadOptions::default()).await.unwrap().versions;
    ("specs-difference", format!("specs?from={}&to={}", versions[1].version, versions[0].version))
}
