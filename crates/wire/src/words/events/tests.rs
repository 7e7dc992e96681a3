use serde_json::json;

use super::*;

fn told(name: &str, mut data: Value) -> (String, Effect) {
    data["at"] = json!("2026-11-21T02:50:00Z");
    let event = PastEvent { id: "7-0".to_owned(), event: name.to_owned(), data, by: None, node_name: None };
    let sentence = Sentence::of_past(&event);
    assert_eq!(sentence.at, UtcTime::parse("2026-11-21T02:50:00Z"), "{name}");
    (sentence.to_string(), sentence.effect)
}

#[test]
fn the_name_of_a_machine_follows_its_id() {
    let at = "2026-11-21T02:50:00Z";
    let task = json!({ "at": at, "task_guid": "t", "domain": "d", "state": "RUNNING", "cell_id": "cell-3" });
    let cases = [
        ("node_lost", json!({ "at": at, "id": 3, "incarnation": 1 }), "node db-7 was lost"),
        ("task_changed", task, "task t runs on db-7"),
    ];
    for (name, data, expected) in cases {
        let event = json!({ "id": "7-0", "event": name, "data": data, "node_name": "db-7" });
        assert_eq!(Sentence::of_past(&serde_json::from_value(event).unwrap()).to_string(), expected);
    }
}

#[test]
fn requests_jobs_and_nodes_have_sentences() {
    let request = |more: Value| {
        let mut data = json!({ "id": "dc05" });
        data.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        data
    };
    let job = |try_no: u32, state: &str, decision: Value| {
        let request = "dc05";
        let name = "release-it";
        json!({
            "request_id": request, "id": "aB3x", "name": name, "try": try_no, "state": state,
            "decision": decision,
        })
    };
    let decision =
        |approved: bool, comment: &str| json!({ "approved": approved, "by": "ann", "comment": comment });
    let node = json!({ "id": 3, "incarnation": 1 });
    let created = json!({ "type": "upgrade", "user": "ann", "state": "PENDING" });
    let cases = [
        ("request_created", request(created), "upgrade dc05 was created", Effect::Other),
        (
            "request_changed",
            request(json!({ "state": "RUNNING", "node": 2 })),
            "request dc05 runs on node 2",
            Effect::Runs,
        ),
        (
            "request_changed",
            request(json!({ "state": "SUSPENDED" })),
            "request dc05 waits for a node",
            Effect::Waits,
        ),
        ("request_paused", request(json!({ "by": "ann" })), "request dc05 was paused", Effect::Waits),
        ("request_timed_out", request(json!({})), "request dc05 timed out", Effect::Bad),
        ("request_ended", request(json!({ "state": "FAIL" })), "request dc05 failed", Effect::Bad),
        ("job_started", job(1, "RUNNING", Value::Null), "release-it of request dc05 started", Effect::Runs),
        (
            "job_ended",
            job(2, "COMPLETE", Value::Null),
            "release-it of request dc05 is complete, try 2",
            Effect::Good,
        ),
        (
            "job_decided",
            job(1, "RUNNING", decision(true, "")),
            "release-it of request dc05 was approved",
            Effect::Good,
        ),
        (
            "job_decided",
            job(2, "RUNNING", decision(false, "not today")),
            "release-it of request dc05 was rejected, try 2: not today",
            Effect::Bad,
        ),
        ("node_lost", node.clone(), "node 3 was lost", Effect::Bad),
        ("node_undrained", node.clone(), "node 3 takes work again", Effect::Good),
        ("node_moved", node, "node moved", Effect::Other),
        ("moon_rose", json!({}), "moon rose", Effect::Other),
    ];
    for (name, data, expected, effect) in cases {
        assert_eq!(told(name, data), (expected.to_owned(), effect), "{name}");
    }
}

#[test]
fn variables_and_tasks_have_sentences() {
    let task = |state: &str, failed: bool| {
        let cell = "cell-1";
        json!({ "task_guid": "t", "domain": "d", "state": state, "cell_id": cell, "failed": failed })
    };
    let cases = [
        (
            "variable_set",
            json!({ "name": "a", "revision": 4 }),
            "variable a was set, revision 4",
            Effect::Other,
        ),
        ("variable_deleted", json!({ "name": "a" }), "variable a was deleted", Effect::Other),
        ("task_changed", task("RUNNING", false), "task t runs on cell-1", Effect::Runs),
        ("task_changed", task("COMPLETED", true), "task t failed on cell-1", Effect::Bad),
        ("task_changed", task("COMPLETED", false), "task t is complete", Effect::Good),
    ];
    for (name, data, expected, effect) in cases {
        assert_eq!(told(name, data), (expected.to_owned(), effect), "{name}");
    }
}

#[test]
fn processes_and_their_instances_have_sentences() {
    let desired = |instances: u32| json!({ "process_guid": "web", "instances": instances });
    let actual = |state: &str, more: Value| {
        let mut lrp = json!({
            "process_guid": "web", "instance_guid": "", "cell_id": "", "domain": "d", "index": 1,
            "address": "",
            "ports": null, "state": state, "crash_count": 0, "since": 0, "evacuating": false,
            "modification_tag": { "epoch": "e", "index": 0 },
        });
        lrp.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        lrp
    };
    let waiting = actual("UNCLAIMED", json!({}));
    let changed = |after: Value| json!({ "actual_lrp_before": &waiting, "actual_lrp_after": after });
    let running = json!({
        "cell_id": "cell-1", "address": "10.0.0.1",
        "ports": [{ "container_port": 8080, "host_port": 61001 }],
    });
    let evacuating = json!({ "cell_id": "cell-2", "evacuating": true });
    let cases = [
        (
            "desired_lrp_created",
            json!({ "desired_lrp": desired(1) }),
            "web was created with 1 instance",
            Effect::Other,
        ),
        (
            "desired_lrp_changed",
            json!({ "desired_lrp_before": desired(2), "desired_lrp_after": desired(1) }),
            "web was changed: 2 → 1 instances",
            Effect::Other,
        ),
        (
            "actual_lrp_created",
            json!({ "actual_lrp": actual("UNCLAIMED", json!({})) }),
            "web/1 waits for a node",
            Effect::Waits,
        ),
        (
            "actual_lrp_changed",
            changed(actual("UNCLAIMED", json!({ "placement_error": "no room" }))),
            "web/1 has no node: no room",
            Effect::Bad,
        ),
        (
            "actual_lrp_changed",
            changed(actual("RUNNING", running)),
            "web/1 runs on cell-1 at 10.0.0.1 8080→61001",
            Effect::Good,
        ),
        (
            "actual_lrp_changed",
            changed(actual("CRASHED", json!({ "crash_count": 1, "crash_reason": "exit 137" }))),
            "web/1 crashed: exit 137",
            Effect::Bad,
        ),
        (
            "actual_lrp_changed",
            changed(actual("UNCLAIMED", json!({ "crash_count": 2, "crash_reason": "exit 42" }))),
            "web/1 crashed 2 times in a row: exit 42",
            Effect::Bad,
        ),
        (
            "actual_lrp_removed",
            json!({ "actual_lrp": actual("RUNNING", evacuating) }),
            "web/1 (evacuating) ended on cell-2",
            Effect::Stopped,
        ),
    ];
    for (name, data, expected, effect) in cases {
        assert_eq!(told(name, data), (expected.to_owned(), effect), "{name}");
    }
}

#[test]
fn updates_have_sentences() {
    let step = |step: &str, more: Value| {
        let mut data = json!({ "process_guid": "web", "domain": "shop", "version": 8, "step": step });
        data.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        data
    };
    let nothing = || json!({});
    let cases = [
        (step("begun", json!({ "by": "ann" })), "web began its update to version 8", Effect::Runs),
        (step("waiting", nothing()), "web waits for the promotion of version 8", Effect::Waits),
        (step("promoted", nothing()), "web continues its update to version 8", Effect::Runs),
        (step("complete", nothing()), "web runs version 8 everywhere", Effect::Good),
        (
            step("failed", json!({ "reason": "web/4 crashed three times", "back_to": 7 })),
            "web returns to version 7, because version 8 failed: web/4 crashed three times",
            Effect::Bad,
        ),
        (
            step("failed", json!({ "reason": "no cell has room" })),
            "web stopped its update to version 8: no cell has room",
            Effect::Bad,
        ),
        (step("frozen", nothing()), "lrp update", Effect::Other),
    ];
    for (data, expected, effect) in cases {
        assert_eq!(told("lrp_update", data), (expected.to_owned(), effect));
    }
    let lrp = |rootfs: &str| json!({ "process_guid": "web", "instances": 1, "rootfs": rootfs });
    let changed =
        json!({ "desired_lrp_before": lrp("preloaded:a"), "desired_lrp_after": lrp("preloaded:b") });
    assert_eq!(told("desired_lrp_changed", changed).0, "web was changed: new rootfs");
}

#[test]
fn only_events_of_an_lrp_name_a_process() {
    let lrp = json!({ "desired_lrp": { "process_guid": "web", "instances": 1 } }).to_string();
    assert_eq!(Sentence::of("desired_lrp_removed", &lrp).process(), Some("web"));
    assert_eq!(Sentence::of("node_lost", "{\"id\":3}").process(), None);
}
