//! `capstan request`.

use serde_json::json;

use crate::{
    console::Terminal,
    failure::Exit,
    testing::{Reply, node, ok, run, run_on, run_with_input},
};

const ID: &str = "dc05ckj8di16o61bq710";
const GET: &str = "GET /api/v1/requests/dc05ckj8di16o61bq710 ";
const DETAIL: &str = "GET /cluster/v1/requests/dc05ckj8di16o61bq710 ";
const OUTLINE: &str = "GET /cluster/v1/requests/dc05ckj8di16o61bq710/outline ";
const TRIES: &str = "GET /cluster/v1/requests/dc05ckj8di16o61bq710/tries ";
const LOG: &str = "GET /api/v1/requests/dc05ckj8di16o61bq710/log ";
const RUNNING: &str = "GET /api/v1/status/running?requestId=dc05ckj8di16o61bq710 ";
const LIST: &str = "GET /api/v1/request-list";
const CREATE: &str = "POST /api/v1/requests ";

/// A request of three jobs in the given state (a number) with as many of them complete.
fn request(state: u8, finished_jobs: u64) -> String {
    let over = matches!(state, 3 | 4 | 6);
    let job = |id: &str, name: &str, kind: &str, state: u8| {
        json!({"id": id, "name": name, "type": kind, "state": state, "retry": 2, "retryWait": "1s",
            "sequenceId": "aaaa", "sequenceRetry": 0})
    };
    json!({
        "id": ID, "type": "sleeper", "state": state, "user": "",
        "args": [
            {"Pos": 0, "Name": "ms", "Desc": "", "Type": "required", "Given": true, "Default": null, "Value": "300"},
            {"Pos": 0, "Name": "note", "Desc": "", "Type": "optional", "Given": false, "Default": "", "Value": "a\tb"},
        ],
        "createdAt": "2026-11-20T14:16:50Z", "startedAt": "2026-11-20T14:16:50.5Z",
        "finishedAt": over.then_some("2026-11-20T14:16:52.9Z"),
        "JobChain": {
            "requestId": ID,
            "jobs": {
                "aaaa": job("aaaa", "begin", "noop", 3),
                "cccc": job("cccc", "nap", "sleep", if over { 3 } else { 1 }),
                "bbbb": job("bbbb", "end", "noop", if over { 3 } else { 1 }),
            },
            "adjacencyList": {"aaaa": ["cccc"], "cccc": ["bbbb"]}, "state": state, "finishedJobs": finished_jobs,
        },
        "totalJobs": 3, "finishedJobs": finished_jobs,
    })
    .to_string()
}

fn running(finished_jobs: u64) -> String {
    let mut request: serde_json::Value = serde_json::from_str(&request(2, finished_jobs)).unwrap();
    request.as_object_mut().unwrap().remove("JobChain");
    let job = json!({"requestId": ID, "jobId": "cccc", "type": "sleep", "name": "nap",
        "startedAt": 1_795_184_218_000_000_000_u64, "state": 2, "status": "sleeping", "try": 2});
    json!({"jobs": [job], "requests": {ID: request}}).to_string()
}

fn log() -> String {
    let entry = |job: &str, name: &str, kind: &str, state: u8, at: u64, error: &str, stderr: &str| {
        json!({"requestId": ID, "jobId": job, "try": 1, "name": name, "type": kind, "startedAt": at,
            "finishedAt": at + 300_000_000, "state": state, "exit": u8::from(state == 4), "error": error,
            "stdout": "", "stderr": stderr})
    };
    json!([
        entry("cccc", "nap", "sleep", 4, 2_000_000_000, "exit status 1", "no such file\n\u{1b}[31mred\n"),
        entry("aaaa", "begin", "noop", 3, 1_000_000_000, "", ""),
    ])
    .to_string()
}

fn list() -> String {
    let arg = json!({"Pos": 0, "Name": "ms", "Desc": "how long", "Type": "required", "Given": false,
        "Default": null, "Value": null});
    json!([{"Name": "sleeper", "Args": [arg]}]).to_string()
}

#[tokio::test]
async fn start_sends_the_args_and_prints_the_id() {
    let created = Reply { call: CREATE, status: "201 Created", body: request(1, 0) };
    let node =
        node(vec![Reply { call: r#"{"type":"sleeper","args":{"ms":"300"}}"#, ..created }, ok(LIST, list())])
            .await;
    let ran = run(&node, &["request", "start", "sleeper", "ms=300"]).await;
    assert_eq!(ran.out, format!("started sleeper request {ID}\n"));
    assert_eq!((ran.err, ran.exit), (format!("next: capstan request wait {ID}\n"), Exit::Done));
}

#[tokio::test]
async fn start_with_a_missing_arg_sends_nothing_and_explains() {
    let node = node(vec![ok(LIST, list())]).await;
    let ran = run(&node, &["request", "start", "sleeper"]).await;
    let expected = "\
error: sleeper needs ms
args of sleeper (* required):
  * ms  how long
next: capstan request start sleeper ms=...
";
    assert_eq!((ran.err.as_str(), ran.exit), (expected, Exit::Usage));
}

#[tokio::test]
async fn wait_prints_progress_and_the_result() {
    let nothing = r#"{"jobs":[],"requests":{}}"#;
    let node = node(vec![
        ok(RUNNING, running(1)),
        ok(RUNNING, running(1).replace("sleeping", "(waiting for approval)")),
        ok(RUNNING, running(2)),
        ok(RUNNING, nothing),
        ok(GET, request(3, 3)),
    ])
    .await;
    let ran = run(&node, &["request", "wait", ID]).await;
    assert_eq!((ran.out, ran.exit), (format!("{ID} COMPLETE, 3 of 3 jobs, 2.4 s\n"), Exit::Done));
    let steps: Vec<&str> = ran.err.lines().map(|line| line.rsplit_once(',').unwrap().0).collect();
    let expected =
        ["RUNNING, 1 of 3 jobs", "RUNNING (waiting for approval), 1 of 3 jobs", "RUNNING, 2 of 3 jobs"];
    assert_eq!(steps, expected);
}

#[tokio::test]
async fn wait_for_a_failed_request_prints_the_reason_and_exits_with_1() {
    let nothing = r#"{"jobs":[],"requests":{}}"#;
    let node = node(vec![ok(RUNNING, nothing), ok(LOG, log()), ok(GET, request(4, 1))]).await;
    let ran = run(&node, &["request", "wait", ID]).await;
    assert_eq!((ran.out, ran.exit), (format!("{ID} FAIL, 1 of 3 jobs, 2.4 s\n"), Exit::Refused));
    let expected = format!(
        "job nap (cccc) failed in try 1: exit status 1\n  no such file\n  \\u{{1b}}[31mred\n\
         next: capstan request log {ID}\n"
    );
    assert_eq!(ran.err, expected);
}

#[tokio::test]
async fn wait_survives_an_unavailable_cluster() {
    let unavailable = Reply {
        call: RUNNING,
        status: "503 Service Unavailable",
        body: r#"{"message":"no leader"}"#.to_owned(),
    };
    let nothing = r#"{"jobs":[],"requests":{}}"#;
    let mut replies = vec![ok(RUNNING, running(1))];
    // More responses than one call waits for: the calls of this test end after 300 ms, or about five attempts.
    replies.extend(vec![unavailable; 16]);
    replies.extend([ok(RUNNING, nothing), ok(GET, request(3, 3))]);
    let ran = run(&node(replies).await, &["request", "wait", ID, "--timeout", "300ms"]).await;
    assert_eq!(ran.exit, Exit::Done, "{}", ran.err);
    assert_eq!(ran.err.lines().filter(|line| *line == "no node responds; still waiting").count(), 1);
}

#[tokio::test]
async fn show_lists_the_jobs_in_order_with_their_status() {
    let detail = super::tests_control::detail(ID, "RUNNING").to_string();
    let node = node(vec![ok(RUNNING, running(1)), ok(GET, request(2, 1)), ok(DETAIL, detail)]).await;
    let ran = run(&node, &["request", "show", ID]).await;
    let expected = "\
id        dc05ckj8di16o61bq710
request   sleeper
state     RUNNING
user      -
created   2026-11-20 14:16:50 UTC (10 s ago)
started   2026-11-20 14:16:50 UTC (9 s ago)
finished  -
took      9.5 s
jobs      1 of 3 complete
node      -

ARG   VALUE  KIND
ms    300    required
note  a\\tb   optional, default

JOB   NAME   TYPE   STATE     TRY     FOR    STATUS
aaaa  begin  noop   COMPLETE  -       -
cccc  nap    sleep  RUNNING   2 of 3  2.0 s  sleeping
bbbb  end    noop   PENDING   -       -
";
    assert_eq!((ran.out.as_str(), ran.err.as_str(), ran.exit), (expected, "", Exit::Done));
}

/// A list of 14 hosts, of which one has failed, between a job and a sequence that has not begun.
fn outline() -> String {
    let job = |id: &str, name: &str, state: &str| json!({"id": id, "kind": "job", "name": name, "called": "sleep", "state": state});
    let host = |number: u32| {
        let id = format!("h{number:03}");
        let name = format!("db-{number}");
        let mut host = json!({"id": id, "kind": "sequence", "name": "hosts", "called": "host",
            "element": {"host": name}, "state": "COMPLETE", "counts": {"COMPLETE": 3}});
        if number == 13 {
            let mut last = job("bbbb", "check", "PENDING");
            last["waits"] = json!({"reason": "jobs", "jobs": ["start"]});
            host["state"] = json!("FAIL");
            host["counts"] = json!({"COMPLETE": 1, "FAIL": 1, "PENDING": 1});
            host["items"] = json!([job("aaaa", "stop", "COMPLETE"), job("cccc", "start", "FAIL"), last]);
        }
        host
    };
    let hosts: Vec<_> = (1..=14).map(host).collect();
    json!({"counts": {"COMPLETE": 41, "FAIL": 1, "PENDING": 4}, "items": [
        job("dddd", "check", "COMPLETE"),
        {"id": "hhhh", "kind": "repeat", "name": "hosts", "called": "host", "state": "FAIL",
            "parallel": 2, "counts": {"COMPLETE": 40, "FAIL": 1, "PENDING": 1}, "items": hosts},
        {"id": "eeee", "kind": "sequence", "name": "cleanup", "called": "tidy", "state": "PENDING",
            "counts": {"PENDING": 3}, "items": [job("ffff", "remove", "PENDING")]},
    ]})
    .to_string()
}

#[tokio::test]
async fn show_opens_the_steps_with_problems() {
    let tried = |try_no: u32, exit: u32, error: &str| {
        json!({"job": "cccc", "try": try_no, "state": "FAIL", "exit": exit, "error": error, "node": 1,
            "started_at": "2026-11-20T14:16:51Z", "finished_at": "2026-11-20T14:16:52Z"})
    };
    let tries = json!([tried(1, 1, "older"), tried(2, 7, "no such unit\nnor another")]).to_string();
    let detail = super::tests_control::detail(ID, "FAIL").to_string();
    let replies = vec![ok(GET, request(4, 1)), ok(DETAIL, detail), ok(OUTLINE, outline()), ok(TRIES, tries)];
    let node = node(replies).await;
    let ran = run(&node, &["request", "show", ID]).await;
    let lines: Vec<String> =
        ran.out.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    assert!(lines.contains(&"jobs 41 of 46 complete".to_owned()), "{}", ran.out);
    let head = lines.iter().position(|line| line == "JOB STEP TYPE STATE TRY FOR STATUS").expect("a table");
    let mut expected = vec![
        "dddd check sleep COMPLETE - -".to_owned(),
        "- hosts × 14 host FAIL - - 40 of 42 complete, 1 failed".to_owned(),
    ];
    expected.extend((1..=11).map(|host| format!("- db-{host} host COMPLETE - - 3 of 3 complete")));
    expected.extend(
        [
            "- db-13 host FAIL - - 1 of 3 complete, 1 failed",
            "aaaa stop sleep COMPLETE - -",
            "cccc start sleep FAIL 2 of 3 - no such unit",
            "bbbb check sleep PENDING - - waits for start",
            "- 2 more - - - 6 of 6 complete",
            "- cleanup tidy PENDING - - 0 of 3 complete",
        ]
        .map(str::to_owned),
    );
    assert_eq!(lines[head + 1..], expected);
    let notes = format!("42 jobs not shown; use --all to show all\nnext: capstan request log {ID}\n");
    assert_eq!((ran.err, ran.exit), (notes, Exit::Done));

    let all = run(&node, &["request", "show", ID, "--all"]).await;
    assert!(all.out.contains("jobs      1 of 3 complete\n"), "{}", all.out);
    assert!(all.out.contains("aaaa  begin  noop   COMPLETE"), "{}", all.out);
}

#[tokio::test]
async fn log_is_sorted_by_time_and_escaped_on_a_terminal() {
    let node = node(vec![ok(LOG, log())]).await;
    let terminal = Terminal { out: true, ..Terminal::default() };
    let ran = run_on(terminal, &node, &["request", "log", ID]).await;
    let expected = "\
nap (cccc, sleep) try 1: FAIL, exit 1, 300 ms
  error  | exit status 1
  stderr | no such file
  stderr | \\u{1b}[31mred
";
    assert_eq!((ran.out.as_str(), ran.err.as_str()), (expected, ""));

    let alias = run_on(Terminal { out: true, ..Terminal::default() }, &node, &["request", "logs", ID]).await;
    assert_eq!(alias.out, expected);

    let all = run(&node, &["request", "log", ID, "--all"]).await;
    assert!(all.out.starts_with("begin (aaaa, noop) try 1: COMPLETE"), "{}", all.out);
    assert!(all.out.contains("\u{1b}[31mred"), "a file gets the output unchanged");

    let none = run(&node, &["request", "log", ID, "--job", "other"]).await;
    assert_eq!(none.exit, Exit::NotFound);
}

#[tokio::test]
async fn log_follows_running_jobs_until_the_request_ends() {
    const LIVE: &str = "GET /api/v1/status/running?consistency=stale&requestId=dc05ckj8di16o61bq710 ";
    const OUTPUT: &str = "GET /cluster/v1/requests/dc05ckj8di16o61bq710/jobs/cccc/output?try=2&follow=true ";
    let line = |at: Option<&str>, text: &str| json!({"at": at, "stream": "stdout", "text": text}).to_string();
    let output = [line(Some("2026-11-20T14:16:59Z"), "one"), String::new(), line(None, "two")].join("\n");
    // The second try ends while the command follows it.
    let mut ended: serde_json::Value = serde_json::from_str(&log()).unwrap();
    let mut second = ended[0].clone();
    second["try"] = json!(2);
    second["state"] = json!(3);
    second["startedAt"] = json!(3_000_000_000_u64);
    second["finishedAt"] = json!(5_500_000_000_u64);
    for (member, text) in [("stdout", "one\ntwo"), ("stderr", ""), ("error", "")] {
        second[member] = json!(text);
    }
    second["exit"] = json!(0);
    ended.as_array_mut().unwrap().push(second);
    let replies = vec![
        ok(LOG, log()),
        ok(LOG, ended.to_string()),
        ok(LIVE, running(1)),
        ok(LIVE, r#"{"jobs":[],"requests":{}}"#),
        ok(OUTPUT, output.clone() + "\n"),
        ok(GET, request(3, 3)),
    ];
    let terminal = Terminal { out: true, ..Terminal::default() };
    let ran =
        run_on(terminal, &node(replies.clone()).await, &["request", "log", ID, "nap", "--follow"]).await;
    let expected = "\
nap (cccc, sleep) try 1: FAIL, exit 1, 300 ms
  error  | exit status 1
  stderr | no such file
  stderr | \\u{1b}[31mred
nap (cccc, sleep) try 2
  stdout | one
  stdout | two
nap (cccc, sleep) try 2: COMPLETE, exit 0, 2.5 s
";
    assert_eq!((ran.out.as_str(), ran.err.as_str(), ran.exit), (expected, "", Exit::Done));

    let mut broken = replies.clone();
    broken[4] = ok(OUTPUT, line(None, "one") + "\n{\n");
    broken.push(ok("GET /cluster/v1/requests/dc05ckj8di16o61bq710/jobs/cccc/output?try=2 ", output + "\n"));
    let ran = run(&node(broken).await, &["request", "log", ID, "nap", "--follow", "--raw"]).await;
    assert!(ran.out.ends_with("red\none\ntwo\n") && ran.exit == Exit::Done, "{}{}", ran.out, ran.err);
    assert_eq!(ran.err, "reconnecting to the output of nap\n");

    let ran = run(&node(replies).await, &["request", "log", ID, "--follow", "-o", "json"]).await;
    let lines: Vec<serde_json::Value> =
        ran.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let shown: Vec<_> =
        lines.iter().map(|line| (line["try"].as_u64().unwrap(), line["text"].as_str().unwrap())).collect();
    let expected = [(1, "no such file"), (1, "\u{1b}[31mred"), (2, "one"), (2, "two")];
    assert_eq!(shown, expected, "{}", ran.err);
    assert_eq!(lines[2]["at"], "2026-11-20T14:16:59Z");
}

#[tokio::test]
async fn ls_sends_the_filters_and_draws_a_table() {
    let call = "GET /api/v1/requests?state=FAIL&state=COMPLETE&since=2026-11-20T12%3A17%3A00Z&limit=20 ";
    let found = format!("[{}]", request(3, 3));
    let ran = run(
        &node(vec![ok(call, found)]).await,
        &["request", "ls", "--state", "fail,COMPLETE", "--since", "2h"],
    )
    .await;
    let expected = "\
ID                    REQUEST  USER  STATE     JOBS    CREATED   TOOK
dc05ckj8di16o61bq710  sleeper  -     COMPLETE  3 of 3  10 s ago  2.4 s
";
    assert_eq!((ran.out.as_str(), ran.err.as_str(), ran.exit), (expected, "", Exit::Done));
}

#[tokio::test]
async fn stop_prints_the_new_state() {
    let stop = "PUT /api/v1/requests/dc05ckj8di16o61bq710/stop ";
    for (state, expected) in [
        (6, format!("stopped {ID}\n")),
        (3, format!("{ID} had already ended: COMPLETE\n")),
        (2, format!("stopping {ID}; capstan request wait {ID} waits for its end\n")),
    ] {
        let node = node(vec![ok(stop, ""), ok(GET, request(state, 1))]).await;
        let ran = run(&node, &["request", "stop", ID]).await;
        assert_eq!((ran.out, ran.exit), (expected, Exit::Done));
    }
}

#[tokio::test]
async fn an_unknown_request_is_not_found() {
    let missing = Reply {
        call: GET,
        status: "404 Not Found",
        body: format!(r#"{{"message":"request {ID} not found","requestId":"","httpStatus":404}}"#),
    };
    let ran = run(&node(vec![missing]).await, &["request", "show", ID]).await;
    assert_eq!(ran.exit, Exit::NotFound);
    assert!(ran.err.ends_with("next: capstan request ls lists the newest requests\n"), "{}", ran.err);
}

#[tokio::test]
async fn a_type_instead_of_an_id_points_to_its_requests() {
    let missing = Reply {
        call: "GET /api/v1/requests/deploy-shop/log ",
        status: "404 Not Found",
        body: r#"{"message":"request deploy-shop not found","requestId":"","httpStatus":404}"#.to_owned(),
    };
    let ran = run(&node(vec![missing]).await, &["request", "log", "deploy-shop"]).await;
    assert_eq!(ran.exit, Exit::NotFound);
    let next = "next: capstan request ls --type deploy-shop lists the ids of that request type\n";
    assert!(ran.err.ends_with(next), "{}", ran.err);
}

#[tokio::test]
async fn running_shows_jobs_with_their_status() {
    let node = node(vec![ok(RUNNING, running(1))]).await;
    let ran = run(&node, &["request", "running", ID]).await;
    let lines: Vec<Vec<&str>> = ran.out.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0].join(" "), "ID REQUEST DONE JOB TYPE TRY RUNS FOR STATUS");
    assert_eq!(lines[1].join(" "), format!("{ID} sleeper 1 of 3 nap sleep 2 2.0 s sleeping"));
    assert_eq!(ran.exit, Exit::Done);
}

#[tokio::test]
async fn running_without_jobs_prints_only_a_note() {
    let node = node(vec![ok("GET /api/v1/status/running ", r#"{"jobs":[],"requests":{}}"#)]).await;
    let ran = run(&node, &["request", "running"]).await;
    assert_eq!((ran.out.as_str(), ran.err.as_str(), ran.exit), ("", "no running jobs\n", Exit::Done));
}

const TERMINAL: Terminal =
    Terminal { input: true, out: true, err: true, out_colour: false, err_colour: false };

#[tokio::test]
async fn start_asks_for_missing_args_until_one_is_entered() {
    let node =
        node(vec![ok(LIST, list()), ok(CREATE, request(2, 0)), ok(r#""ms":"25""#, request(2, 0))]).await;
    let ran = run_with_input("\n25\n", TERMINAL, &node, &["request", "start", "sleeper"]).await;
    assert!(ran.err.starts_with("# how long\nms=ms="), "{}", ran.err);
    assert_eq!((ran.out, ran.exit), (format!("started sleeper request {ID}\n"), Exit::Done));
}

#[tokio::test]
async fn start_without_an_answer_starts_nothing() {
    let node = node(vec![ok(LIST, list())]).await;
    let ran = run_with_input("\n", TERMINAL, &node, &["request", "start", "sleeper"]).await;
    let error = ran.err.lines().find(|line| line.contains("sleeper needs ms, and nothing was entered"));
    assert!(error.is_some_and(|line| !line.contains("ms=ms=")), "{}", ran.err);
    assert_eq!(ran.exit, Exit::Usage);
}

/// A page of the list, with the cursor of the next.
fn page(call: &'static str, ids: &[&str], next: Option<&str>) -> Reply {
    let request = |id: &&str| {
        json!({"id": id, "type": "sleeper", "state": 3, "user": "", "createdAt": "2026-11-20T14:16:50Z",
            "startedAt": null, "finishedAt": null, "totalJobs": 3, "finishedJobs": 3})
    };
    let status = match next {
        Some(next) => format!("200 OK\r\nX-Capstan-Next: {next}"),
        None => "200 OK".to_owned(),
    };
    let body = json!(ids.iter().map(request).collect::<Vec<_>>()).to_string();
    Reply { call, status: status.leak(), body }
}

#[tokio::test]
async fn ls_reads_pages_up_to_the_limit() {
    let node = node(vec![
        page("GET /api/v1/requests?limit=1000&offset=2 ", &["a", "b"], Some("7-b")),
        page("GET /api/v1/requests?limit=1000&after=7-b ", &["c"], None),
        page("GET /api/v1/requests?state=FAIL&limit=2&after=6-x ", &["d", "e"], Some("5-e")),
    ])
    .await;
    let ran = run(&node, &["request", "ls", "--limit", "0", "--offset", "2"]).await;
    let shown: Vec<&str> = ran.out.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(shown, ["ID", "a", "b", "c"]);
    assert_eq!((ran.err.as_str(), ran.exit), ("", Exit::Done));
    let line = ["request", "ls", "--state", "fail", "--limit", "2", "--after", "6-x", "-o", "json"];
    let ran = run(&node, &line).await;
    assert_eq!(serde_json::from_str::<serde_json::Value>(&ran.out).unwrap().as_array().unwrap().len(), 2);
    assert_eq!(ran.err, "for older requests add --after 5-e\n");
}

#[tokio::test]
async fn export_writes_lines_unchanged() {
    let lines = "{\"cursor\":\"7-b\",\"id\":\"b\"}\n{\"cursor\":\"6-a\",\"id\":\"a\"}\n";
    let node = node(vec![ok("GET /cluster/v1/requests/export?type=t&logs=true ", lines)]).await;
    let ran = run(&node, &["request", "export", "--type", "t", "--with-logs"]).await;
    assert_eq!((ran.out.as_str(), ran.err.as_str(), ran.exit), (lines, "2 requests\n", Exit::Done));
}

#[tokio::test]
async fn an_export_that_breaks_off_suggests_how_to_continue() {
    let cut = "{\"cursor\":\"7-b\",\"id\":\"b\"}\n{\"cursor\":\"6-a\",";
    let node = node(vec![ok("GET /cluster/v1/requests/export ", cut)]).await;
    let ran = run(&node, &["request", "export"]).await;
    assert_eq!(ran.out, "{\"cursor\":\"7-b\",\"id\":\"b\"}\n", "whole lines only");
    assert_eq!(ran.exit, Exit::Unavailable);
    let next = "next: repeat it with --after 7-b for the rest; all lines so far are complete\n";
    assert!(ran.err.ends_with(next), "{}", ran.err);
}

#[tokio::test]
async fn all_commands_count_the_jobs_of_the_outline() {
    let mut retry = super::tests_control::detail(ID, "RUNNING");
    let kept =
        |id| json!({"id": id, "name": "n", "type": "noop", "state": "COMPLETE", "try": 0, "kept": true});
    // The second job begins a group.
    retry["jobs"] = json!([kept("dddd"), kept("hhhh")]);
    let replies = vec![
        ok(RUNNING, running(1)),
        ok(RUNNING, r#"{"jobs":[],"requests":{}}"#),
        ok(GET, request(3, 3)),
        ok("GET /api/v1/requests?", format!("[{}]", request(3, 3))),
        ok("/retry ", retry.to_string()),
        ok(OUTLINE, outline()),
    ];
    for (line, expected) in [
        (&["request", "ls"][..], "41 of 46"),
        (&["request", "running", ID], "41 of 46"),
        (&["request", "wait", ID], "COMPLETE, 41 of 46 jobs"),
        (&["request", "retry", ID], ": 1 of 46 jobs kept"),
    ] {
        let ran = run(&node(replies.clone()).await, line).await;
        assert!(ran.out.contains(expected) && !ran.err.contains("of 3 jobs"), "{ran:?}");
    }
}

#[tokio::test]
async fn names_in_specs_are_quoted_in_the_next_step() {
    let node = node(vec![ok(LIST, list().replace("\"ms\"", "\"$(x)\"").replace("sleeper", "a;b"))]).await;
    let ran = run(&node, &["request", "start", "a;b"]).await;
    assert!(ran.err.ends_with("next: capstan request start 'a;b' '$(x)=...'\n"), "{}", ran.err);
    let ran = run(&node, &["request", "start", "other"]).await;
    assert!(ran.err.ends_with("next: start one of: 'a;b'\n"), "{}", ran.err);
}

#[tokio::test]
async fn an_export_is_escaped_only_on_a_terminal() {
    let line = "{\"a\":\"\u{9b}\u{202e}\"}\n";
    let node = node(vec![ok("export", line)]).await;
    assert_eq!(run(&node, &["request", "export"]).await.out, line);
    let shown = run_on(Terminal { out: true, ..Terminal::default() }, &node, &["request", "export"]).await;
    assert_eq!(shown.out, "{\"a\":\"\\u009b\\u202e\"}\n");
}
