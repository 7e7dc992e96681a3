//! The life of a compose project, with real containers.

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
    let mut cluster = Cluster::start_newest(Plan { cell: ", images = true", ..Plan::default() }).await;
    let (dir, image) = (cluster.directory.path().join("project"), registry.tag("busybox", "app:1"));
    fs::create_dir_all(dir.join("www")).unwrap();
    fs::write(dir.join("www/page"), "page\n").unwrap();
    fs::write(dir.join("compose.yaml"), FILE).unwrap();
    let variables = [("IMAGE", &*format!("{image}x")), ("SEED", "late"), ("STATUS", "3"), ("TOKEN", "one")];
    let variables = variables.map(|(name, value)| (name, value.to_owned())).into();
    let (user, client) = (User::of(&cluster.addresses(&[1])), cluster.node(1).client());
    let mut shop = Project { dir, user, client, variables };

    shop.ends("up", 1, &["compose.yaml:4: services.db: ", "compose.yaml:13: services.web: "]).await;
    assert_eq!((shop.instances().await.len(), shop.client.volumes().await.unwrap()), (0, vec![]));
    shop.variables.insert("IMAGE", image.clone());
    shop.ends("plan", 0, &["shop-data: a new volume on cell-", "shop-migrate: the task would run"]).await;

    shop.ends("up --wait-max 2s", 5, &["timed out after 2s: migrate waits for db: ", "not applied yet: web"])
        .await;
    let touch = ["exec", "shop-db", "--", "touch", "/data/late"];
    until("the container of db", async || (shop.user.run(&touch).await.code == 0).then_some(())).await;
    shop.ends("up", 1, &["migrate has failed: ", "\n  | run\n", "next: capstan task logs shop-migrate"])
        .await;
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
