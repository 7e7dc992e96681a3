//! Instances and tasks run in containers, from images in a registry on loopback.

use std::{fs, net::SocketAddr, os::unix::fs::PermissionsExt, process::Command};

use capstan_client::{Image, receptor::ActualLrp};
use capstan_testing::{Registry, allow_containers};
use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};

use crate::{
    harness::{
        Cluster, Plan,
        cli::User,
        lrps::{GUID, actual, apply, call, completed, desire, logs, running},
        until,
        wire::Wire,
    },
    instances::transfers::{archive, serve},
    ports::free_address,
};

const WITH_IMAGES: &str = ", images = true";

fn rootfs(image: &str) -> String {
    image.parse::<Image>().unwrap().rootfs()
}

fn shell(user: &str, script: &str) -> Value {
    json!({ "run": { "path": "sh", "args": ["-c", script], "user": user } })
}

fn address_of(lrp: &ActualLrp) -> SocketAddr {
    format!("{}:{}", lrp.address, lrp.ports[0].host_port).parse().unwrap()
}

async fn get(address: SocketAddr, path: &str) -> String {
    Wire::to(address).call("GET", path, &[], b"").await.unwrap().text()
}

/// Runs a task, and returns its result or the reason of its failure.
async fn result_of(cluster: &mut Cluster, guid: &str, mut task: Value) -> String {
    task["task_guid"] = json!(guid);
    task["domain"] = json!("tests");
    task["result_file"] = json!("/tmp/result");
    call(cluster, "POST", "/v1/tasks", &task, 201).await;
    let task = completed(cluster, guid).await;
    if task.failed { task.failure_reason } else { task.result }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_serves_other_cells_outlives_its_node_and_survives_a_bad_update() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let plan = Plan { cell: WITH_IMAGES, guardians: true, ..Plan::default() };
    let mut cluster = Cluster::start_newest(plan).await;
    let image = registry.image("web");
    let fixed = free_address();
    let mut web = json!({
        "name": GUID, "image": image, "cell": "cell-1", "ports": [8080], "publish": [format!("{fixed}:8080")],
        "network": { "name": "shop", "names": ["web"] },
        "files": [{ "path": "/www/extra.txt", "text": "from the manifest" }],
        "stop": { "after": "0s" }, "update": { "healthy_for": "0s" },
    });
    assert_eq!(apply(&cluster, &web).await.code, 0);
    let first = running(&mut cluster, 1, |_| true).await.remove(0);
    assert_eq!(get(address_of(&first), "/").await, "hello\n");
    assert_eq!(get(fixed, "/extra.txt").await, "from the manifest");
    let output = logs(&cluster).await;
    assert!(output.contains("pulling") && output.contains("Container became healthy"), "{output}");

    let caller = json!({
        "rootfs": rootfs(&registry.image("busybox")), "cell": "cell-2", "network": { "name": "shop" },
        "action": shell("app", "wget -q -O /tmp/result http://web:8080/"),
    });
    assert_eq!(result_of(&mut cluster, "before", caller.clone()).await, "hello\n");
    cluster.node(1).stop_to_restart().await;
    assert_eq!(get(fixed, "/").await, "hello\n", "it serves without its node");
    cluster.node(1).start();
    cluster.node(1).ready().await;
    let user = User::of(&cluster.addresses(&[1]));
    let exec = ["exec", GUID, "--", "sh", "-c", "echo $GREETING $PORT $(id -un)"];
    until("the restarted node", async || (user.run(&exec).await.out == "hello 8080 app\n").then_some(()))
        .await;
    assert_eq!(result_of(&mut cluster, "after", caller).await, "hello\n");
    assert_eq!(running(&mut cluster, 1, |_| true).await, [first]);
    assert_eq!(logs(&cluster).await, output, "nothing started again");

    web["image"] = json!(format!("{image}@sha256:{}", "0".repeat(64)));
    let update = apply(&cluster, &web).await;
    assert!(update.code == 1 && update.err.contains("is back at version 1"), "{update:?}");
    running(&mut cluster, 1, |_| true).await;
    assert_eq!(get(fixed, "/").await, "hello\n");

    call(&mut cluster, "DELETE", &format!("/v1/desired_lrps/{GUID}"), &Value::Null, 204).await;
    for node in &cluster.nodes[..2] {
        let left = || fs::read_dir(node.work_directory().join("instances")).unwrap().count();
        until("the removal of all containers", async || (left() == 0).then_some(())).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_actions_of_diego_run_in_a_container_with_secrets_and_volumes() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let directory = tempfile::tempdir().unwrap();
    let (url, asked) = serve(archive(directory.path())).await;
    let mut cluster = Cluster::start_newest(Plan { cell: WITH_IMAGES, ..Plan::default() }).await;
    let user = User::of(&cluster.addresses(&[1]));
    let secret = directory.path().join("secret");
    fs::write(&secret, "correct-horse").unwrap();
    user.done(&["secret", "put", "token", "--file", secret.to_str().unwrap()]).await;
    user.done(&["volume", "create", "data", "--cell", "cell-2"]).await;

    let download = json!({ "download": {
        "from": format!("{url}/archive"), "to": "/home/app/site", "user": "app",
        "headers": { "Authorization": "Bearer ${TOKEN}" },
    }});
    let report = "echo $TOKEN; echo $(id -un) ${#TOKEN} $(wc -c < /run/secrets/token) $(cat /data/seed) > /data/report";
    let upload =
        json!({ "upload": { "from": "/data/report", "to": format!("{url}/reports"), "user": "app" } });
    let busybox = rootfs(&registry.image("busybox"));
    let volumes = json!([{ "name": "data", "path": "/data" }]);
    let lrp = json!({
        "process_guid": GUID, "domain": "tests", "instances": 1, "rootfs": busybox, "ports": [8080],
        "secrets": { "TOKEN": "token", "LD_PRELOAD": "token" }, "secret_files": { "token": "token" },
        "volumes": volumes,
        "setup": { "serial": { "actions": [download, shell("app", report), upload] } },
        "action": shell("app", "exec httpd -f -p $PORT -h /home/app/site"),
        "monitor": shell("root", "wget -q -O /dev/null http://$CF_INSTANCE_INTERNAL_IP:8080/hello"),
    });
    desire(&mut cluster, &lrp).await;
    let instance = running(&mut cluster, 1, |_| true).await.remove(0);
    assert_eq!(get(address_of(&instance), "/hello").await, "hello from the archive\n");
    let asked = asked.lock().unwrap().clone();
    assert!(asked[0].0.contains("authorization: bearer correct-horse\r\n"), "{asked:?}");
    assert_eq!(String::from_utf8_lossy(&asked[1].1), "app 13 13 seed\n");
    let output = logs(&cluster).await;
    assert!(output.contains("***") && !output.contains("correct-horse"), "{output}");
    assert!(!output.contains("ld.so"), "no secret acts on the launcher: {output}");
    let found = Command::new("grep").args(["-rls", "correct-horse"]).arg(cluster.directory.path()).output();
    assert_eq!(String::from_utf8_lossy(&found.unwrap().stdout), "");

    let task = |script| json!({ "rootfs": busybox, "volumes": volumes, "action": shell("app", script) });
    assert_eq!(
        result_of(&mut cluster, "copy", task("cp /data/report /tmp/result")).await,
        "app 13 13 seed\n"
    );
    let link = task("ln -s /www/index.html /tmp/result");
    assert_eq!(result_of(&mut cluster, "link", link).await, "hello\n", "a symlink stays in the container");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_waits_for_its_registry_and_says_why() {
    if !allow_containers() {
        return;
    }
    let mut cluster = Cluster::start_single(Plan { cell: WITH_IMAGES, ..Plan::default() }).await;
    let absent = rootfs(&format!("{}/web:1", free_address()));
    let lrp = json!({ "process_guid": GUID, "domain": "tests", "instances": 1, "rootfs": absent });
    desire(&mut cluster, &lrp).await;
    let user = User::of(&cluster.addresses(&[1]));
    let explained = async || user.done(&["lrp", "explain", GUID]).await;
    until("the reason", async || explained().await.contains("refused").then_some(())).await;
    assert_eq!(actual(&mut cluster).await[0].crash_count, 0);
    call(&mut cluster, "DELETE", &format!("/v1/desired_lrps/{GUID}"), &Value::Null, 204).await;
    until("the end of the pull", async || actual(&mut cluster).await.is_empty().then_some(())).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_run_containers_does_not_start() {
    if !allow_containers() {
        return;
    }
    // Only the mount namespace of this test loses its ranges of ids.
    mount(Some("/dev/null"), "/etc/subuid", None::<&str>, MsFlags::MS_BIND, None::<&str>).unwrap();
    let mut cluster = Cluster::place(1).await;
    let node = cluster.node(1);
    node.configure_alone();
    node.start_with(&["--found", "--cell-enabled", "true", "--cell-images", "true"]);
    assert_eq!(node.exit().await.code(), Some(78));
    let log = node.log();
    assert!(log.contains("cannot run containers") && log.contains("/etc/subuid"), "{log}");
}

/// Lets node 1 start as this user and group, without isolation.
fn run_alone_as(cluster: &mut Cluster, id: u32) {
    let top = cluster.directory.path().to_owned();
    let [binary, wrapper] = ["capstan", "as-user"].map(|name| top.join(name));
    let node = cluster.node(1);
    node.configure_alone();
    fs::copy(&node.program, &binary).unwrap();
    let as_user = format!("setpriv --reuid {id} --regid {id} --clear-groups");
    fs::write(&wrapper, format!("#!/bin/sh\nHOME={top:?} exec {as_user} {binary:?} \"$@\"\n")).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    std::os::unix::fs::chown(&top, Some(id), None).unwrap();
    node.program = wrapper;
    node.is_isolated = false;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_without_ids_restores_a_cell_and_is_told_to_isolate_it() {
    const DAEMON: u32 = 1;
    if !allow_containers() {
        return;
    }
    let mut cluster = Cluster::place(1).await;
    run_alone_as(&mut cluster, DAEMON);
    let [backup, restored] = ["a.backup", "restored"].map(|name| cluster.directory.path().join(name));
    let node = cluster.node(1);
    let backup = backup.to_str().unwrap();
    node.start_with(&["--found", "--cell-enabled", "false"]);
    node.ready().await;
    let token = fs::read_to_string(node.data.join("admin-token")).unwrap();
    User::of(&[node.http]).with_token(token.trim()).done(&["backup", "save", backup]).await;
    std::os::unix::fs::chown(backup, Some(DAEMON), None).unwrap();
    node.kill();

    node.data = restored;
    node.configure_alone();
    let arguments = ["--restore", backup, "--cell-enabled", "true", "--cell-images", "true"];
    node.start_with(&arguments);
    until("the restored cell", async || node.log().contains("offering a cell").then_some(())).await;
    node.kill();
    node.start_with(&arguments[2..]);
    assert_eq!(node.exit().await.code(), Some(78));
    let log = node.log();
    assert!(log.contains("cannot run containers: only the work user") && !log.contains("usermod"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_privileges_removes_the_files_of_a_killed_job() {
    if !allow_containers() {
        return;
    }
    let registry = Registry::start();
    let mut cluster = Cluster::place(1).await;
    let top = cluster.directory.path().to_owned();
    let steps = top.join("steps.yaml");
    run_alone_as(&mut cluster, 65_534);
    let node = cluster.node(1);
    let arguments = ["--found", "--cell-enabled", "true", "--cell-images", "true"];
    node.start_with(&arguments);
    node.ready().await;

    let run = "mkdir /mine; touch /mine/planted; sleep 600";
    let file = json!({ "steps": { "slow": { "image": registry.image("busybox"), "run": run } } });
    fs::write(&steps, file.to_string()).unwrap();
    let token = fs::read_to_string(node.data.join("admin-token")).unwrap();
    let _running = User::of(&[node.http]).with_token(token.trim()).follow(&["run", steps.to_str().unwrap()]);
    let jobs = node.data.join("jobs");
    let has =
        |name| !Command::new("find").arg(&jobs).args(["-name", name]).output().unwrap().stdout.is_empty();
    until("the file of the job", async || has("planted").then_some(())).await;
    node.kill();
    assert!(has("planted"));

    node.start_with(&arguments[1..]);
    node.ready().await;
    until("the removal of its files", async || (!has("planted") && !has("ended-*")).then_some(())).await;
}
