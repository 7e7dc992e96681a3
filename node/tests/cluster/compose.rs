//! The life of a compose stack, with real containers.

use std::{collections::BTreeMap, fs, path::PathBuf};

use capstan_client::Client;
use capstan_testing::{Registry, allow_containers};
use serde_json::json;

use crate::harness::{
    Cluster, Plan,
    cli::{Ran, User},
    until,
};

const FILE: &str = r#"name: shop
x-idle: &idle {image: "$IMAGE", command: [sh, -c, "echo up; exec sleep 1000"], init: true}
services:
  db:
    <<: *idle
    volumes: [data:/data]
    healthcheck: {test: "test -f /data/$SEED", interval: 1s}
  migrate:
    image: $IMAGE
    command: [sh, -c, "echo run | tee -a /data/runs; exit $STATUS"]
    volumes: [data:/data]
    depends_on: {db: {condition: service_healthy}}
  web:
    <<: *idle
    secrets: [token]
    volumes: [./www:/www:ro]
    depends_on: {migrate: {condition: service_completed_successfully, restart: true}}
volumes: {data: }
secrets: {token: {environment: TOKEN}}
"#;

struct Project {
    dir: PathBuf,
    user: User,
    client: Client,
    variables: BTreeMap<&'static str, String>,
}

impl Project {
    async fn run(&self, line: &str) -> Ran {
        let variables: String =
            self.variables.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        fs::write(self.dir.join(".env"), variables).unwrap();
        let start = ["compose", "--project-directory", self.dir.to_str().unwrap()];
        self.user.run(&start.into_iter().chain(line.split(' ')).collect::<Vec<_>>()).await
    }

    async fn ends(&self, line: &str, code: i32, parts: &[&str]) {
        let ran = self.run(line).await;
        let said = format!("{}{}", ran.out, ran.err);
        assert!(
            ran.code == code && parts.iter().all(|part| said.contains(part)),
            "{line}: {}\n{said}",
            ran.code
        );
    }

    /// Each start of an instance has a new guid.
    async fn instances(&self) -> BTreeMap<String, String> {
        let all = self.client.actual_lrps(Some("shop")).await.unwrap();
        all.into_iter().map(|lrp| (lrp.process_guid, lrp.instance_guid)).collect()
    }

    async fn shell(&self, guid: &str, script: &str) -> String {
        self.user.done(&["exec", guid, "--", "sh", "-c", script]).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_continues_after_failures_changes_only_what_differs_and_down_keeps_the_data() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let mut cluster = Cluster::start_single(Plan { cell: ", images = true", ..Plan::default() }).await;
    let dir = cluster.directory.path().join("project");
    let image = registry.tag("busybox", "app:1");
    fs::create_dir_all(dir.join("www")).unwrap();
    fs::write(dir.join("www/page"), "page\n").unwrap();
    fs::write(dir.join("compose.yaml"), FILE).unwrap();
    let variables = [("IMAGE", &*format!("{image}x")), ("SEED", "late"), ("STATUS", "3"), ("TOKEN", "one")];
    let variables = variables.map(|(name, value)| (name, value.to_owned())).into();
    let user = User::of(&cluster.addresses(&[1]));
    let client = cluster.node(1).client();
    let mut shop = Project { dir, user, client, variables };

    shop.ends("up", 1, &["compose.yaml:4: services.db: ", "compose.yaml:13: services.web: "]).await;
    assert_eq!((shop.instances().await.len(), shop.client.volumes().await.unwrap()), (0, vec![]));
    shop.variables.insert("IMAGE", image.clone());
    shop.ends("plan", 0, &["shop-data: a new volume on n", "shop-migrate: the task would run"]).await;

    let said = ["timed out after 2s: migrate waits for db: ", "the cluster continues release 1"];
    shop.ends("up --wait-max 2s", 5, &said).await;
    shop.ends("history", 0, &["running"]).await;
    let touch = ["exec", "shop-db", "--", "touch", "/data/late"];
    until("the container of db", async || (shop.user.run(&touch).await.code == 0).then_some(())).await;
    let said =
        ["not applied yet: web", "migrate has failed: ", "\n  | run\n", "compose -p shop logs migrate"];
    shop.ends("wait", 1, &said).await;
    shop.variables.insert("STATUS", "0".to_owned());
    shop.ends("up", 0, &["healthy", "exited 0"]).await;
    assert_eq!(shop.shell("shop-web", "ls /www; cat /run/secrets/token").await, "page\none");
    shop.ends("logs web db", 0, &["db  | up\n", "web | up\n"]).await;

    // Neither a moved tag nor a forgotten task changes anything.
    let first = shop.instances().await;
    registry.tag("web", "app:1");
    shop.client.delete_task("shop-migrate").await.unwrap();
    shop.ends("up", 0, &[]).await;
    assert_eq!(shop.instances().await, first);
    assert_eq!(shop.shell("shop-db", "cat /data/runs").await, "run\nrun\n");
    let plan: serde_json::Value = serde_json::from_str(&shop.run("plan --pull -o json").await.out).unwrap();
    let rootfs = plan["services"]["web"]["after"]["rootfs"].as_str().unwrap();
    assert!(rootfs.ends_with(&registry.digest(&image)), "{rootfs}");
    assert_eq!(plan["tasks"], json!(["migrate"]));

    shop.variables.insert("STATUS", "00".to_owned());
    shop.ends("plan", 0, &["shop-migrate: the task would run", "it would restart after migrate"]).await;
    shop.variables.insert("STATUS", "0".to_owned());

    shop.variables.insert("TOKEN", "two".to_owned());
    shop.ends("up", 0, &[]).await;
    assert_eq!(shop.shell("shop-web", "cat /run/secrets/token").await, "two");
    assert_eq!(shop.shell("shop-db", "cat /data/runs").await, "run\nrun\nrun\n");
    assert_eq!(shop.instances().await["shop-db"], first["shop-db"]);

    let broken = "services: {web: {command: [sh, -c, 'echo Exit status 9; exit 3']}}\n";
    fs::write(shop.dir.join("compose.override.yaml"), broken).unwrap();
    let mut followed = shop.user.follow(&["compose", "-p", "shop", "logs", "--follow", "web"]);
    followed.until("web | up").await;
    shop.ends("up", 1, &[]).await;
    while !followed.line().await.ends_with("[new] Exit status 9") {}
    shop.ends("logs web", 0, &["web | up\n", " failed] Exit status 9\n", " failed] Exit status 3\n"]).await;
    let lines = shop.run("logs web -o json").await.out;
    assert!(lines.contains(r#""status":3"#) && !lines.contains(r#""status":9"#), "{lines}");

    fs::write(shop.dir.join("compose.override.yaml"), "services: {web: !reset , migrate: !reset }\n")
        .unwrap();
    shop.ends("up", 0, &["web still runs, but is no service of the file"]).await;
    shop.ends("up --remove-orphans", 0, &[]).await;
    assert_eq!(Vec::from_iter(shop.instances().await.into_keys()), ["shop-db"]);

    shop.ends("down --volumes", 2, &["add --yes"]).await;
    assert_eq!(shop.instances().await.len(), 1, "down asks before it removes anything");
    shop.ends("down", 0, &["removed shop-db", "kept volumes: shop-data"]).await;
    assert_eq!(shop.user.json(&["secret", "ls"]).await, json!([]));
    shop.ends("down --volumes --yes", 0, &["deleted volumes: shop-data"]).await;
    until("the deletion of the volume", async || {
        shop.client.volumes().await.unwrap().is_empty().then_some(())
    })
    .await;
    cluster.end().await;
}

/// `one` is healthy only after `two` runs, which depends on it and crashes four times.
const ENTANGLED: &str = r#"name: shop
x-box: &box {image: "$IMAGE", init: true, deploy: {update_config: {monitor: 1s}}}
services:
  one:
    <<: *box
    command: sleep 1000
    volumes: [data:/data]
    healthcheck: {test: "test -f /data/two", interval: 1s}
  two:
    <<: *box
    command: [sh, -c, "echo -n x >>/data/tries; grep -q xxxxx /data/tries && touch /data/two && sleep 1000"]
    volumes: [data:/data]
    depends_on: [one]
  many: {<<: *box, command: sleep 1000, scale: 2}
  import: {<<: *box, profiles: [tools], restart: "no", command: [sh, -c, "echo row >>/data/rows; exit 1"], volumes: [data:/data], deploy: {}}
volumes: {data: }
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_of_docker_work_on_single_services() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let mut cluster = Cluster::start_single(Plan { cell: ", images = true", ..Plan::default() }).await;
    let dir = cluster.directory.path().join("project");
    let image = registry.tag("busybox", "app:1");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("compose.yaml"), ENTANGLED).unwrap();
    let user = User::of(&cluster.addresses(&[1]));
    let client = cluster.node(1).client();
    let shop = Project { dir, user, client, variables: [("IMAGE", image.clone())].into() };

    assert_eq!(shop.run("config --services").await.out, "many\none\ntwo\n");
    shop.ends("up none", 1, &["shop has no service none"]).await;
    shop.ends("up -d --wait two", 0, &["one: its health check "]).await;
    assert_eq!(Vec::from_iter(shop.instances().await.into_keys()), ["shop-one", "shop-two"]);
    shop.ends("up import", 1, &["Exited with status 1"]).await;
    assert_eq!(shop.run("exec -T -w /data one cat rows").await.out, "row\n");
    shop.ends("exec -e A=b one env", 0, &["A=b\n"]).await;

    assert_eq!(shop.run("run --rm -w /data two ls -p two").await.out, "two\n");
    shop.ends("run --no-deps -e CODE=7 two sh -c exit\t$CODE", 7, &[]).await;
    assert_eq!(shop.client.desired_lrps(Some("shop")).await.unwrap().len(), 3, "run leaves nothing");

    shop.ends("up", 0, &["2 healthy"]).await;
    let first = shop.instances().await;
    shop.ends("stop many", 0, &["stopped"]).await;
    shop.ends("exec many true", 125, &["many is not running"]).await;
    shop.ends("plan", 0, &["it would start again"]).await;
    shop.ends("start many", 0, &["2 healthy"]).await;
    shop.ends("restart two", 0, &[]).await;
    let second = shop.instances().await;
    assert_eq!(["shop-one", "shop-two"].map(|guid| first[guid] == second[guid]), [true, false]);

    registry.tag("web", "app:1");
    shop.ends("pull many", 0, &["many: "]).await;
    assert_eq!(shop.instances().await, second);
    shop.ends("plan", 0, &["shop-many: version 2 would replace", "shop-one: no change"]).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_leaves_a_service_of_the_previous_release_until_it_is_recreated() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let mut cluster = Cluster::start_single(Plan { cell: ", images = true", ..Plan::default() }).await;
    let dir = cluster.directory.path().join("project");
    let image = registry.tag("busybox", "app:1");
    fs::create_dir_all(&dir).unwrap();
    let file = "name: shop\nservices: {db: {image: $IMAGE, command: sleep 1000, init: true, restart: 'no'}}";
    fs::write(dir.join("compose.yaml"), file).unwrap();
    let user = User::of(&cluster.addresses(&[1]));
    let client = cluster.node(1).client();
    let manifest = json!({
        "name": "shop-db", "domain": "shop", "image": image, "restart": "on-failure",
        "annotation": r#"{"compose_service":"db"}"#, "network": {"name": "shop", "names": ["db"]},
        "container": {"args": ["sleep", "1000"], "init": true}, "update": {"healthy_for": "0s"},
    });
    fs::write(dir.join("db.json"), manifest.to_string()).unwrap();
    user.done(&["lrp", "apply", dir.join("db.json").to_str().unwrap()]).await;
    let shop = Project { dir, user, client, variables: [("IMAGE", image)].into() };

    let first = shop.instances().await;
    shop.ends("up", 0, &["still as 0.3.0 deployed them: db.", "--force-recreate"]).await;
    assert_eq!(shop.instances().await, first);
    shop.ends("up --force-recreate", 0, &[]).await;
    assert_eq!(shop.client.desired_lrp("shop-db").await.unwrap().extras.max_restarts, Some(0));
    cluster.end().await;
}

const FRAGILE: &str = r#"name: shop
x-box: &box {image: "$IMAGE", init: true, deploy: {update_config: {monitor: 1s}}}
services:
  db:
    <<: *box
    command: [sh, -c, "until test -e /dev/shm/end; do sleep 0.2; done"]
    volumes: [/d, ./rows:/rows]
  migrate: {image: "$IMAGE", command: [sh, -c, "exit $CODE"]}
  web:
    <<: *box
    command: sleep 1000
    depends_on: {db: {restart: true}, migrate: {condition: service_completed_successfully}}
  cache: {image: "$REDIS", volumes: ["data:$DATA"], profiles: [cache], deploy: {update_config: {monitor: 1s}}}
volumes: {data: }
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_hides_a_failure_or_takes_data_unasked() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let mut cluster = Cluster::start_single(Plan { cell: ", images = true", ..Plan::default() }).await;
    let dir = cluster.directory.path().join("project");
    fs::create_dir_all(&dir).unwrap();
    fs::write(dir.join("compose.yaml"), FRAGILE).unwrap();
    fs::write(dir.join("other.yaml"), "services: {a: {image: $IMAGE, volumes: ['d:/d']}}\nvolumes: {d: }")
        .unwrap();
    let user = User::of(&cluster.addresses(&[1]));
    let client = cluster.node(1).client();
    let variables = [
        ("IMAGE", registry.image("busybox")),
        ("REDIS", registry.image("redis")),
        ("CODE", "3".into()),
        ("DATA", "/other".into()),
    ];
    let mut shop = Project { dir, user, client, variables: variables.into() };

    for _ in 0..2 {
        shop.ends("run web true", 125, &["migrate has failed"]).await;
    }
    shop.variables.insert("CODE", "0".into());
    shop.ends("up web cache", 0, &[]).await;
    let other = format!("-f {}/other.yaml -p shop-db up", shop.dir.display());
    shop.ends(&other, 1, &["would share the volume shop-db-d with the stack shop"]).await;
    shop.variables.insert("DATA", "/data".into());
    shop.ends("up cache", 2, &["no longer see its data in the image's VOLUME /data", "add --yes"]).await;
    shop.ends("run db touch /d/bad", 0, &[]).await;
    shop.ends("exec db test ! -e /d/bad", 0, &[]).await;

    let first = shop.instances().await;
    shop.ends("restart db", 0, &[]).await;
    assert_ne!(shop.instances().await["shop-web"], first["shop-web"]);
    shop.ends("stop web", 0, &[]).await;
    shop.variables.insert("CODE", "3".into());
    shop.ends("up", 1, &["migrate has failed"]).await;
    shop.ends("start", 1, &["web needs migrate"]).await;

    shop.run("exec db touch /dev/shm/end").await;
    until("the exit", async || shop.run("ps db").await.out.contains("exited 0").then_some(())).await;
    shop.ends("plan", 0, &["it would restart after its exit"]).await;
    shop.ends("down --volumes --yes", 0, &["kept volumes: shop-cache.0.", ", shop-data, shop-dir-rows"])
        .await;
    cluster.end().await;
}

const RELEASED: &str = r#"name: shop
x-box: &box {image: "$IMAGE", init: true, environment: [V], deploy: {update_config: {monitor: 1s}}}
services:
  migrate: {image: "$IMAGE", command: "echo migrated to $V"}
  api:
    <<: *box
    command: sleep 1000
    secrets: [key]
    volumes: [./rows:/rows]
    depends_on: {migrate: {condition: service_completed_successfully}}
  web: {<<: *box, command: [sh, -c, "test $V != bad && sleep 1000"], depends_on: [api]}
secrets: {key: {environment: V}}
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_roll_back_without_files_and_nothing_replaces_data_unasked() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let mut cluster = Cluster::start_single(Plan { cell: ", images = true", ..Plan::default() }).await;
    let dir = cluster.directory.path().join("project");
    fs::create_dir_all(dir.join("rows")).unwrap();
    fs::write(dir.join("compose.yaml"), RELEASED).unwrap();
    let user = User::of(&cluster.addresses(&[1]));
    let client = cluster.node(1).client();
    let mut shop = Project {
        dir,
        user,
        client,
        variables: [("IMAGE", registry.image("busybox")), ("V", "one".into())].into(),
    };
    shop.ends("up -m first", 0, &["shop: release 1"]).await;
    shop.ends("rollback", 1, &["no earlier release"]).await;
    shop.shell("shop-api", "echo orders >/rows/table").await;

    let first = shop.instances().await;
    shop.variables.insert("V", "two".into());
    assert_eq!(shop.run("run api cat /run/secrets/key /rows/table").await.out, "twoorders\n");
    assert_eq!(shop.run("run --deployed api cat /run/secrets/key").await.out, "one");
    shop.ends("up --no-recreate --pull=always", 0, &[]).await;
    fs::write(shop.dir.join("rows/table"), "laptop\n").unwrap();
    shop.ends("up --yes", 1, &["in the volume shop-dir-rows: /rows/table", "--replace-data"]).await;
    assert_eq!(shop.instances().await, first);
    shop.ends("up --replace-data", 0, &["shop: release 2"]).await;
    assert_eq!(shop.shell("shop-api", "cat /rows/table; echo more >>/rows/table").await, "laptop\n");
    let copy =
        shop.client.volumes().await.unwrap().into_iter().find(|it| it.name.contains("-before-")).unwrap();
    assert!(shop.user.done(&["volume", "export", &copy.name]).await.contains("orders\n"));

    shop.variables.insert("V", "bad".into());
    shop.ends(
        "up --atomic",
        1,
        &["no rollback restores a secret", "release 3 has failed", "release 4 runs what release 2 ran"],
    )
    .await;
    assert_eq!(shop.shell("shop-api", "echo $V").await, "two\n");

    fs::remove_file(shop.dir.join("compose.yaml")).unwrap();
    shop.client.delete_task("shop-migrate").await.unwrap();
    let said =
        ["have run since: migrate", "changed since: compose/shop/key", "release 5 runs what release 1 ran"];
    shop.ends("-p shop rollback", 0, &said).await;
    shop.ends("-p shop rollback 3", 1, &["it has not succeeded"]).await;
    shop.ends("-p shop rollback 99", 1, &["there is no such release"]).await;
    assert_eq!(shop.shell("shop-web", "echo $V").await, "one\n");
    assert_eq!(shop.shell("shop-api", "echo $V; cat /rows/table").await, "one\nlaptop\nmore\n");
    shop.ends("-p shop history", 0, &["first", "failed", "rollback to 1"]).await;
    shop.user.done(&["lrp", "revert", "shop-web", "--to", "2"]).await;
    shop.ends("-p shop history", 0, &["changed since release 5: web"]).await;
    shop.ends("-p shop rollback", 0, &["release 6 runs what release 5 ran"]).await;
    shop.ends("-p shop stop -t 1 api", 0, &["stopped"]).await;
    shop.ends("ls", 0, &["1 of 2 ready"]).await;
    shop.ends(
        "-p shop logs -t --no-log-prefix --no-color --tail all --since 1h migrate",
        0,
        &["Z migrated to bad\n"],
    )
    .await;
    shop.ends("-p shop ps --format json web", 0, &[r#""Health":"healthy""#]).await;
    assert_eq!(shop.run("-p shop logs migrate").await.out.matches("migrated to").count(), 1);
    shop.ends("-p shop images web", 0, &["@sha256:"]).await;
    shop.ends("-p shop port web 80", 1, &["publishes the port 80/tcp"]).await;
    shop.ends("-p shop down -t 1 web", 0, &["removed shop-web\n"]).await;
    assert_eq!(shop.run("-p shop ps --services").await.out, "api\nmigrate\n");
    shop.ends("-p shop rollback 5", 0, &["release 7 runs what release 5 ran"]).await;
    assert_eq!(shop.shell("shop-web", "echo $V").await, "one\n");

    // A rename leaves the old service without instances, and a failed service leaves the stack mixed.
    let renamed = RELEASED.replace("  api:", "  core:").replace("[api]", "[core]");
    fs::write(shop.dir.join("compose.yaml"), &renamed).unwrap();
    shop.variables.insert("V", "bad".into());
    shop.ends("up --yes --replace-data", 1, &["new: core; stopped: api; as before: web"]).await;
    shop.ends("start api", 1, &["has left api without instances"]).await;
    assert!(shop.user.run(&["status"]).await.out.contains("stack shop is mixed, because release 8"));
    shop.ends("-p shop down --volumes --yes", 0, &["kept volumes: shop-dir-rows"]).await;
    cluster.end().await;
}
