//! `capstan event`.

use serde_json::{Value, json};

use crate::{
    failure::Exit,
    testing::{node, ok, run},
};

fn event(id: &str, name: &str, mut data: Value, by: Option<&str>) -> Value {
    data["at"] = json!("2026-11-20T14:05:00Z");
    json!({ "id": id, "event": name, "data": data, "by": by })
}

fn page(events: &[Value], next: Option<&str>) -> String {
    json!({ "events": events, "next": next, "newer": null }).to_string()
}

#[tokio::test]
async fn events_are_listed_in_words() {
    let of_job = |decision: Value| {
        let request = "dc05ckhcgadbs7q56bgg";
        let name = "release-it";
        json!({
            "request_id": request, "id": "aB3x", "name": name, "try": 2, "state": "RUNNING",
            "decision": decision,
        })
    };
    let decision = json!({ "approved": false, "by": "ann", "comment": "not today" });
    let task = json!({
        "task_guid": "t", "domain": "d", "state": "COMPLETED", "cell_id": "cell-1", "failed": true,
    });
    let events = [
        event("9-1", "moon_rose", json!({}), None),
        event("9-0", "job_decided", of_job(decision), Some("ann")),
        event("8-1", "job_started", of_job(Value::Null), None),
        event("8-0", "request_changed", json!({ "id": "dc05", "state": "RUNNING", "node": 2 }), None),
        event("7-1", "node_drained", json!({ "id": 3, "incarnation": 1 }), Some("bob")),
        event("7-0", "variable_set", json!({ "name": "a", "revision": 4 }), None),
        event("6-0", "task_changed", task, None),
    ];
    let node = node(vec![ok("accept: application/json", page(&events, Some("6-0")))]).await;
    let ran = run(&node, &["event", "ls", "--limit", "7"]).await;
    let rows: Vec<Vec<&str>> = ran.out.lines().map(|line| line.split_whitespace().collect()).collect();
    let shown: Vec<String> = rows[1..].iter().map(|row| [&row[..1], &row[7..]].concat().join(" ")).collect();
    let expected = [
        "9-1 moon rose -",
        "9-0 release-it of request dc05ckhcgadbs7q56bgg was rejected, try 2: not today ann",
        "8-1 release-it of request dc05ckhcgadbs7q56bgg started, try 2 -",
        "8-0 request dc05 runs on node 2 -",
        "7-1 node 3 was drained bob",
        "7-0 variable a was set, revision 4 -",
        "6-0 task t failed on cell-1 -",
    ];
    assert_eq!((shown, ran.exit), (expected.map(str::to_owned).to_vec(), Exit::Done), "{}", ran.out);
    assert_eq!(ran.err, "next: for older events use --before 6-0\n");
}

#[tokio::test]
async fn pages_are_read_up_to_the_limit() {
    let drained = |id: &str| event(id, "node_drained", json!({ "id": 3, "incarnation": 1 }), None);
    let filters = "kind=node%2Cjob&request=r&process=p";
    let call = |rest: &str| -> &'static str { format!("{filters}{rest} HTTP").leak() };
    let since = "&since=2026-11-20T13%3A17%3A00Z";
    let replies = vec![
        ok(call(&format!("&before=5-0{since}&node=3&limit=1")), page(&[drained("4-0")], Some("4-0"))),
        ok(call(&format!("&before=7-0{since}&node=3&limit=1")), page(&[], Some("5-0"))),
        ok(call(&format!("{since}&node=3&limit=2")), page(&[drained("9-0")], Some("7-0"))),
    ];
    let line = ["event", "ls", "--kind", "node,job", "--request", "r", "--process", "p", "--node", "3"];
    let ran = run(&node(replies).await, &[&line[..], &["--since", "1h", "--limit", "2"]].concat()).await;
    let ids: Vec<_> = ran.out.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!((ids, ran.exit), (vec!["ID", "9-0", "4-0"], Exit::Done), "{}", ran.err);

    let around = ok("events?at=2026-11-20T02%3A50%3A00Z&limit=50 ", page(&[drained("9-0")], Some("9-0")));
    let line = ["event", "ls", "--around", "2026-11-20 02:50", "-o", "json"];
    let ran = run(&node(vec![around]).await, &line).await;
    assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap()["next"], "9-0", "{}", ran.err);

    let none = node(vec![ok("GET ", page(&[], None))]).await;
    assert_eq!(run(&none, &["event", "ls"]).await.err, "no events\n");
}
