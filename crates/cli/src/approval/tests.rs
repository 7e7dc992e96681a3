//! `capstan approval`.

use serde_json::{Value, json};

use crate::{
    failure::Exit,
    testing::{node, ok, run},
};

fn waiting(job: &str, deadline: &Value) -> Value {
    json!({
        "request_id": "dc05ckhcgadbs7q56bgg", "type": "upgrade", "user": "", "job_id": job,
        "name": "release-it", "try": 1, "message": "Release it?", "since": "2026-11-20T13:57:00Z",
        "deadline": deadline,
    })
}

#[tokio::test]
async fn approvals_are_listed_with_the_command_that_decides() {
    let page = |approval: Value, next: Value| json!({ "approvals": [approval], "next": next }).to_string();
    let replies = || {
        vec![
            ok("approvals?after=7-x-y ", page(waiting("aB3y", &json!(null)), json!(null))),
            ok(
                "GET /cluster/v1/approvals ",
                page(waiting("aB3x", &json!("2026-11-20T14:57:00Z")), json!("7-x-y")),
            ),
        ]
    };
    let ran = run(&node(replies()).await, &["approval", "ls"]).await;
    let table = "\
ID                    REQUEST  USER  JOB   NAME        WAITS SINCE  TIMES OUT  QUESTION
dc05ckhcgadbs7q56bgg  upgrade  -     aB3x  release-it  20 min ago   in 40 min  Release it?
dc05ckhcgadbs7q56bgg  upgrade  -     aB3y  release-it  20 min ago   -          Release it?
";
    let squeezed = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!((squeezed(&ran.out), ran.exit), (squeezed(table), Exit::Done), "{}", ran.err);
    assert_eq!(ran.err, "next: capstan request approve dc05ckhcgadbs7q56bgg aB3x, or reject\n");
    let ran = run(&node(replies()).await, &["approval", "ls", "-o", "json"]).await;
    assert_eq!(serde_json::from_str::<Value>(&ran.out).unwrap()[1]["job_id"], "aB3y", "{}", ran.out);

    let none = node(vec![ok("GET ", json!({ "approvals": [], "next": null }).to_string())]).await;
    assert_eq!(run(&none, &["approval", "ls"]).await.err, "no job waits for approval\n");
}
