use capstan_types::{cluster::CellState, spin_cycle::State};
use serde_json::json;

use super::*;
use crate::pages::{
    cluster::tests::{cell, host, machine, silent, status, view},
    requests::samples::{ODD, at, compare, listed},
    usage::tests::history,
};

fn hosted(guid: &str, index: u32, state: &str, replacement_error: &str) -> HostedInstance {
    let instance = json!({
        "process_guid": guid,
        "index": index,
        "state": state,
        "since": i64::try_from(at(600).unix_nanos()).unwrap(),
        "evacuating": !replacement_error.is_empty(),
        "replacement_error": replacement_error,
        "stopping": false,
        "usage": { "memory_bytes": 40 << 20, "cpu_ms": 12_000 },
    });
    serde_json::from_value(instance).unwrap()
}

fn shown(view: NodeView) -> Node {
    Node {
        machine: Machine { requests: 12, ..machine(view.id, &format!("s{}", view.id), "server", "up") },
        host: host(view.id),
        usage: match &view.error {
            None => history(&[Some(20), None, Some(48), Some(40)]),
            Some(error) => UsageHistory { unavailable: Some(error.clone()), ..UsageHistory::default() },
        },
        server: Some((view, status(1))),
        address: None,
        cell: None,
        requests: vec![],
        events: vec![],
        types: events::Types::new(),
        refused: None,
        now: at(660),
    }
}

#[test]
fn a_node_shows_its_machine_and_its_work() {
    let hosted = vec![
        hosted("api", 0, "RUNNING", ""),
        hosted("web", 1, "CLAIMED", ""),
        hosted("web", 2, "RUNNING", "insufficient resources: memory"),
    ];
    let joined = json!({
        "id": "7-0", "event": "node_joined", "data": { "at": at(0), "id": 2, "incarnation": 4 },
    });
    let node = Node {
        address: Some("http://10.0.0.12:8641".to_owned()),
        cell: Some(CellDetail { status: cell(2), hosted, task_guids: vec!["backup".to_owned()] }),
        requests: vec![listed(1, State::Running)],
        events: vec![serde_json::from_value(joined).unwrap()],
        ..shown(view(2))
    };
    compare(&page(&node), "node.html");
}

#[test]
fn a_silent_node_shows_what_others_know() {
    let refused = Some("it takes one of operator, cluster:write".to_owned());
    compare(&page(&Node { refused, ..shown(silent(3, "connection refused")) }), "node-silent.html");
}

#[test]
fn a_node_that_restarts_keeps_its_instances() {
    let status = CellStatus { state: CellState::Away, ..cell(2) };
    let detail = CellDetail { status, hosted: vec![], task_guids: vec![] };
    let away = Node { cell: Some(detail), ..shown(silent(2, "connection refused")) };
    let html = page(&away).content().into_string();
    assert!(html.contains("Its 31 instances and 0 tasks continue."), "{html}");
    assert!(html.contains(">restarts</span>") && !html.contains("does not respond"), "{html}");
}

#[test]
fn the_last_restart_says_what_has_continued() {
    let cases = [
        (14, 0, " ago, kept all 14 instances and tasks</dd>"),
        (12, 2, " ago, kept 12 of 14 instances and tasks</dd>"),
        (0, 0, " ago, without instances and tasks</dd>"),
    ];
    for (kept, lost, expected) in cases {
        let restarted = Some(CellRestart { at: at(620), kept, lost });
        let status = CellStatus { restarted, ..cell(2) };
        let detail = CellDetail { status, hosted: vec![], task_guids: vec![] };
        let html = page(&Node { cell: Some(detail), ..shown(view(2)) }).content().into_string();
        assert!(html.contains(expected) && html.contains(">40 s</time>"), "{expected} in {html}");
    }
}

#[test]
fn a_new_member_joins() {
    compare(&page(&shown(silent(4, "it is still starting"))), "node-joins.html");
}

#[test]
fn names_and_alarms_stay_text() {
    let mut odd = view(1);
    let status = odd.status.as_mut().unwrap();
    status.alarms = vec![ODD.to_owned()];
    status.not_ready = vec![ODD.to_owned()];
    let cell = CellDetail {
        status: cell(1),
        hosted: vec![hosted(ODD, 0, "RUNNING", ODD)],
        task_guids: vec![ODD.to_owned()],
    };
    let node = Node { address: Some(ODD.to_owned()), cell: Some(cell), ..shown(odd) };
    compare(&page(&node), "node-odd.html");
}

#[test]
fn a_worker_shows_its_labels_and_its_work() {
    let hosted = vec![hosted("api", 0, "RUNNING", "")];
    let worker = Node {
        machine: machine(42, "db-7", "worker", "draining"),
        server: None,
        cell: Some(CellDetail { status: cell(42), hosted, task_guids: vec![] }),
        requests: vec![listed(1, State::Running)],
        ..shown(view(1))
    };
    compare(&page(&worker), "node-worker.html");
}
