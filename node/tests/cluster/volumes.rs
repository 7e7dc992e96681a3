//! Volumes, files, fixed ports and health commands of host processes.

use std::{fs, path::PathBuf};

use serde_json::{Value, json};

use crate::{
    harness::{
        Cluster, Plan,
        cli::User,
        lrps::{GUID, actual, all_dead, apply, call, completed, logs, running, script},
        until,
    },
    ports::free_address,
};

/// Records its start and its end in the volume. It takes a while to stop.
const WRITES: &str = "trap 'sleep 0.3; echo end $V >> data/log; exit' TERM; \
    echo start $V $(cat etc/conf) $(cat data/seed) >> data/log; touch ready; while :; do sleep 0.1; done";

fn writer(version: &str) -> Value {
    json!({
        "name": GUID, "action": script(WRITES), "env": { "V": version },
        "volumes": [{ "name": "data", "path": "data" }],
        "files": [{ "path": "etc/conf", "text": format!("conf-{version}") }, { "path": "data/seed", "text": "seed" }],
        "health": { "command": ["test", "-e", "ready"] },
        "update": { "healthy_for": "0s" },
    })
}

fn directory(cluster: &Cluster) -> PathBuf {
    cluster.directory.path().join("n2-volumes/data")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_outlives_updates_and_stops_and_is_never_replaced_by_an_empty_one() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1]));
    let volume = directory(&cluster);
    let log = || fs::read_to_string(volume.join("log")).unwrap();
    user.done(&["volume", "create", "data", "--cell", "cell-2"]).await;
    assert_eq!(apply(&cluster, &writer("1")).await.code, 0);
    fs::write(volume.join("seed"), "changed").unwrap();
    assert_eq!(apply(&cluster, &writer("2")).await.code, 0);
    assert_eq!(log(), "start 1 conf-1 seed\nend 1\nstart 2 conf-2 changed\n");

    let pinned = running(&mut cluster, 1, |lrp| lrp.cell_id == "cell-2").await;
    let lock = fs::read_dir(volume.with_file_name(".locks/data")).unwrap().next().unwrap().unwrap().path();
    assert!(fs::File::open(&lock).unwrap().try_lock().is_err(), "the instance holds its lock");
    cluster.node(1).client().drain_node(2, true).await.unwrap();
    assert_eq!(actual(&mut cluster).await, pinned);
    cluster.node(2).stop().await;
    assert!(log().ends_with("changed\nend 2\n"), "a stop of the node waits for it: {}", log());
    assert_eq!(cluster.node(2).logged("no handover"), 0);

    let aside = volume.with_file_name("aside");
    fs::rename(&volume, &aside).unwrap();
    until("the end of the drain", async || cluster.node(1).client().drain_node(2, false).await.ok()).await;
    cluster.node(2).start();
    cluster.node(2).ready().await;
    until("a refusal", async || {
        let reason = actual(&mut cluster).await.pop()?.crash_reason;
        reason.contains("the directory of volume data is missing on n2").then_some(())
    })
    .await;
    assert!(!volume.exists());
    fs::rename(&aside, &volume).unwrap();

    call(&mut cluster, "DELETE", &format!("/v1/desired_lrps/{GUID}"), &Value::Null, 204).await;
    let client = cluster.node(1).client();
    assert!(volume.join("log").exists());
    until("the end of its last user", async || client.remove_volume("data").await.ok()).await;
    until("the removal", async || client.volumes().await.unwrap().is_empty().then_some(())).await;
    let left = fs::read_dir(volume.parent().unwrap()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(left.collect::<Vec<_>>(), [".locks"]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_process_gets_its_fixed_port_and_only_allowed_paths() {
    let mut cluster = Cluster::start_newest(Plan { cell: ", folders = [\"/usr\"]", ..Plan::default() }).await;
    for (guid, host, expected) in [("allowed", "/usr/bin", ""), ("other", "/etc", "add it to cell.folders")] {
        let task = json!({
            "task_guid": guid, "domain": "tests", "rootfs": "preloaded:host",
            "volumes": [{ "host": host, "path": "mounted" }], "action": script("test -x mounted/env"),
        });
        call(&mut cluster, "POST", "/v1/tasks", &task, 201).await;
        let task = completed(&mut cluster, guid).await;
        assert!(task.failed != expected.is_empty() && task.failure_reason.ends_with(expected), "{task:?}");
    }

    // The first check hangs with a child, and the second one passes.
    let port = free_address().port();
    let pid_file = cluster.directory.path().join("pid");
    let check = format!("[ -e {0} ] || {{ sleep 600 & echo $! > {0}; wait; }}", pid_file.display());
    let lrp = json!({
        "name": GUID, "ports": [port], "publish": [format!("{port}:{port}")], "restart": "on-failure",
        "action": script(&format!("echo port $PORT; until [ -e {}.done ]; do sleep 0.1; done", pid_file.display())),
        "health": { "command": ["sh", "-c", check], "timeout": "1s" },
    });
    assert_eq!(apply(&cluster, &lrp).await.code, 0);
    let first = running(&mut cluster, 1, |lrp| lrp.ports[0].host_port == port).await.remove(0);
    assert!(logs(&cluster).await.contains(&format!("port {port}\n")));
    all_dead(&[fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap()]).await;

    fs::write(pid_file.with_extension("done"), "").unwrap();
    let idle = running(&mut cluster, 1, |lrp| lrp.ports.is_empty()).await.remove(0);
    assert_eq!((idle.instance_guid, idle.crash_count), (first.instance_guid, 0));
    cluster.end().await;
}
