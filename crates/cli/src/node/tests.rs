//! `capstan node`.

use serde_json::{Value, json};

use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Ran, Reply, node, ok, run, run_with_input},
};

const DRAIN: &str = "POST /cluster/v1/nodes/2/drain ";
const STATUS: &str = "GET /cluster/v1/status ";
const CELL: &str = "GET /cluster/v1/cells/cell-2 ";
const STOPPING: &str = "GET /cluster/v1/machines/2/stopping ";

fn accepted(call: &'static str, draining: bool) -> Reply {
    let body = json!({ "id": 2, "draining": draining }).to_string();
    Reply { call, status: "202 Accepted", body }
}

fn status(draining: bool, requests: u64) -> String {
    json!({
        "cluster_id": null, "node_id": 1, "leader_id": 1, "term": 1, "state": "leader", "last_log": 1, "committed": 1,
        "applied": 1, "snapshot": 0, "voters": [1, 2], "learners": [],
        "nodes": [{"id": 2, "address": "", "http": "", "incarnation": 1, "last_seen_ms": null, "clock_skew_ms": null,
            "draining": draining, "requests": requests}],
    })
    .to_string()
}

/// The status of a cluster with these members. Node 1 leads, and node 2 has reported.
fn with_members(members: &[Value]) -> Reply {
    let mut status: Value = serde_json::from_str(&status(false, 0)).unwrap();
    status["version"] = json!(2);
    status["members"] = json!(members);
    status["members_revision"] = json!(7);
    ok(STATUS, status.to_string())
}

fn member(id: u64, votes: bool) -> Value {
    let reason = if votes { Value::Null } else { json!("it has not caught up") };
    let address = format!("10.0.0.1{id}:8741");
    json!({ "id": id, "address": address, "role": "any", "votes": votes, "no_vote_reason": reason })
}

fn refused(call: &'static str, status: &'static str, code: &str) -> Reply {
    Reply { call, status, body: json!({ "code": code, "message": "the reason" }).to_string() }
}

fn cell(instances: u64) -> Value {
    json!({
        "cell_id": "cell-2", "node": 2, "zone": "z1", "state": "evacuating",
        "capacity": {"memory_mb": 1024, "disk_mb": 2048, "containers": 256},
        "used": {"memory_mb": 0, "disk_mb": 0, "containers": instances}, "instances": instances, "tasks": 0,
        "rootfs_providers": {}, "hosted": [], "task_guids": [],
    })
}

#[tokio::test]
async fn drain_ends_at_once_and_suggests_how_to_wait() {
    let node = node(vec![accepted(DRAIN, true)]).await;
    let ran = run(&node, &["node", "drain", "2"]).await;
    assert_eq!((&*ran.out, ran.exit), ("node 2 is being drained\n", Exit::Done));
    assert!(ran.err.starts_with("next: capstan node drain 2 --wait"), "{}", ran.err);
}

#[tokio::test]
async fn drain_waits_until_the_node_has_no_work() {
    let statuses = [status(false, 0), status(true, 2), status(true, 0)];
    let replies = statuses.into_iter().map(|body| ok(STATUS, body)).chain([
        accepted(DRAIN, true),
        ok(CELL, cell(1).to_string()),
        ok(CELL, cell(0).to_string()),
    ]);
    let node = node(replies.collect()).await;
    let ran = run(&node, &["node", "drain", "2", "--wait"]).await;
    assert_eq!((&*ran.out, ran.exit), ("node 2 is drained\n", Exit::Done));
    assert_eq!(ran.err, "node 2 has 2 requests to hand over\ncell-2 has 1 instance left\n");
}

fn stopping(contact: &str, stopping: &[&str]) -> Reply {
    ok(STOPPING, json!([{ "node": 2, "name": "s2", "contact": contact, "stopping": stopping }]).to_string())
}

/// Drains a node without records, about whose processes the server gives these responses.
async fn drain_with(responses: Vec<Reply>, wait_max: &str) -> Ran {
    let empty = vec![accepted(DRAIN, true), ok(STATUS, status(true, 0)), ok(CELL, cell(0).to_string())];
    let node = node([empty, responses].concat()).await;
    run(&node, &["node", "drain", "2", "--wait", "--wait-max", wait_max]).await
}

#[tokio::test]
async fn a_drain_waits_for_processes_without_records() {
    let busy = || stopping("responded", &["web/0", "task t"]);
    let responses = vec![busy(), busy(), stopping("unreachable", &[]), stopping("responded", &[])];
    let ran = drain_with(responses, "1m").await;
    assert_eq!((&*ran.out, ran.exit), ("node 2 is drained\n", Exit::Done));
    assert_eq!(ran.err, "node s2 is stopping web/0, task t\nnode s2 does not respond\n");

    let ran = drain_with(vec![busy()], "1s").await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Unknown));
    assert!(ran.err.contains("timed out before all processes had ended: node s2 is stopping"), "{}", ran.err);
}

#[tokio::test]
async fn a_drain_says_when_the_node_cannot_confirm_the_stop() {
    let ran = drain_with(vec![stopping("responded", &[]), stopping("down", &[])], "1m").await;
    assert_eq!((&*ran.out, ran.exit), ("", Exit::Unknown));
    assert!(ran.err.starts_with("error: node s2 became unreachable"), "{}", ran.err);

    let ran = drain_with(vec![stopping("down", &[])], "1m").await;
    assert_eq!((&*ran.out, ran.exit), ("node 2 is drained, but unreachable\n", Exit::Done));
    assert_eq!(ran.err, "warning: node s2 is unreachable, so its processes may still run\n");

    for older in [stopping("unsupported", &[]), refused(STOPPING, "404 Not Found", "no_such_route")] {
        let ran = drain_with(vec![older], "1m").await;
        assert_eq!((&*ran.out, ran.exit), ("node 2 is drained\n", Exit::Done));
        assert!(ran.err.starts_with("warning: replaced instances may still be stopping"), "{}", ran.err);
    }
}

#[tokio::test]
async fn a_drain_continues_after_the_time_limit_for_its_cell() {
    let replies = vec![accepted(DRAIN, true), ok(STATUS, status(true, 0)), ok(CELL, cell(1).to_string())];
    let ran = run(&node(replies).await, &["node", "drain", "2", "--wait", "--wait-max", "300ms"]).await;
    assert!(ran.err.contains("cell-2 still has 1 instance after 300ms"), "{}", ran.err);
    assert_eq!(ran.exit, Exit::Unknown);
}

#[tokio::test]
async fn a_drain_continues_after_the_time_limit_for_its_requests() {
    let node = node(vec![accepted(DRAIN, true), ok(STATUS, status(true, 1))]).await;
    let ran = run(&node, &["node", "drain", "2", "--wait", "--wait-max", "300ms"]).await;
    assert!(ran.err.contains("still has requests after 300ms; the drain continues"), "{}", ran.err);
    assert_eq!(ran.exit, Exit::Unknown);
}

#[tokio::test]
async fn undrain_prints_the_node_and_an_unknown_one_has_its_own_exit_code() {
    let known = node(vec![accepted("POST /cluster/v1/nodes/2/undrain ", false)]).await;
    let ran = run(&known, &["node", "undrain", "2", "-o", "json"]).await;
    let body: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((body, ran.exit), (json!({ "id": 2, "draining": false }), Exit::Done));

    let ran = run(&node(vec![]).await, &["node", "undrain", "7"]).await;
    assert_eq!(ran.exit, Exit::NotFound);
    assert!(ran.err.ends_with("next: capstan cluster status lists the nodes\n"), "{}", ran.err);
}

#[tokio::test]
async fn nodes_are_listed_with_the_reason_why_they_do_not_vote() {
    let shown = with_members(&[member(1, true), member(2, true), member(3, false)]);
    let ran = run(&node(vec![shown]).await, &["node", "ls"]).await;
    let lines: Vec<String> =
        ran.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let expected = [
        "NODE ADDRESS HTTP STATE VOTES WHY",
        "1 10.0.0.11:8741 - leads yes",
        "2 10.0.0.12:8741 - up yes",
        "3 10.0.0.13:8741 - joining no it has not caught up",
    ];
    assert_eq!((lines, ran.exit), (expected.map(str::to_owned).to_vec(), Exit::Done));
    // Nodes of the first release report no members.
    let ran = run(&node(vec![ok(STATUS, status(true, 0))]).await, &["node", "ls", "-o", "json"]).await;
    let listed: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!((&listed[0]["id"], &listed[0]["state"]), (&json!(2), &json!("draining")), "{listed}");
}

#[tokio::test]
async fn workers_are_listed_from_all_pages() {
    let machine = |id: u64, name: &str, kind: &str, state: &str, labels: Value| {
        json!({
            "id": id, "name": name, "kind": kind, "state": state, "reserved": id == 5, "labels": labels,
            "requests": 0, "jobs": 0, "instances": 0, "tasks": 0,
        })
    };
    let first = json!({ "machines": [machine(2, "s2", "server", "up", json!({}))], "next": 2 });
    let gpu = machine(5, "gpu-1", "worker", "unreachable", json!({ "gpu": "a100", "rack": "r7" }));
    let second = json!({ "machines": [gpu], "next": null });
    let pages = [first, second].map(|page| ok("GET /cluster/v1/machines?", page.to_string()));
    let shown = with_members(&[member(2, true)]);
    let ran = run(&node([&[shown.clone()][..], &pages].concat()).await, &["node", "ls"]).await;
    let lines: Vec<String> =
        ran.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    let expected = [
        "NODE ADDRESS HTTP STATE VOTES WHY NAME KIND LABELS",
        "2 10.0.0.12:8741 - up yes - s2 server",
        "5 - - unreachable no - gpu-1 worker gpu=a100,rack=r7 (reserved)",
    ];
    assert_eq!(lines, expected, "{ran:?}");
    // An older node cannot filter, and must not seem to.
    let ran = run(&node(vec![shown]).await, &["node", "ls", "--where", "role=db"]).await;
    assert!(ran.exit != Exit::Done && ran.out.is_empty(), "{ran:?}");
}

#[tokio::test]
async fn an_invitation_prints_the_command_for_the_new_machine() {
    let token = format!("cap1-{}{}@10.0.0.11:8741", "01".repeat(8), "ab".repeat(16));
    let body = json!({ "id": "01".repeat(8), "token": token, "expires_at": "2026-11-20T15:17:00Z" });
    let call = r#"{"uses":1,"expires_in_seconds":3600,"learner":false}"#;
    let created = Reply { call, status: "201 Created", body: body.to_string() };
    let ran = run(&node(vec![created]).await, &["node", "invite"]).await;
    let expected = format!("capstan server --join {token} --data /var/lib/capstan\n");
    assert_eq!((ran.out, ran.exit), (expected, Exit::Done), "{}", ran.err);
    let next = "next: run this command on the new machine before 2026-11-20 15:17:00 UTC (in 1 h)\n";
    assert!(ran.err.starts_with(next), "{}", ran.err);

    // The secret part of the token is not sent.
    let call = "DELETE /cluster/v1/invitations/0101010101010101 ";
    let withdrawn = || Reply { call, status: "204 No Content", body: String::new() };
    for given in [&*token, "0101010101010101"] {
        let ran = run(&node(vec![withdrawn()]).await, &["node", "withdraw", given]).await;
        assert_eq!((&*ran.out, ran.exit), ("withdrew 0101010101010101\n", Exit::Done), "{}", ran.err);
    }
}

#[tokio::test]
async fn a_node_is_removed_once_it_has_handed_over_its_vote() {
    let both = || with_members(&[member(1, true), member(2, true)]);
    // The call names the revision of the members that the command has shown.
    let leaving = Reply {
        call: "if-match: \"7\"",
        status: "202 Accepted",
        body: json!({ "id": 2, "removed": false }).to_string(),
    };
    let replies = vec![leaving, both(), both(), with_members(&[member(1, true)])];
    let ran = run(&node(replies).await, &["node", "remove", "2", "--wait"]).await;
    assert_eq!((&*ran.out, ran.exit), ("removed node 2\n", Exit::Done), "{}", ran.err);
    let expected = "\
remaining members: 1
node 2 has to hand over its vote
next: capstan cluster ca rotate, if others may read the disk of the node
";
    assert_eq!(ran.err, expected);
}

#[tokio::test]
async fn a_removal_continues_after_the_time_limit() {
    let body = json!({ "id": 2, "removed": false }).to_string();
    let leaving = Reply { call: "DELETE /cluster/v1/nodes/2 ", status: "202 Accepted", body };
    let replies = vec![leaving, with_members(&[member(1, true), member(2, false)])];
    let ran = run(&node(replies).await, &["node", "remove", "2", "--wait", "--wait-max", "300ms"]).await;
    let expected = "node 2 still has to hand over its instances and tasks after 300ms; the removal continues";
    assert!(ran.exit == Exit::Unknown && ran.err.contains(expected), "{}", ran.err);
}

#[tokio::test]
async fn a_person_confirms_a_removal() {
    let terminal = Terminal { input: true, err: true, ..Terminal::default() };
    let removed = Reply {
        call: "DELETE /cluster/v1/nodes/2?lost=true ",
        status: "202 Accepted",
        body: json!({ "id": 2, "removed": true }).to_string(),
    };
    let replies = || vec![removed.clone(), with_members(&[member(1, true), member(2, true)])];
    let line = ["node", "remove", "2", "--lost"];
    for (response, exit, out) in
        [("y\n", Exit::Done, "removed node 2\n"), ("\n", Exit::Refused, ""), ("", Exit::Refused, "")]
    {
        let ran = run_with_input(response, terminal, &node(replies()).await, &line).await;
        assert_eq!((&*ran.out, ran.exit), (out, exit), "{response:?}: {}", ran.err);
        assert!(ran.err.contains("remove node 2 for ever? [y/N] "), "{}", ran.err);
    }
    let line = ["node", "remove", "2", "--lost", "--yes"];
    let ran = run_with_input("", terminal, &node(replies()).await, &line).await;
    assert_eq!((&*ran.out, ran.exit), ("removed node 2\n", Exit::Done), "{}", ran.err);
}

#[tokio::test]
async fn a_refusal_about_nodes_names_the_next_step() {
    let cases = [
        ("409 Conflict", "too_few_voters", "capstan node invite"),
        ("409 Conflict", "node_active", "leave out --lost"),
        ("409 Conflict", "version_held", "next: capstan cluster finalize\n"),
        ("412 Precondition Failed", "members_changed", "capstan node ls"),
        ("404 Not Found", "no_such_node", "capstan cluster status lists the nodes"),
        ("404 Not Found", "no_such_route", "install this version of capstan on all nodes"),
    ];
    for (status, code, next) in cases {
        let replies = vec![refused("DELETE ", status, code), with_members(&[member(1, true)])];
        let ran = run(&node(replies).await, &["node", "remove", "2", "--lost"]).await;
        assert!(ran.exit != Exit::Done && ran.err.contains(next), "{code}: {}", ran.err);
    }
}

#[tokio::test]
async fn a_refused_removal_names_the_silent_voters() {
    let mut shown: Value = serde_json::from_str(&status(false, 0)).unwrap();
    shown["nodes"][0]["lost"] = json!(true);
    let replies = vec![refused("DELETE ", "409 Conflict", "too_few_voters"), ok(STATUS, shown.to_string())];
    let ran = run(&node(replies).await, &["node", "remove", "1"]).await;
    let next = "next: bring node 2 back, or add a machine first: capstan node invite\n";
    assert!(ran.exit == Exit::Refused && ran.err.ends_with(next), "{}", ran.err);
}

#[tokio::test]
async fn lead_waits_until_the_node_leads() {
    let call = "POST /cluster/v1/nodes/2/lead ";
    let accepted = || Reply { call, status: "202 Accepted", body: json!({ "id": 2 }).to_string() };
    let leads = |leader: u64| {
        ok(STATUS, status(false, 0).replace("\"leader_id\":1", &format!("\"leader_id\":{leader}")))
    };
    let ran = run(&node(vec![accepted(), leads(1), leads(2)]).await, &["node", "lead", "2"]).await;
    assert_eq!((&*ran.out, ran.exit), ("node 2 leads\n", Exit::Done), "{}", ran.err);
    let ran =
        run(&node(vec![accepted(), leads(1)]).await, &["node", "lead", "2", "--timeout", "300ms"]).await;
    assert!(ran.exit == Exit::Unknown && ran.err.contains("does not lead after 300ms"), "{}", ran.err);
    let ran = run(&node(vec![refused(call, "409 Conflict", "not_fit")]).await, &["node", "lead", "2"]).await;
    assert!(ran.exit == Exit::Refused && ran.err.contains("next: capstan node ls"), "{}", ran.err);
}

#[tokio::test]
async fn a_node_with_volumes_is_removed_only_if_they_may_be_lost() {
    let body = json!({ "id": 2, "removed": true }).to_string();
    let node = node(vec![
        refused("DELETE /cluster/v1/nodes/2 ", "409 Conflict", "node_has_volumes"),
        Reply { call: "DELETE /cluster/v1/nodes/2?lose_volumes=true ", status: "202 Accepted", body },
        with_members(&[member(1, true), member(2, true)]),
    ])
    .await;
    let ran = run(&node, &["node", "remove", "2"]).await;
    let next = "or add --lose-volumes, or --lost --restore\n";
    assert!(ran.exit == Exit::Refused && ran.err.ends_with(next), "{}", ran.err);
    let ran = run(&node, &["node", "remove", "2", "--lose-volumes"]).await;
    assert_eq!((&*ran.out, ran.exit), ("removed node 2\n", Exit::Done), "{}", ran.err);
}

/// Worker 2, named `db-7`, with running jobs.
fn worker(call: &'static str, jobs: u64) -> Reply {
    let machine = json!({
        "id": 2, "name": "db-7", "kind": "worker", "state": "up", "reserved": true, "labels": {"role": "db"},
        "requests": 0, "jobs": jobs, "instances": 0, "tasks": 0,
    });
    ok(call, machine.to_string())
}

/// The status of a cluster whose only server is node 1.
fn one_server() -> Reply {
    let status = with_members(&[member(1, true)]);
    Reply { body: status.body.replace(r#""id":2"#, r#""id":1"#), ..status }
}

const BY_NAME: &str = "GET /cluster/v1/machines/db-7 ";
const BY_ID: &str = "GET /cluster/v1/machines/2 ";

#[tokio::test]
async fn workers_are_invited_with_their_labels() {
    let body = json!({ "id": "01", "token": "cap1-w01@a:1", "expires_at": "2026-11-20T15:17:00Z" });
    let call = r#""learner":false,"worker":true,"labels":{"gpu":"a100","role":"db"},"reserved":true}"#;
    let node = node(vec![Reply { call, status: "201 Created", body: body.to_string() }]).await;
    let invite =
        |second| ["node", "invite", "--worker", "--label", "role=db", "--label", second, "--reserved"];
    let ran = run(&node, &invite("gpu=a100")).await;
    assert!(ran.exit == Exit::Done && ran.out.starts_with("capstan server --join cap1-w01@a:1 "), "{ran:?}");
    let ran = run(&node, &invite("role=web")).await;
    assert!(ran.exit == Exit::Usage && ran.err.contains("the label role is given twice"), "{ran:?}");
}

#[tokio::test]
async fn a_node_shows_what_takes_its_bytes_or_its_inodes() {
    const DISKS: &str = "GET /cluster/v1/machines/db-7/disks ";
    let disk = |inodes: Option<u64>| {
        json!({
            "space": { "path": "/var", "free_bytes": 100, "total_bytes": 900, "reserve_bytes": 45 },
            "contents": { "images": 500, "volume mail": 100 }, "files": { "images": 9, "volume mail": 70 },
            "scarce_inodes": inodes, "is_partial": false,
        })
    };
    let show =
        async |disks| run(&node(vec![worker(BY_NAME, 0), disks]).await, &["node", "show", "db-7"]).await;
    let ran = show(ok(DISKS, json!([disk(None), disk(Some(3))]).to_string())).await;
    let shown = Vec::from_iter(ran.out.split_whitespace()).join(" ");
    assert!(shown.contains("500 B images 200 B not Capstan's 100 B volume mail"), "{shown}");
    assert!(shown.ends_with("3 inodes are free; Capstan has these files 70 volume mail 9 images"), "{shown}");
    let ran = show(refused(DISKS, "502 Bad Gateway", "node_unreachable")).await;
    assert!(ran.exit != Exit::Done && ran.out.contains("role=db"), "{ran:?}");
}

#[tokio::test]
async fn a_node_is_labelled_by_its_name() {
    let change = r#"{"labels":{"old":null,"role":"db"},"reserved":true}"#;
    let unknown = refused("GET /cluster/v1/machines/db-8 ", "404 Not Found", "no_such_node");
    let node = node(vec![worker(BY_NAME, 0), worker(change, 0), unknown]).await;
    let ran = run(&node, &["node", "label", "db-7", "role=db", "old-", "--reserved"]).await;
    assert_eq!((&*ran.out, ran.exit), ("node db-7 has role=db, and is reserved\n", Exit::Done), "{ran:?}");
    let ran = run(&node, &["node", "label", "db-8", "role=db"]).await;
    assert!(ran.exit == Exit::NotFound && ran.err.ends_with("capstan node ls lists the nodes\n"), "{ran:?}");
}

#[tokio::test]
async fn the_drain_of_a_worker_waits_for_its_jobs() {
    let replies =
        vec![worker(BY_NAME, 3), accepted(DRAIN, true), one_server(), worker(BY_ID, 3), worker(BY_ID, 0)];
    let ran = run(&node(replies).await, &["node", "drain", "db-7", "--wait"]).await;
    assert_eq!((&*ran.out, &*ran.err), ("node db-7 is drained\n", "node db-7 has 3 jobs to hand over\n"));
}

#[tokio::test]
async fn a_revoked_worker_is_removed_once_the_cluster_has_forgotten_it() {
    let body = json!({ "id": 2, "removed": false }).to_string();
    let revoked = Reply { call: "DELETE /cluster/v1/nodes/2?now=true ", status: "202 Accepted", body };
    let stays = vec![one_server(), revoked, worker(BY_ID, 1)];
    let line = ["node", "remove", "2", "--now", "--wait", "--wait-max"];
    let ran = run(&node(stays.clone()).await, &[&line[..], &["300ms"]].concat()).await;
    assert!(ran.exit == Exit::Unknown && ran.err.contains("its work after 300ms"), "{ran:?}");
    let goes = [stays, vec![refused(BY_ID, "404 Not Found", "no_such_node")]].concat();
    let ran = run(&node(goes).await, &[&line[..], &["1m"]].concat()).await;
    assert_eq!((&*ran.out, &*ran.err, ran.exit), ("removed node 2\n", "", Exit::Done));
}

#[tokio::test]
async fn an_invitation_that_no_other_machine_can_use_gets_a_warning() {
    for (addresses, warns) in
        [("127.0.0.1:1", true), ("[::1]:1,localhost:1", true), ("127.0.0.1:1,a:1", false)]
    {
        let token = format!("cap1-{}@{addresses}", "01".repeat(24));
        let body = json!({ "id": "01", "token": token, "expires_at": "2026-11-20T15:17:00Z" }).to_string();
        let created = Reply { call: "POST /cluster/v1/invitations", status: "201 Created", body };
        let ran = run(&node(vec![created]).await, &["node", "invite"]).await;
        assert_eq!((ran.err.contains("only loopback"), ran.exit), (warns, Exit::Done), "{ran:?}");
    }
}

#[tokio::test]
async fn a_node_is_shown_by_its_name_however_it_was_given() {
    let list = format!(r#"{{"machines":[{}],"next":null}}"#, worker("", 0).body);
    let by_cell = worker("GET /cluster/v1/machines/cell-2 ", 0);
    let node =
        node(vec![ok("GET /cluster/v1/machines?", list), by_cell, worker(BY_NAME, 0), accepted(DRAIN, true)])
            .await;
    for form in ["2", "cell-2", "db-7"] {
        let ran = run(&node, &["node", "drain", form]).await;
        assert_eq!(ran.out, "node db-7 is being drained\n", "{ran:?}");
    }
}

#[tokio::test]
async fn a_rename_shows_both_names() {
    let renamed = worker("PATCH /cluster/v1/nodes/2/labels ", 0);
    let renamed = Reply { body: renamed.body.replace("db-7", "edge"), ..renamed };
    let node = node(vec![worker(BY_NAME, 0), renamed]).await;
    let ran = run(&node, &["node", "label", "db-7", "--name", "edge"]).await;
    assert_eq!(ran.out, "renamed node db-7 to edge\n", "{ran:?}");
}
