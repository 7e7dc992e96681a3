use std::collections::BTreeMap;

use capstan_types::cluster::{Machine, MachineList, NodeStatus};
use serde_json::{Value, json};

use super::{drain::StuckInstance, *};
use crate::pages::requests::samples::{ODD, at, compare};

/// Node 3 has been unreachable for 12 seconds.
fn known(id: u64) -> Value {
    let is_silent = id == 3;
    json!({
        "id": id,
        "address": format!("10.0.0.1{id}:8741"),
        "http": format!("10.0.0.1{id}:8641"),
        "incarnation": 4,
        "last_seen_ms": if is_silent { 12_345 } else { 171 },
        "clock_skew_ms": if id == 2 { 1_200 } else { 1 },
        "specs": "1a49908e00ff",
        "lost": false,
        "draining": false,
        "requests": 12,
        "zone": "a",
        "name": format!("s{id}"),
    })
}

/// The status of one of three nodes, of which the first leads.
pub(in crate::pages) fn status(id: u64) -> ClusterStatus {
    let member = |id: u64| {
        let address = format!("10.0.0.1{id}:8741");
        json!({ "id": id, "address": address, "role": "any", "votes": true, "no_vote_reason": null })
    };
    let disk = json!({
        "path": "/var/lib/capstan",
        "free_bytes": 38_u64 << 30,
        "total_bytes": 100_u64 << 30,
        "reserve_bytes": 1_u64 << 30,
        "full_in_hours": 200,
    });
    let backups = json!({
        "directory": "/backup",
        "every_seconds": 21_600,
        "newest_at": at(0),
        "problem": null,
    });
    let status = json!({
        "cluster_id": "7f3a",
        "node_id": id,
        "leader_id": 1,
        "term": 4,
        "state": if id == 1 { "leader" } else { "follower" },
        "last_log": 48_211,
        "committed": 48_211,
        "applied": if id == 2 { 40_000 } else { 48_211 },
        "snapshot": 40_960,
        "voters": [1, 2, 3],
        "learners": [],
        "nodes": [known(1), known(2), known(3)],
        "ready": true,
        "specs": "1a49908e00ff",
        "version": 2,
        "members": [member(1), member(2), member(3)],
        "diagnosis": {
            "led": true, "disk": disk, "fsync_ms": 3, "backups": if id == 1 { backups } else { json!(null) },
        },
    });
    serde_json::from_value(status).unwrap()
}

pub(in crate::pages) fn view(id: u64) -> NodeView {
    NodeView { id, status: Some(status(id)), error: None }
}

pub(in crate::pages) fn silent(id: u64, error: &str) -> NodeView {
    NodeView { id, status: None, error: Some(error.to_owned()) }
}

pub(in crate::pages) fn cell(node: u64) -> CellStatus {
    let capacity = |memory_mb: u64| json!({ "memory_mb": memory_mb, "disk_mb": 1_024, "containers": 31 });
    let cell = json!({
        "cell_id": format!("cell-{node}"),
        "node": node,
        "zone": "a",
        "state": "open",
        "capacity": capacity(32_768),
        "used": capacity(21_504),
        "instances": 31,
        "tasks": 0,
        "rootfs_providers": { "preloaded": ["host"], "docker": [] },
    });
    serde_json::from_value(cell).unwrap()
}

pub(in crate::pages) fn machine(id: u64, name: &str, kind: &str, state: &str) -> Machine {
    let is_worker = kind == "worker";
    let machine = json!({
        "id": id, "name": name, "kind": kind, "state": state, "reserved": is_worker && id.is_multiple_of(2),
        "labels": if is_worker { json!({ "rack": "r7", "role": "db" }) } else { json!({}) },
        "requests": 0, "jobs": 2, "instances": 31, "tasks": 0,
    });
    serde_json::from_value(machine).unwrap()
}

pub(in crate::pages) fn host(id: u64) -> Host {
    Host { name: format!("rack1-{id}"), address: format!("10.0.0.1{id}") }
}

fn shown(views: Vec<NodeView>) -> Cluster {
    let cells = views.iter().map(|view| cell(view.id)).collect();
    let hosts = views.iter().map(|view| (view.id, host(view.id))).collect();
    Cluster {
        views,
        hosts,
        machines: Machines::default(),
        cells,
        findings: vec![],
        drains: vec![],
        refused: None,
        now: at(660),
    }
}

/// The known facts about a node of a status, to change them.
fn change(views: &mut [NodeView], id: u64, change: impl Fn(&mut NodeStatus)) {
    let statuses = views.iter_mut().filter_map(|view| view.status.as_mut());
    statuses.flat_map(|status| &mut status.nodes).filter(|node| node.id == id).for_each(change);
}

#[test]
fn a_healthy_cluster_says_that_a_node_may_fail() {
    compare(&page(&shown(vec![view(1), view(2), view(3)])), "cluster.html");
}

#[test]
fn problems_and_silent_nodes_are_named() {
    let mut ill = shown(vec![view(1), view(2), silent(3, "connection refused")]);
    ill.findings = vec![Finding::new(
        Problem::SilentNode,
        "node 3 is down, and the loss of another voter would stop the cluster",
        "its last report to the leader was 12.3 s ago",
        doctor::NextStep::run("capstan node invite --replaces 3").after("start node 3; if its disk is lost"),
    )];
    let next = json!({ "to": 3, "at": null, "missing": [2, 3], "held_by": [] });
    ill.views[0].status.as_mut().unwrap().next_version = serde_json::from_value(next).unwrap();
    compare(&page(&ill), "cluster-problems.html");
}

#[test]
fn a_plan_says_what_would_move_and_what_would_find_no_place() {
    let plan = Drain {
        node: 2,
        name: Some("s2".to_owned()),
        is_on: false,
        jobs: 4,
        requests: 9,
        bound: vec!["dc05ckj8di16o61bq710".to_owned()],
        bound_count: 1,
        moves: BTreeMap::from([("cell-1".to_owned(), 15), ("cell-3".to_owned(), 13)]),
        staying: vec![StuckInstance {
            process_guid: "web".to_owned(),
            index: 1,
            reason: "insufficient resources: memory".to_owned(),
        }],
        staying_count: 3,
        pinned: vec!["db".to_owned()],
        tasks: 1,
    };
    let mut planned = shown(vec![view(1), view(2), view(3)]);
    planned.drains = vec![plan];
    compare(&page(&planned), "cluster-drain-plan.html");
}

#[test]
fn a_drained_node_shows_the_work_that_is_left() {
    let mut views = vec![view(1), view(2), silent(3, "timed out")];
    change(&mut views, 2, |node| node.draining = true);
    let left = Drain { node: 2, is_on: true, requests: 1, ..Drain::default() };
    let empty = Drain { node: 3, is_on: true, ..Drain::default() };
    let pinned = Drain { node: 1, is_on: true, pinned: vec!["db".to_owned()], ..Drain::default() };
    compare(&page(&Cluster { drains: vec![pinned, left, empty], ..shown(views) }), "cluster-drained.html");
}

#[test]
fn a_node_says_once_that_it_is_drained_and_names_other_specs() {
    let mut views = vec![view(1), view(2)];
    change(&mut views, 2, |node| node.draining = true);
    let drained = views[1].status.as_mut().unwrap();
    drained.not_ready = vec!["this node is drained: it takes no new work".to_owned()];
    drained.specs = Some("0c77".to_owned());
    let html = page(&shown(views)).content().into_string();
    assert!(html.contains(" is drained") && !html.contains("this node is drained"), "{html}");
    assert_eq!(html.matches("not those of the leader").count(), 1, "{html}");
}

#[test]
fn a_reader_without_the_role_sees_why_nodes_cannot_be_drained() {
    let refused = Some("it takes one of operator, cluster:write".to_owned());
    compare(&page(&Cluster { refused, ..shown(vec![view(1)]) }), "cluster-read-only.html");
}

#[test]
fn names_and_errors_stay_text() {
    let text = || ODD.to_owned();
    let mut odd = shown(vec![view(1), silent(2, ODD)]);
    odd.findings = vec![Finding::new(Problem::Alarm, text(), text(), text())];
    odd.drains = vec![Drain {
        node: 1,
        bound: vec![text()],
        bound_count: 1,
        moves: BTreeMap::from([(text(), 1)]),
        staying: vec![StuckInstance { process_guid: text(), index: 0, reason: text() }],
        staying_count: 1,
        ..Drain::default()
    }];
    compare(&page(&odd), "cluster-odd.html");
}

#[test]
fn before_version_2_nodes_that_were_not_asked_are_not_called_silent() {
    let mut first = view(2);
    let status = first.status.as_mut().unwrap();
    status.members = vec![];
    status.version = Some(1);
    let views = vec![silent(1, "the cluster has version 1"), first];
    let html = page(&shown(views)).content().into_string();
    assert!(html.contains("Only the leader knows which nodes are reachable."), "{html}");
    assert!(!html.contains("does not respond") && !html.contains("has version 1"), "{html}");
}

#[test]
fn workers_are_listed_one_page_at_a_time() {
    let mut large = shown(vec![view(1)]);
    large.views[0].status.as_mut().unwrap().workers = 10_000;
    large.cells.push(cell(41));
    large.hosts.extend([(41, host(41)), (42, Host { name: ODD.to_owned(), address: ODD.to_owned() })]);
    let machines = vec![machine(41, "db-7", "worker", "up"), machine(42, ODD, "worker", "unreachable")];
    let list = MachineList { machines, next: Some(42), unmatched: None };
    large.machines = Machines { selector: "role=db".to_owned(), states: vec![], list };
    compare(&page(&large), "cluster-workers.html");

    let why = "no machine matches role=bd; labels: role=db";
    large.machines.list = MachineList { unmatched: Some(why.to_owned()), ..MachineList::default() };
    assert!(page(&large).content().into_string().contains(why));
}
