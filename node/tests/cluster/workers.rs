//! The life of a worker as a real process.

use std::{
    fs::{self, Permissions},
    net::SocketAddr,
    os::unix::fs::{PermissionsExt, symlink},
    process::Stdio,
    time::Duration,
};

use capstan_client::{
    ReadOptions,
    cluster::{MachineState, UsageHistory},
};
use capstan_testing::{Right, require};
use hickory_proto::{
    op::{Message, Query},
    rr::{Name, RData, RecordType},
};
use nix::unistd::gethostname;
use serde_json::json;
use tokio::{net::UdpSocket, time::timeout};

use crate::harness::{
    Cluster, Node, Plan,
    cli::User,
    lrps::{GUID, SERVES, all_dead, call, completed, desire, node_of, pid, running, script, serving},
    program, server, until,
    wire::Wire,
};

/// The host ports that the DNS server at `dns` lists for the LRP.
async fn listed_ports(dns: SocketAddr) -> Option<Vec<u16>> {
    let mut query = Message::query();
    let name = Name::from_ascii(format!("_http._tcp.{GUID}.capstan.")).unwrap();
    query.add_query(Query::query(name, RecordType::SRV));
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut response = [0; 512];
    socket.send_to(&query.to_vec().unwrap(), dns).await.unwrap();
    let length = timeout(Duration::from_secs(5), socket.recv(&mut response)).await.ok()?.ok()?;
    let responses = Message::from_vec(&response[..length]).unwrap().answers;
    let port = |data| if let RData::SRV(service) = data { Some(service.port) } else { None };
    Some(responses.into_iter().filter_map(|record| port(record.data)).collect())
}

/// The TCP ports on which a process listens.
fn listening_ports(pid: u32) -> Vec<u16> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let files: Vec<_> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default());
    let own = |line: &str| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let is_own = files.contains(&format!("socket:[{}]", columns[9]).into());
        let port = u16::from_str_radix(columns[1].rsplit_once(':')?.1, 16).ok()?;
        (columns[3] == "0A" && is_own).then_some(port)
    };
    tables.concat().lines().filter_map(own).collect()
}

/// Runs a second process with the configuration of a worker, which must fail. Returns its message.
fn refused_start(cluster: &mut Cluster, id: u64) -> String {
    let mut command = server(&cluster.worker(id).config);
    let ended = command.arg("--supervised").stdin(Stdio::null()).output().unwrap();
    let message = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(78), "{message}");
    message
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_joins_works_restarts_is_drained_and_is_removed() {
    let mut cluster = Cluster::start_newest(Plan::default()).await;
    let user = User::of(&cluster.addresses(&[1, 2, 3]));
    let client = cluster.node(1).client();
    let http = cluster.node(1).http;
    let get = async |path: &str| Wire::to(http).call("GET", path, &[], b"").await.unwrap().text();
    let token = cluster.invite_workers(2).await;
    let first = cluster.place_worker("");
    cluster.join_worker(first, &token).await;
    assert_eq!(client.machine("w4").await.unwrap().id, first);
    let worker = cluster.worker(first);
    let dns = worker.http;
    assert_eq!(listening_ports(worker.pid()), [dns.port()]);
    assert!(["identity", "log", "state"].iter().all(|store| !worker.data.join(store).exists()));
    assert!(refused_start(&mut cluster, first).contains("another process runs this worker"));

    // An instance, with its output, a command in it, and its name.
    let mut lrp = serving(1);
    lrp["where"] = json!({ "kind": "worker" });
    lrp["action"] = script(&format!("echo begun; {SERVES}"));
    desire(&mut cluster, &lrp).await;
    let instance = running(&mut cluster, 1, |lrp| node_of(lrp) == first).await.remove(0);
    let process = pid(&instance).await;
    for node in 1..=3 {
        // Two of them are not its gateway.
        let user = User::of(&cluster.addresses(&[node]));
        until("output", async || user.run(&["lrp", "logs", GUID]).await.out.contains("begun").then_some(()))
            .await;
        assert_eq!(user.done(&["exec", GUID, "--", "cat", "pid"]).await.trim(), process.to_string());
    }
    assert_eq!(listed_ports(dns).await, Some(vec![instance.ports[0].host_port]));

    // Its usage and that of the worker, which only the worker has.
    for path in [format!("lrps/{GUID}/usage"), "machines/w4/usage".to_owned()] {
        until(&path, async || {
            let history: UsageHistory =
                serde_json::from_str(&get(&format!("/cluster/v1/{path}")).await).unwrap();
            history.samples.into_iter().flatten().find(|sample| sample.memory_bytes >= 1 << 20)
        })
        .await;
    }
    let page = get("/ui/nodes/w4").await;
    let host_name = format!("host name {}", gethostname().unwrap().to_string_lossy());
    for part in [&*host_name, &*format!("address {}", instance.address), "Memory in the last"] {
        assert!(page.contains(part), "{part} in {page}");
    }

    // A task, and steps that pass an output on.
    let task = json!({
        "task_guid": "t", "domain": "tests", "rootfs": "preloaded:host", "where": { "name": "w4" },
        "action": script("pwd >result"), "result_file": "result",
    });
    call(&mut cluster, "POST", "/v1/tasks", &task, 201).await;
    let result = completed(&mut cluster, "t").await.result;
    assert!(result.contains(&format!("{}/", cluster.worker(4).work_directory().display())), "{result}");
    let file = cluster.directory.path().join("steps.yaml");
    let steps = json!({ "where": { "kind": "worker" }, "steps": {
        "a": "echo word=relayed >>$CAPSTAN_OUTPUT", "b": ["echo", "was ${{ steps.a.word }}"],
    }});
    fs::write(&file, steps.to_string()).unwrap();
    let request = user.done(&["run", "--detach", file.to_str().unwrap()]).await.trim().to_owned();
    user.done(&["request", "wait", &request]).await;
    assert!(user.done(&["request", "log", &request]).await.contains("was relayed"));
    let tries = client.request_tries(&request, ReadOptions::default()).await.unwrap();
    assert_eq!(tries.iter().filter(|it| it.node == Some(first)).count(), 2, "{tries:?}");

    // A restart needs no token, and keeps the instance. So does one with the token of the first start.
    for (arguments, boot) in [(&[][..], 2), (&["--join", &token], 3)] {
        cluster.worker(first).stop_to_restart().await;
        cluster.worker(first).start_with(arguments);
        cluster.worker_is_up(first).await;
        let identity = fs::read_to_string(cluster.worker(first).data.join("worker.json")).unwrap();
        assert!(identity.contains(&format!("\"boot\":{boot}")), "{identity}");
        assert_eq!(running(&mut cluster, 1, |_| true).await, std::slice::from_ref(&instance));
        assert_eq!(user.done(&["exec", GUID, "--", "cat", "pid"]).await.trim(), process.to_string());
    }

    // A drain moves the instance to a second worker, and SIGTERM moves it back.
    let second = cluster.place_worker("");
    cluster.join_worker(second, &token).await;
    user.done(&["node", "drain", "4", "--wait"]).await;
    running(&mut cluster, 1, |lrp| node_of(lrp) == second).await;
    all_dead(&[process]).await;
    user.done(&["node", "undrain", "4"]).await;
    cluster.worker(second).stop().await;
    let instance = running(&mut cluster, 1, |lrp| node_of(lrp) == first).await.remove(0);
    assert_eq!(cluster.worker(second).logged("no handover"), 0);
    assert_ne!(client.machine("w5").await.unwrap().state, MachineState::Up);
    cluster.worker(second).start();
    cluster.worker_is_up(second).await;

    // Without servers, the instance continues and its name resolves.
    let ports = Some(vec![instance.ports[0].host_port]);
    until("the new port", async || (listed_ports(dns).await == ports).then_some(())).await;
    cluster.nodes.iter_mut().for_each(Node::kill);
    let asked = std::time::Instant::now();
    // The cache of a worker is fresh for two seconds.
    while asked.elapsed() < Duration::from_secs(3) {
        assert_eq!(listed_ports(dns).await, ports);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.all_ready().await;

    // One is removed after a drain, and the other at once.
    let process = pid(&instance).await;
    for line in [&["node", "remove", "4", "--wait", "--yes"][..], &["node", "remove", "5", "--now", "--yes"]]
    {
        user.done(line).await;
        let id = line[2].parse().unwrap();
        assert!(cluster.worker(id).exit().await.success());
        assert!(refused_start(&mut cluster, id).contains(&format!("worker {id} was removed")));
    }
    all_dead(&[process]).await;
    cluster.end().await;
}

/// Prints its machine, whether it runs as root, and whether it can read the directory `DATA`.
const PLUGIN: &str = r#"#!/bin/sh
[ "$1" = describe ] && echo '{}' && exit
cat >/dev/null
[ "$(id -u)" = 0 ] && user=root || user=other
ls DATA >/dev/null 2>&1 && data=open || data=closed
echo "machine=$CAPSTAN_MACHINE_NAME user=$user data=$data"
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_worker_runs_a_plugin_and_keeps_its_instance_through_an_upgrade() {
    if !require(Right::SwitchUsers) {
        return;
    }
    let jobs = tempfile::tempdir().unwrap();
    let plugin = jobs.path().join("probe");
    fs::write(&plugin, PLUGIN).unwrap();
    for path in [jobs.path(), plugin.as_path()] {
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    let tables: &str = format!("jobs = {{ directory = {:?} }}\n", jobs.path()).leak();
    let mut cluster = Cluster::start_newest(Plan { tables, ..Plan::default() }).await;
    let user = User::of(&cluster.addresses(&[1]));
    let token = cluster.invite_workers(1).await;
    let [binary, new_binary, steps] =
        ["capstan", "capstan-new", "steps.yaml"].map(|name| cluster.directory.path().join(name));
    symlink(program(), &binary).unwrap();
    let id = cluster.place_worker("");
    let worker = cluster.worker(id);
    fs::write(&worker.config, fs::read_to_string(&worker.config).unwrap() + tables).unwrap();
    fs::write(&plugin, PLUGIN.replace("DATA", worker.data.to_str().unwrap())).unwrap();
    worker.program.clone_from(&binary);
    cluster.join_worker(id, &token).await;

    fs::write(&steps, "steps: {a: {uses: probe, where: {kind: worker}}}").unwrap();
    let probe = async || {
        let request = user.done(&["run", "--detach", steps.to_str().unwrap()]).await.trim().to_owned();
        user.done(&["request", "wait", &request]).await;
        let log = user.done(&["request", "log", &request]).await;
        assert!(log.contains("machine=w4 user=other data=closed"), "{log}");
    };
    probe().await;
    let mut lrp = serving(1);
    lrp["where"] = json!({ "kind": "worker" });
    desire(&mut cluster, &lrp).await;
    let instances = running(&mut cluster, 1, |lrp| node_of(lrp) == id).await;
    let process = pid(&instances[0]).await;

    // A package puts another file at the path of the binary, and restarts only the node.
    tokio::fs::copy(program(), &new_binary).await.unwrap();
    fs::rename(&new_binary, &binary).unwrap();
    cluster.worker(id).stop_to_restart().await;
    cluster.worker(id).start();
    cluster.worker_is_up(id).await;
    assert_eq!(cluster.worker(id).logged("continuing with a new binary"), 1);
    probe().await;
    assert_eq!(running(&mut cluster, 1, |_| true).await, instances);
    assert_eq!(pid(&instances[0]).await, process);
    cluster.end().await;
}
