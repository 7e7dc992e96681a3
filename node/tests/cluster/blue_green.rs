//! A request updates a long-running process to a new version. If that fails, the process returns to the old
//! one.

use capstan_client::ReadOptions;
use capstan_model::machine::versions;
use serde_json::{Value, json};

use crate::harness::{
    Cluster, Plan,
    cli::User,
    lrps::{GUID, desire, running, script, serving},
    until,
};

const ROUTES: &str = r#"{"cf-router":[{"hostnames":["a.example.com"],"port":8080}]}"#;

/// Starts a cluster with the old version of the process. Also returns the guids of its instances.
async fn with_old_version() -> (Cluster, User, Vec<String>) {
    let mut cluster = Cluster::start().await;
    let user = User::of(&cluster.addresses(&[2, 3]));
    cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
    desire(&mut cluster, &serving(2)).await;
    let old = running(&mut cluster, 2, |_| true).await.into_iter().map(|lrp| lrp.instance_guid).collect();
    (cluster, user, old)
}

/// Deploys, and returns the output and the exit code of the command.
async fn deploy(user: &User, action: &Value) -> (String, i32) {
    let mut lrp = serving(2);
    lrp["action"] = action.clone();
    lrp["health"] = json!({ "tcp": 8080 });
    lrp["stop"] = json!({ "after": "0s" });
    lrp["update"] = json!({ "healthy_for": "100ms", "at_once": 2 });
    let blue = format!("blue={GUID}");
    let lrp = format!("lrp:={lrp}");
    let routes = format!("routes:={ROUTES}");
    // Older callers also name the LRP that the new version used to have.
    let line = ["request", "start", "deploy-blue-green", &blue, "green=green-app", &lrp, &routes, "--wait"];
    let ran = user.run(&line).await;
    (format!("{}{}", ran.out, ran.err), ran.code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_version_replaces_every_instance() {
    let (mut cluster, user, old) = with_old_version().await;
    let (said, code) = deploy(&user, &script("exec python3 -m http.server $CAPSTAN_PORT_8080")).await;
    assert_eq!(code, 0, "{said}");
    running(&mut cluster, 2, |lrp| !old.contains(&lrp.instance_guid)).await;
    let shown = user.json(&["lrp", "show", GUID]).await;
    assert_eq!(shown["desired"]["routes"], serde_json::from_str::<Value>(ROUTES).unwrap());
    assert_eq!((&shown["update"]["version"], &shown["update"]["stage"]), (&json!(2), &json!("complete")));
    assert_eq!(user.run(&["lrp", "show", "green-app"]).await.code, 3, "there is no second LRP");

    let scaled =
        user.done(&["request", "start", "scale", &format!("guid={GUID}"), "instances=1", "-w"]).await;
    assert!(scaled.contains("COMPLETE"), "{scaled}");
    running(&mut cluster, 1, |_| true).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_fails_leaves_the_old_instances_running() {
    let (mut cluster, user, old) = with_old_version().await;
    let (said, code) = deploy(&user, &script("echo no config >&2; exit 17")).await;
    assert_eq!(code, 1, "{said}");
    assert!(said.contains(&format!("{GUID} is back at version 1")), "{said}");
    let request = user.json(&["lrp", "history", GUID]).await["versions"][0]["by"].take();
    let request = request.as_str().and_then(|by| by.strip_prefix("request ")).expect("a request made it");
    let log = user.done(&["request", "log", request]).await;
    assert!(log.contains("no config"), "{log}");
    running(&mut cluster, 2, |lrp| old.contains(&lrp.instance_guid)).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_for_the_token_of_its_node_and_names_its_user() {
    for tables in ["", "receptor = { username = \"diego\", password = \"secret\" }\n"] {
        let cluster = Cluster::start_as(Plan { tables, ..Plan::default() }).await;
        cluster.every_status("the newest version", |status| status.version == Some(versions::NEWEST)).await;
        let user = User::of(&cluster.addresses(&[1]));
        let token = user.json(&["token", "create", "--name", "ann", "--role", "admin"]).await;
        let ann = user.with_token(token["token"].as_str().unwrap());
        ann.done(&["auth", "require"]).await;
        let (said, code) = deploy(&ann, &script("exec python3 -m http.server $CAPSTAN_PORT_8080")).await;
        assert_eq!(code, 0, "{tables}: {said}");
        let history = ann.done(&["lrp", "history", GUID]).await;
        let (_, node) = history.split_once(" of ann via node ").expect(&history);
        assert!(node.split(' ').next().unwrap().parse::<u64>().is_err(), "a name, not an id: {history}");
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_loses_its_node_keeps_its_version_and_only_a_retry_applies_again() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    // Each node calls the API under its own name.
    let token = user.json(&["token", "create", "--name", "ann", "--role", "admin"]).await;
    let ann = user.with_token(token["token"].as_str().unwrap());
    ann.done(&["auth", "require"]).await;
    let write = |name: &str, text: &str| {
        let file = cluster.directory.path().join(name);
        std::fs::write(&file, text).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let hotfix = write("hotfix.yaml", "{name: web, run: sleep 3000, instances: 0}");
    let steps = "steps:
  a: {apply: {name: web, run: sleep 1000, instances: 0}}
  b: {apply: {name: web, run: sleep 2000, instances: 1, update: {healthy_for: 5m}}, retry: 1}";
    ann.done(&["run", "-d", &write("deploy.yaml", steps)]).await;
    let author_of = async |version: u32| {
        until("the version", async || {
            let shown = ann.run(&["lrp", "history", "web", "-o", "json"]).await.out;
            let newest = serde_json::from_str::<Value>(&shown).ok()?["versions"][0].clone();
            newest["by"].as_str().filter(|_| newest["version"] == version).map(str::to_owned)
        })
        .await
    };
    let author = author_of(2).await;
    let request = author.split(' ').nth(1).unwrap();
    let client = cluster.node(1).client().with_token(token["token"].as_str().unwrap()).unwrap();
    let owner = client.request_detail(request, ReadOptions::default()).await.unwrap().node.unwrap();
    cluster.node(owner).kill();
    ann.done(&["lrp", "apply", &hotfix, "--no-wait"]).await;
    cluster.node(owner).start();
    assert!(author_of(4).await.contains(request));
    let log = ann.run(&["request", "log", request]).await;
    assert!(log.out.contains("version 3 has replaced version 2"), "{}{}", log.out, log.err);
    ann.done(&["request", "stop", request]).await;
    cluster.all_ready().await;
    cluster.end().await;
}
