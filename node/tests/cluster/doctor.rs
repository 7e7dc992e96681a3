//! Runs `capstan cluster doctor` on real clusters with planted problems. It must find each problem, and print
//! the command that fixes it. The table in `crates/wire/src/doctor/tests.rs` has the problems that no test
//! can plant in a minute.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use nix::ifaddrs::getifaddrs;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpSocket,
};

use crate::{
    cluster::{
        compat,
        disk_full::{Ballast, DISK_MIB, RESERVE_BYTES, may_mount},
    },
    harness::{Cables, Cluster, Node, Plan, cli::User, lrps, until},
};

struct Doctor {
    user: User,
    /// Problems of the machine that runs the tests. Its disk may be slow, or nearly full.
    ignored: &'static [&'static str],
}

impl Doctor {
    fn of(cluster: &Cluster) -> Self {
        let ids: Vec<u64> = cluster.nodes.iter().map(|node| node.id).collect();
        Self { user: User::of(&cluster.addresses(&ids)), ignored: &["slow_disk", "disk_fills"] }
    }

    /// The findings by code and next step.
    async fn findings(&self) -> Vec<(String, String)> {
        let ran = self.user.run(&["cluster", "doctor", "-o", "json"]).await;
        let found: Value = serde_json::from_str(&ran.out).unwrap_or_else(|error| panic!("{error}: {ran:?}"));
        let found = found["findings"].as_array().unwrap();
        assert_eq!(ran.code == 0, found.is_empty(), "{ran:?}");
        let text = |finding: &Value, key: &str| finding[key].as_str().unwrap().to_owned();
        let all = found.iter().map(|finding| (text(finding, "code"), text(finding, "next")));
        // Nodes isolate their work only if the tests run as root.
        all.filter(|(code, _)| code != "work_is_admin" && !self.ignored.contains(&code.as_str())).collect()
    }

    /// Waits until the doctor finds exactly these problems, each with a next step that has this text.
    async fn finds(&self, planted: &[(&str, &str)]) {
        let mut last = vec![];
        until("the planted problems", async || {
            let found = self.findings().await;
            let is_found = |(code, command): &(&str, &str)| {
                found.iter().any(|(found, next)| found == code && next.contains(command))
            };
            if found.len() == planted.len() && planted.iter().all(is_found) {
                return Some(());
            }
            if found != last {
                println!("the doctor finds {found:#?}");
                last = found;
            }
            None
        })
        .await;
    }

    /// Waits until the doctor finds a problem, perhaps among others, and returns the next step.
    async fn next_after(&self, code: &str) -> String {
        until(code, async || {
            let found = self.findings().await;
            found.into_iter().find_map(|(found, next)| (found == code).then_some(next))
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_lost_nodes_and_nothing_in_a_healthy_cluster() {
    let has_own_disks = may_mount();
    let plan = Plan { disk_mib: has_own_disks.then_some(DISK_MIB), ..Plan::default() };
    let mut cluster = Cluster::start_as(plan).await;
    let mut doctor = Doctor::of(&cluster);
    if has_own_disks {
        doctor.ignored = &[];
    }
    assert_eq!(doctor.findings().await, vec![], "the cluster has just become ready");

    let leader = cluster.leader().await;
    let [first, second] = cluster.others(leader)[..] else { panic!("there are three nodes") };
    if has_own_disks {
        let ballast = Ballast::leaving(&cluster.node(first).data, RESERVE_BYTES * 3 / 2);
        doctor.finds(&[("disk_fills", &format!("on node n{first}, find what fills the disk: du "))]).await;
        drop(ballast);
    } else {
        capstan_testing::skip("filling a disk takes the right to mount a file system");
    }

    cluster.node(first).kill();
    doctor.finds(&[("silent_node", &format!("capstan node invite --replaces n{first}"))]).await;
    cluster.node(second).kill();
    doctor.finds(&[("no_majority", "capstan recover --plan")]).await;

    cluster.node(first).start();
    cluster.node(second).start();
    cluster.all_ready().await;
    doctor.finds(&[]).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_all_problems_of_a_neglected_cluster() {
    let mut cluster = Cluster::place(4).await;
    let peers = cluster.nodes.iter().map(|node| (node.id, node.peer)).collect();
    cluster.cables = Cables::lay(&peers).await;
    let directory = cluster.directory.path().to_owned();
    write_certificate(&directory);
    let certificate = |key: &str| {
        format!("certificate = {:?}\nkey = {:?}\n", directory.join("tls.pem"), directory.join(key))
    };
    expose(&cluster, |node| match node {
        1 => format!("[backup]\nevery = \"1s\"\ndirectory = {:?}\n", directory.join("no-such-directory")),
        2 => certificate("key.pem"),
        3 => certificate("other-key.pem"),
        _ => String::new(),
    });
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.all_ready().await;
    cluster.every_status("members", |status| !status.members.is_empty()).await;
    let mut lrp = lrps::serving(1);
    lrp["memory_mb"] = json!(1 << 30);
    lrps::desire(&mut cluster, &lrp).await;
    let is_called = call_from_outside(cluster.node(1).http).await;
    let leader = cluster.leader().await;
    let cut_off = cluster.others(leader)[0];
    cluster.cables.set_whole(cut_off, false);

    let doctor = Doctor::of(&cluster);
    let open_port = format!("open the peer port (8741) between node n{cut_off} and the others");
    let explain = format!("capstan lrp explain {}", lrps::GUID);
    let mut planted = vec![
        ("silent_node", &*open_port),
        ("even_voters", "capstan node invite, and the printed command on another machine"),
        ("certificate_expires", "on node n2, put a new certificate into "),
        ("alarm", "journalctl -u capstan on node n3 has more about it"),
        ("auth_off", "capstan auth require"),
        ("old_backup", "give node n1 room and access to "),
        ("unplaced_instances", &*explain),
    ];
    if is_called {
        planted.push(("plain_http", "capstan settings set plain_http loopback"));
    } else {
        capstan_testing::skip("calls from outside need an address that is not a loopback address");
    }
    doctor.finds(&planted).await;

    for node in 1..=4 {
        cluster.cables.set_whole(node, false);
    }
    let next = doctor.next_after("no_leader").await;
    assert!(next.contains("open the peer port (8741) between all nodes"), "{next}");
    for node in 1..=4 {
        cluster.cables.set_whole(node, true);
    }
    cluster.all_ready().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_wants_a_third_voter_tokens_and_backups() {
    let mut cluster = Cluster::place(2).await;
    expose(&cluster, |_| String::new());
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.all_ready().await;
    let planted = [
        ("too_few_voters", "capstan node invite, and the printed command on a third machine"),
        ("auth_off", "capstan auth require"),
        ("no_backups", "capstan backup enable"),
    ];
    Doctor::of(&cluster).finds(&planted).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_cluster_that_was_not_released() {
    let mut cluster = Cluster::found().await;
    let doctor = Doctor::of(&cluster);
    doctor.finds(&[]).await;
    let directory = cluster.directory.path().to_owned();
    let backup = directory.join("a.backup").to_str().unwrap().to_owned();
    doctor.user.done(&["backup", "save", &backup]).await;
    let node = cluster.node(1);
    node.kill();
    node.data = directory.join("restored");
    node.configure_alone();
    node.start_with(&["--restore", &backup]);
    until("a restored cluster", async || {
        node.status().await?.diagnosis.filter(|facts| facts.held && facts.led)
    })
    .await;
    doctor.finds(&[("not_released", "capstan cluster release")]).await;
    doctor.user.done(&["cluster", "release"]).await;
    doctor.finds(&[]).await;
    cluster.end().await;
}

/// In the stored data of the first release, requests wait for job types that no node has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_waiting_requests_and_a_version_on_hold() {
    if !capstan_testing::require_programs(&["xz"]) {
        return;
    }
    let mut cluster = Cluster::place(3).await;
    compat::unpack(1, cluster.directory.path());
    compat::start(&mut cluster);
    let mut doctor = Doctor::of(&cluster);
    doctor.user = doctor.user.with_token(compat::ROOT);
    // A drained node of this cluster never becomes ready.
    until("the version to be on hold", async || {
        (doctor.user.run(&["cluster", "finalize", "--hold"]).await.code == 0).then_some(())
    })
    .await;
    let next = doctor.next_after("version_held").await;
    assert_eq!(next, "capstan cluster finalize");
    // One of the nodes with such a job type may be drained.
    let next = doctor.next_after("waiting_requests").await;
    assert!(next.starts_with("capstan node undrain ") || next.contains("add the job type"), "{next}");
    cluster.end().await;
}

/// Configures the nodes as voters of one cluster. The doctor takes it for one that other machines can reach,
/// because no address of its API is a loopback address. The nodes listen on loopback all the same. `more` has
/// further settings of a node: first those of the table `http`, then other tables.
fn expose(cluster: &Cluster, more: impl Fn(u64) -> String) {
    let voters: String = cluster
        .nodes
        .iter()
        .map(|Node { id, peer, http, .. }| {
            let port = http.port();
            format!("[[voter]]\nid = {id}\npeer = \"{peer}\"\nhttp = \"0.0.0.0:{port}\"\n")
        })
        .collect();
    for node in &cluster.nodes {
        let Node { id, data, http, .. } = node;
        let dial = cluster.cables.of(*id);
        let dial: Vec<_> = dial.iter().map(|(to, there)| format!("{to} = \"{there}\"")).collect();
        // Only three nodes have ports for instances.
        let cell = match id {
            1..=3 => format!("ports = \"{}\"", node.instance_ports()),
            _ => "enabled = false".to_owned(),
        };
        let text = format!(
            "node = {{ id = {id}, data = {data:?} }}\nlog = {{ color = false }}\ncell = {{ {cell} }}\n\
             peer = {{ dial = {{ {} }} }}\n[http]\nlisten = \"{http}\"\n{}{voters}",
            dial.join(", "),
            more(*id),
        );
        fs::write(&node.config, text).unwrap();
    }
}

/// Writes a certificate that has expired, its key, and a key that does not belong to it.
fn write_certificate(directory: &Path) {
    let [key, other] = [0, 1].map(|_| KeyPair::generate().unwrap());
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = date_time_ymd(2020, 1, 1);
    let certificate = params.self_signed(&key).unwrap();
    let files = [
        ("tls.pem", certificate.pem()),
        ("key.pem", key.serialize_pem()),
        ("other-key.pem", other.serialize_pem()),
    ];
    for (name, text) in files {
        fs::write(directory.join(name), text).unwrap();
    }
}

/// Calls a node from an address of this machine that is not a loopback address, as another machine would.
/// Returns false if there is no such address.
async fn call_from_outside(node: SocketAddr) -> bool {
    let mut own = getifaddrs().unwrap().filter_map(|own| Some(own.address?.as_sockaddr_in()?.ip()));
    let Some(own) = own.find(|ip| !ip.is_loopback()) else { return false };
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(IpAddr::V4(own), 0)).unwrap();
    let mut stream = socket.connect(node).await.unwrap();
    let call = b"GET /health HTTP/1.1\r\nHost: capstan\r\nConnection: close\r\n\r\n";
    stream.write_all(call).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    true
}
