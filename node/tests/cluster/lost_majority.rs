//! Two of three machines are destroyed while clients write, and one is left.

use std::{
    io::{Read, Write},
    net::SocketAddr,
    path::Path,
    process::{Output, Stdio},
    time::{Duration, SystemTime},
};

use capstan_client::{cluster::InvitationCreate, spin_cycle::UtcTime};

use crate::harness::{
    Cluster, between,
    cli::User,
    program, until,
    wire::Wire,
    without_settings,
    writers::{self, Acknowledged, Writers},
};

const WRITERS: usize = 16;
/// The writes before the last node hangs, and those that the others acknowledge without it.
const WRITES: usize = 200;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_that_is_left_continues_after_its_operator_has_typed_the_number() {
    let mut cluster = Cluster::found().await;
    for _ in 0..2 {
        cluster.join(&InvitationCreate::default()).await;
    }
    cluster.voters_are(&[1, 2, 3]).await;
    let worker = cluster.place_worker("");
    let token = cluster.invite_workers(1).await;
    cluster.join_worker(worker, &token).await;
    // A follower has no entries of its own, so the indexes of its log mean the same on all nodes.
    let leader = cluster.leader().await;
    let left = cluster.others(leader)[0];
    let [first, second] = cluster.others(left)[..] else { panic!("there are three nodes") };
    let user = User::of(&cluster.addresses(&[left]));
    user.done(&["variable", "put", "a", "kept"]).await;
    // This read waits until the node has the write too.
    assert_eq!(user.done(&["variable", "get", "a"]).await, "kept");

    // The node hangs for a moment, so it lacks the last writes of the others.
    let writers = Writers::start(&cluster, WRITERS);
    writers.progress(WRITES).await;
    cluster.node(left).pause();
    writers.progress(WRITES).await;
    for lost in [first, second] {
        cluster.node(lost).destroy().await;
    }
    let writes = writers.abandon().await;
    cluster.node(left).kill();

    let data = cluster.node(left).data.clone();
    let plan = user.done(&["recover", "--plan", "--data", data.to_str().unwrap()]).await;
    assert!(plan.contains(&format!("node {left}; voters 1, 2, 3\nLAST ENTRY   ")), "{plan}");
    let refused = format!("It refuses nodes {first} and {second}, which must join again");
    assert!(plan.contains(&refused), "{plan}");
    let number = between(&plan, "LAST ENTRY   ", " ");
    let since =
        between(&plan, &format!("nodes {first} and {second} acknowledged without this node after "), "\n");
    let wrong = recover(&data, "1");
    assert!(
        wrong.code == Some(1)
            && wrong.said.contains("\"1\" is not ")
            && wrong.said.contains("nothing was changed"),
        "{}",
        wrong.said
    );
    let recovery = recover(&data, number);
    assert_eq!(recovery.code, Some(0), "{}", recovery.said);

    let node = cluster.node(left);
    node.start();
    let mut wire = Wire::to(node.http);
    until("a write to succeed", async || {
        let response = wire.call("PUT", "/cluster/v1/variables/b", &[], b"after").await.ok()?;
        matches!(response.status, 200 | 201).then_some(())
    })
    .await;
    node.ready().await;
    assert_eq!(node.status().await.unwrap().voters, [left]);
    assert_eq!(user.done(&["variable", "get", "a"]).await, "kept");
    user.done(&["variable", "put", "a", "changed"]).await;

    let lost = lost_writes(node.http, &writes, number.replace(',', "").parse().unwrap()).await;
    let first_lost = lost.iter().map(|write| write.at).min().expect("writes that the node lacks");
    let gap = first_lost.duration_since(time(since));
    let gap = gap.unwrap_or_else(|_| panic!("a write from before {since} is lost, and the plan is\n{plan}"));
    println!(
        "{} of {} writes lost: none up to entry {number}, the first {gap:.1?} after {since}",
        lost.len(),
        writes.len()
    );
    cluster.worker_is_up(worker).await;
    user.done(&["run", "--where", "kind=worker", "--", "true"]).await;
    cluster.end().await;
}

/// Checks that a node has all writes up to a log entry, and returns those that it lacks.
async fn lost_writes(node: SocketAddr, writes: &[Acknowledged], last: u64) -> Vec<Acknowledged> {
    let mut wire = Wire::to(node);
    let mut lost = Vec::new();
    for writer in 0..WRITERS {
        let response = wire.call("GET", &writers::path(writer), &[], b"").await.unwrap();
        // The first write of a variable may be lost too.
        let newest = if response.status == 404 { 0 } else { response.revision() };
        for write in writes.iter().filter(|write| write.writer == writer) {
            let is_kept = write.revision <= newest;
            // A response may show a later entry than that of its write.
            if write.index.is_some_and(|index| index <= last) {
                assert!(is_kept, "the node has all entries up to {last}: {write:?}");
            }
            if write.revision == newest {
                assert_eq!(response.text(), write.value(), "{write:?}");
            }
            if !is_kept {
                lost.push(*write);
            }
        }
    }
    lost
}

/// A time in a plan, such as `2026-12-18 12:04:13 UTC`.
fn time(text: &str) -> SystemTime {
    let time = UtcTime::parse(&text.replace(" UTC", "Z").replace(' ', "T"));
    let nanos = time.unwrap_or_else(|| panic!("{text} is no time")).unix_nanos();
    SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos.try_into().unwrap())
}

/// The end of `capstan recover`.
pub(crate) struct Recovery {
    pub(crate) code: Option<i32>,
    /// Its whole output.
    pub(crate) said: String,
}

/// Runs `capstan recover`, and types a text when it asks for the number.
pub(crate) fn recover(data: &Path, typed: &str) -> Recovery {
    let mut command = without_settings(&program());
    command.arg("recover").arg("--data").arg(data);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let mut said = Vec::new();
    let mut byte = [0];
    while !said.ends_with(b" to continue: ") && stdout.read(&mut byte).unwrap() > 0 {
        said.extend(byte);
    }
    // After an error the program has ended, and reads nothing.
    let _ = writeln!(stdin, "{typed}");
    drop(stdin);
    stdout.read_to_end(&mut said).unwrap();
    let Output { status, stderr, .. } = child.wait_with_output().unwrap();
    said.extend(stderr);
    Recovery { code: status.code(), said: String::from_utf8_lossy(&said).into_owned() }
}
