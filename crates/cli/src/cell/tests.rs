//! `capstan cell`.

use serde_json::{Value, json};

use crate::{
    failure::Exit,
    testing::{Reply, node, ok, run},
};

const CELL: &str = "GET /cluster/v1/cells/cell-2 ";
const DRAIN: &str = "POST /cluster/v1/nodes/2/drain ";

/// A cell. It has one task while it is open.
fn cell(state: &str, instances: u64) -> Value {
    let tasks = u64::from(state == "open");
    json!({
        "cell_id": "cell-2", "node": 2, "zone": "z1", "state": state,
        "capacity": {"memory_mb": 1024, "disk_mb": 2048, "containers": 256},
        "used": {"memory_mb": 100, "disk_mb": 0, "containers": instances + tasks}, "instances": instances, "tasks": tasks,
        "rootfs_providers": {"docker": [], "preloaded": ["host", "cflinuxfs2"]},
        "own_network": true, "unlimited": [{"limit": "cpu", "reason": "no controller"}],
    })
}

fn detail(state: &str, instances: u64) -> String {
    detail_of(state, instances, "")
}

/// As [`detail`], with instances whose replacements found no node.
fn detail_of(state: &str, instances: u64, error: &str) -> String {
    let mut cell = cell(state, instances);
    // The cell measured only the first instance.
    let usage = |index| (index == 0).then(|| json!({"memory_bytes": 41 << 20, "cpu_ms": 12_300}));
    let hosted = |index| {
        json!({"process_guid": "web", "index": index, "state": "RUNNING", "since": 1_795_184_040_000_000_000_i64,
            "evacuating": state == "evacuating", "replacement_error": error, "stopping": false,
            "usage": usage(index)})
    };
    cell["hosted"] = (0..instances).map(hosted).collect();
    cell["task_guids"] = if state == "open" { json!(["t1"]) } else { json!([]) };
    cell.to_string()
}

fn drained() -> Reply {
    Reply { call: DRAIN, status: "202 Accepted", body: json!({"id": 2, "draining": true}).to_string() }
}

#[tokio::test]
async fn cells_are_listed_with_the_resources_in_use() {
    let list = json!([cell("open", 1)]).to_string();
    let node = node(vec![ok("GET /cluster/v1/cells?", list)]).await;
    let ran = run(&node, &["cell", "ls"]).await;
    let expected = "\
CELL    NODE  ZONE  STATE  MEMORY           DISK           CONTAINERS  INSTANCES  TASKS  IMAGES  RESTART
cell-2     2  z1    open   100 of 1024 MiB  0 of 2048 MiB    2 of 256          1      1  yes
";
    assert_eq!((&*ran.out, ran.exit), (expected, Exit::Done));
    let ran = run(&node, &["cell", "ls", "-o", "json"]).await;
    assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap(), json!([cell("open", 1)]));
}

#[tokio::test]
async fn a_cell_is_shown_with_its_instances_and_tasks() {
    let node = node(vec![ok(CELL, detail("open", 2))]).await;
    let ran = run(&node, &["cell", "show", "cell-2"]).await;
    let expected = "\
cell         cell-2
node         2
zone         z1
state        open
memory       100 of 1024 MiB
disk         0 of 2048 MiB
containers   3 of 256
network      one for each instance, with loopback only
not limited  cpu: no controller
rootfs       docker:…, preloaded:host, preloaded:cflinuxfs2
instances    2
tasks        t1

GUID  INDEX  STATE  SINCE      MEMORY     CPU TIME  WHY
web       0  runs   3 min ago  41.00 MiB  12.3 s
web       1  runs   3 min ago  -          -
";
    assert_eq!(ran.out, expected);
    let ran = run(&node, &["cell", "show", "cell-9"]).await;
    assert_eq!(ran.exit, Exit::NotFound);
    assert!(ran.err.ends_with("next: capstan cell ls lists the nodes\n"), "{}", ran.err);
}

#[tokio::test]
async fn a_cell_shows_whether_its_node_has_kept_its_work_over_a_restart() {
    let restarted = |kept: u32, lost: u32| {
        let mut cell = cell("open", 14);
        cell["restarted"] = json!({"at": "2026-11-20T14:16:20Z", "kept": kept, "lost": lost});
        cell
    };
    let cases = [
        (restarted(15, 0), "its node restarted 40 s ago and kept all 15"),
        (restarted(12, 3), "its node restarted 40 s ago and kept 12 of 15"),
        (restarted(0, 0), "its node restarted 40 s ago"),
        (cell("away", 14), "its node restarts"),
    ];
    for (mut cell, expected) in cases {
        let list = ok("GET /cluster/v1/cells?", json!([cell]).to_string());
        cell["hosted"] = json!([]);
        cell["task_guids"] = json!([]);
        let node = node(vec![list, ok(CELL, cell.to_string())]).await;
        let listed = run(&node, &["cell", "ls"]).await.out;
        assert!(listed.ends_with(&format!("  {expected}\n")), "{listed}");
        let shown = run(&node, &["cell", "show", "cell-2"]).await.out;
        assert!(shown.contains(&format!("; {expected}\nmemory ")), "{shown}");
    }
}

#[tokio::test]
async fn a_cell_is_evacuated_by_draining_its_node() {
    let replies = vec![
        ok(CELL, detail("open", 2)),
        drained(),
        ok(CELL, detail("open", 2)),
        ok(CELL, detail("evacuating", 1)),
        ok(CELL, detail("evacuating", 0)),
    ];
    let ran = run(&node(replies).await, &["cell", "evacuate", "cell-2", "--wait"]).await;
    assert_eq!((&*ran.out, ran.exit), ("cell-2 is empty\n", Exit::Done));
    let expected = "\
cell-2 has 2 instances and 1 task left
cell-2 has 1 instance left
next: capstan node undrain 2 to let it take work again
";
    assert_eq!(ran.err, expected);
}

#[tokio::test]
async fn an_evacuation_names_instances_that_no_other_cell_takes() {
    let error = "insufficient resources: memory";
    let replies = vec![ok(CELL, detail("open", 1)), drained(), ok(CELL, detail_of("evacuating", 2, error))];
    let line = ["cell", "evacuate", "cell-2", "--wait", "--wait-max", "300ms"];
    let ran = run(&node(replies).await, &line).await;
    let expected = "\
cell-2 has 2 instances left
web/0 stays, since no other node takes it: insufficient resources: memory
web/1 stays, since no other node takes it: insufficient resources: memory
error: cell-2 still has 2 instances after 300ms; no other node takes web/0 (insufficient resources: memory), \
web/1 (insufficient resources: memory); no instance is stopped, and the evacuation continues
next: make room (capstan lrp explain web lists the missing resources), or capstan node undrain 2 to let cell-2 take \
work again
";
    assert_eq!((&*ran.err, ran.exit), (expected, Exit::Unknown));

    let still = node(vec![ok(CELL, detail_of("evacuating", 1, error))]).await;
    let shown = run(&still, &["cell", "show", "cell-2"]).await.out;
    let expected = "\
GUID  INDEX  STATE                            SINCE      MEMORY     CPU TIME  WHY
web       0  runs until another node runs it  3 min ago  41.00 MiB  12.3 s    no other node: \
insufficient resources: memory
";
    assert!(shown.ends_with(expected), "{shown}");
}

#[tokio::test]
async fn an_evacuation_continues_after_the_time_limit() {
    let node = node(vec![ok(CELL, detail("evacuating", 1)), drained()]).await;
    let line = ["cell", "evacuate", "cell-2", "--wait", "--wait-max", "300ms"];
    let ran = run(&node, &line).await;
    assert_eq!(ran.exit, Exit::Unknown);
    assert!(
        ran.err.contains("cell-2 still has 1 instance after 300ms; the evacuation continues"),
        "{}",
        ran.err
    );
}

#[tokio::test]
async fn an_evacuation_names_pinned_instances_and_does_not_wait_for_them() {
    let mut left: Value = serde_json::from_str(&detail("evacuating", 1)).unwrap();
    left["hosted"][0]["pinned"] = true.into();
    let body = json!({"id": 2, "draining": true, "pinned": ["web"]}).to_string();
    let node = node(vec![ok(CELL, left.to_string()), Reply { body, ..drained() }]).await;
    let ran = run(&node, &["cell", "evacuate", "cell-2", "--wait", "--wait-max", "5s"]).await;
    assert_eq!((&*ran.out, ran.exit), ("cell-2 has only pinned instances left\n", Exit::Done), "{}", ran.err);
    assert!(ran.err.starts_with("web stays, because it is pinned"), "{}", ran.err);
}

#[tokio::test]
async fn cells_are_selected_by_their_labels() {
    let mut worker = cell("open", 1);
    for (field, value) in
        [("name", json!("db-7")), ("kind", json!("worker")), ("labels", json!({"role": "db"}))]
    {
        worker[field] = value;
    }
    let unmatched =
        json!({ "machines": [], "next": null, "unmatched": "no machine matches role=bd; labels: role=db" });
    let node = node(vec![
        ok("GET /cluster/v1/machines?limit=1&where=role%3Dbd ", unmatched.to_string()),
        ok("GET /cluster/v1/machines?limit=1&where=role%3Ddb ", r#"{"machines":[],"next":null}"#),
        ok("GET /cluster/v1/cells?limit=1000&where=role%3Ddb ", json!([worker]).to_string()),
    ])
    .await;
    let ran = run(&node, &["cell", "ls", "--where", "role=db"]).await;
    assert!(ran.out.contains("RESTART  NAME  KIND    LABELS\n"), "{ran:?}");
    assert!(ran.out.ends_with("yes     -        db-7  worker  role=db\n"), "{ran:?}");
    let ran = run(&node, &["cell", "ls", "--where", "role=bd"]).await;
    assert!(ran.exit == Exit::NotFound && ran.err.contains("labels: role=db"), "{ran:?}");
}
