//! Makes one of everything that State and the archive can hold. Waiting work has a wait of ten years, so that
//! it still waits when a later program opens the data.
//!
//! The specs are those in the data of version 1, and one more.

use serde_json::{Map, Value, json};

use crate::{cluster::compat::Caller, harness::until};

const TEN_YEARS_SECS: u64 = 3_650 * 24 * 3_600;
const YEAR_SECS: u64 = 365 * 24 * 3_600;

const SETTINGS: [(&str, &str); 11] = [
    ("archive_days", "3650"),
    ("archive_requests_max", "100000"),
    ("artifact_days", "3650"),
    ("event_days", "3650"),
    ("events_max", "100000"),
    ("idempotency_hours", "168"),
    ("variables_max", "6000"),
    ("voters", "3"),
    ("voter_silent_minutes", "60"),
    ("forget_after_hours", "8760"),
    ("plain_http", "loopback"),
];

/// Only node 2 has the job type of the last job.
const BOUND: &str = "\
sequences:
  bound:
    request: true
    nodes:
      ask: {category: job, type: approval, deps: []}
      there: {category: job, type: only-two, deps: [ask]}
";

/// Changes settings, and requires tokens. Returns a caller with the role `operator`.
pub(super) async fn rules(admin: &Caller) -> Caller {
    for (name, value) in SETTINGS {
        admin.done("PUT", &format!("/cluster/v1/settings/{name}"), value).await;
    }
    let policy =
        json!({ "required": true, "admin_roles": ["admin", "platform"], "confine_monitoring": true });
    admin.done("PATCH", "/cluster/v1/auth", policy).await;
    let (_, token) = token(admin, "ann", &["operator", "oncall"]).await;
    Caller { token, ..admin.clone() }
}

/// Creates a token. Returns its id and the token.
pub(super) async fn token(admin: &Caller, name: &str, roles: &[&str]) -> (String, String) {
    let create = json!({ "name": name, "roles": roles, "expires_in_seconds": TEN_YEARS_SECS });
    let created = admin.done("POST", "/cluster/v1/auth/tokens", create).await;
    (text(&created["id"]), text(&created["token"]))
}

/// Sets and removes variables. `round` names one of them.
pub(super) async fn variables(caller: &Caller, round: &str) {
    let values = [(round, "Größe 🦀"), ("changed", "first"), ("changed", round), ("removed", "x")];
    for (name, value) in values {
        caller.done("PUT", &format!("/cluster/v1/variables/{name}"), value).await;
    }
    caller.done("DELETE", "/cluster/v1/variables/removed", "").await;
    let key = [("Idempotency-Key", round)];
    caller.done_with("PUT", "/cluster/v1/variables/once", &key, "once").await;
}

/// Makes requests that end in every possible way. Returns one with several kinds of output, one that was
/// approved, and one that has failed and was retried.
pub(super) async fn ended_requests(caller: &Caller) -> [String; 3] {
    let outputs = start(caller, "outputs", json!({})).await;
    let stopped = start(caller, "sleep", json!({ "ms": "600000" })).await;
    caller.done("PUT", &format!("/api/v1/requests/{stopped}/stop"), "").await;
    let too_long = start(caller, "out-of-time", json!({})).await;
    let try_too_long = start(caller, "try-out-of-time", json!({})).await;
    let args: Map<String, Value> =
        (0..40).map(|n| (format!("a{n:02}"), json!(format!("value {n}")))).collect();
    let many_args = start(caller, "many-args", Value::Object(args)).await;

    let approved = start(caller, "ask", json!({})).await;
    decide(caller, &approved, "ask", ("approve", "sieht gut aus: Größe 🦀")).await;
    let rejected = start(caller, "ask", json!({ "question": "<&> nothing?" })).await;
    decide(caller, &rejected, "ask", ("reject", "")).await;

    let failed = start(caller, "compare", json!({ "condition": "1 = 2", "left": "x".repeat(100) })).await;
    in_state(caller, &failed, "FAIL").await;
    let failed_again = retry(caller, &failed, json!({})).await;
    let corrected = retry(caller, &failed, json!({ "condition": "2 = 2" })).await;
    for (request, state) in [
        (&outputs, "COMPLETE"),
        (&stopped, "STOPPED"),
        (&too_long, "FAIL"),
        (&try_too_long, "FAIL"),
        (&many_args, "COMPLETE"),
        (&approved, "COMPLETE"),
        (&rejected, "FAIL"),
        (&failed_again, "FAIL"),
        (&corrected, "COMPLETE"),
    ] {
        in_state(caller, request, state).await;
    }
    [outputs, approved, failed]
}

/// Starts requests that only node 2 can run, through that node. Returns one that has failed, and one that
/// waits for a decision.
pub(super) async fn requests_for_node_2(caller: &Caller) -> [String; 2] {
    push(caller, &[("bound.yaml", BOUND)]).await;
    let failed = start(caller, "only-there", json!({})).await;
    in_state(caller, &failed, "FAIL").await;
    let bound = start(caller, "bound", json!({})).await;
    in_state(caller, &bound, "RUNNING").await;
    [failed, bound]
}

/// Adds files to the current specs.
pub(super) async fn push(caller: &Caller, added: &[(&str, &str)]) {
    let specs = caller.get("/cluster/v1/specs/current").await;
    let mut files = specs["files"].as_array().expect("specs have files").clone();
    files.extend(added.iter().map(|(path, text)| json!({ "path": path, "text": text })));
    let current = format!("\"{}\"", text(&specs["version"]));
    caller.done_with("PUT", "/cluster/v1/specs", &[("If-Match", &current)], json!({ "files": files })).await;
}

/// Returns to the first specs.
pub(super) async fn revert_specs(admin: &Caller) {
    let specs = admin.get("/cluster/v1/specs").await;
    let versions = specs["versions"].as_array().expect("a list of specs");
    let first = versions.last().expect("the cluster has specs");
    let path = format!("/cluster/v1/specs/{}/revert", text(&first["version"]));
    let current = format!("\"{}\"", text(&specs["current"]));
    admin.done_with("POST", &path, &[("If-Match", &current)], "").await;
}

/// Starts requests that wait for a person, a node or a time, and one that runs. The node that could run a
/// retry of `failed_there` is drained. Returns those that are the same after a restart of their nodes.
pub(super) async fn waiting_requests(caller: &Caller, failed_there: &str) -> [String; 4] {
    retry(caller, failed_there, json!({})).await;
    start(caller, "sleep", json!({ "ms": (TEN_YEARS_SECS * 1_000).to_string() })).await;
    for kind in ["job-waits", "sequence-waits"] {
        start(caller, kind, json!({})).await;
    }
    let asks = start(caller, "ask", json!({})).await;
    let paused = start(caller, "pausable", json!({})).await;
    caller.done("PUT", &format!("/cluster/v1/requests/{paused}/pause"), "").await;
    let fan = start(caller, "fan", json!({ "hosts": ["one", "two", "three", "four"] })).await;
    decide(caller, &fan, "ask", ("approve", "one of four")).await;
    let half_done = start(caller, "half-done", json!({})).await;
    decide(caller, &half_done, "rejected", ("reject", "not this")).await;

    until("two jobs to wait for their next try", async || {
        let running = caller.get("/api/v1/status/running").await;
        let is_retry = |job: &&Value| job["status"].as_str().is_some_and(|status| status.contains("retry"));
        (running["jobs"].as_array()?.iter().filter(is_retry).count() == 2).then_some(())
    })
    .await;
    let path = format!("/cluster/v1/requests/{paused}");
    until("the running job of a paused request to end", async || {
        let detail = caller.get(&path).await;
        (!detail["jobs"].as_array()?.iter().any(|job| job["state"] == "RUNNING")).then_some(())
    })
    .await;
    [asks, paused, fan, half_done]
}

/// Creates LRPs that run, crash or find no cell, and tasks.
pub(super) async fn processes(admin: &Caller) {
    let sleep = run("sh", &["-c", "echo started; exec sleep 100000"]);
    let route = json!({ "port": 8080, "hostnames": ["a.example.com", "b.example.com"] });
    let lrps = [
        json!({
            "process_guid": "web", "domain": "apps", "rootfs": "preloaded:host", "instances": 1,
            "ports": [8080, 9000], "memory_mb": 64, "disk_mb": 32, "cpu_weight": 50,
            "env": [{ "name": "GREETING", "value": "Größe" }], "routes": { "cf-router": [route] },
            "setup": run("true", &[]), "action": sleep, "monitor": run("true", &[]), "start_timeout": 60,
            "log_guid": "web", "log_source": "WEB", "metrics_guid": "web", "annotation": "first",
        }),
        json!({
            "process_guid": "crashes", "domain": "apps", "rootfs": "preloaded:host", "instances": 1,
            "action": run("sh", &["-c", "exit 17"]),
        }),
        json!({
            "process_guid": "nowhere", "domain": "apps", "rootfs": "preloaded:nowhere", "instances": 1,
            "action": sleep,
        }),
        json!({
            "process_guid": "every-action", "domain": "apps", "rootfs": "docker:///x#1", "instances": 0,
            "privileged": true, "action": every_action(), "egress_rules": egress_rules(),
        }),
    ];
    for lrp in lrps {
        admin.done("POST", "/v1/desired_lrps", lrp).await;
    }
    let routes = json!({ "cf-router": [route], "tcp": { "x": 1.5 } });
    let changes = json!({ "instances": 2, "annotation": "second <&> 🦀", "routes": routes });
    admin.done("PUT", "/v1/desired_lrps/web", changes).await;
    for (guid, state, count) in [("web", "RUNNING", 2), ("crashes", "CRASHED", 1)] {
        let path = format!("/v1/actual_lrps/{guid}");
        until(&format!("{guid} to be {state}"), async || {
            let instances = admin.get(&path).await;
            let is_there = |instance: &&Value| instance["state"] == state;
            (instances.as_array()?.iter().filter(is_there).count() == count).then_some(())
        })
        .await;
    }

    for (guid, rootfs) in [("runs", "preloaded:host"), ("unplaced", "preloaded:nowhere")] {
        let task = json!({ "task_guid": guid, "domain": "tasks", "rootfs": rootfs, "action": sleep });
        admin.done("POST", "/v1/tasks", task).await;
    }
    until("a running task", async || (admin.get("/v1/tasks/runs").await["state"] == "RUNNING").then_some(()))
        .await;
    admin.done("PUT", "/v1/domains/for%20ever", "").await;
    let max_age = format!("max-age={TEN_YEARS_SECS}");
    admin.done_with("PUT", "/v1/domains/apps", &[("Cache-Control", &max_age)], "").await;
}

/// Creates a session of a browser, and a code for the next one. Returns the id of the token that they belong
/// to.
pub(super) async fn sign_in(admin: &Caller) -> String {
    let (id, token) = token(admin, "browser", &["reader"]).await;
    let caller = Caller { token, ..admin.clone() };
    let created = caller.done("POST", "/cluster/v1/auth/sessions/codes", "").await;
    caller.done("POST", "/cluster/v1/auth/sessions", json!({ "code": created["code"] })).await;
    caller.done("POST", "/cluster/v1/auth/sessions/codes", "").await;
    id
}

/// Creates an invitation, and another certificate authority.
pub(super) async fn members(admin: &Caller) {
    let invitation = json!({ "uses": 3, "expires_in_seconds": YEAR_SECS });
    admin.done("POST", "/cluster/v1/invitations", invitation).await;
    admin.done("POST", "/cluster/v1/ca/rotate", "").await;
}

pub(super) async fn start(caller: &Caller, kind: &str, args: Value) -> String {
    let created = caller.done("POST", "/api/v1/requests", json!({ "type": kind, "args": args })).await;
    text(&created["id"])
}

async fn retry(caller: &Caller, request: &str, args: Value) -> String {
    let path = format!("/cluster/v1/requests/{request}/retry");
    text(&caller.done("POST", &path, json!({ "args": args })).await["id"])
}

pub(super) async fn in_state(caller: &Caller, request: &str, state: &str) {
    let path = format!("/cluster/v1/requests/{request}");
    until(&format!("request {request} to be {state}"), async || {
        (caller.get(&path).await["state"] == state).then_some(())
    })
    .await;
}

/// Waits until a job with this name asks for a decision, and makes it.
pub(super) async fn decide(caller: &Caller, request: &str, job: &str, (verdict, comment): (&str, &str)) {
    let path = format!("/cluster/v1/requests/{request}");
    let id = until("a job to wait for a decision", async || {
        let detail = caller.get(&path).await;
        let waiting = detail["awaiting"].as_array()?.iter().find(|waiting| waiting["name"] == job)?;
        Some(text(&waiting["job_id"]))
    })
    .await;
    caller.done("POST", &format!("{path}/jobs/{id}/{verdict}"), json!({ "comment": comment })).await;
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text")).to_owned()
}

/// An action that runs a program.
pub(super) fn run(path: &str, args: &[&str]) -> Value {
    json!({ "run": { "path": path, "args": args, "user": "nobody" } })
}

/// One of each kind of action. None of them runs.
fn every_action() -> Value {
    let download = json!({
        "artifact": "a", "from": "http://127.0.0.1:9/a.tgz", "to": ".", "cache_key": "k", "log_source": "D",
        "user": "nobody",
    });
    let upload = json!({
        "artifact": "b", "from": "b", "to": "http://127.0.0.1:9/b", "log_source": "U", "user": "nobody",
    });
    let detailed = json!({ "run": {
        "path": "true", "dir": "/tmp", "env": [{ "name": "A", "value": "ä" }], "user": "nobody",
        "resource_limits": { "nofile": 99 },
    } });
    let progress = json!({
        "action": detailed, "start_message": "s", "success_message": "t", "failure_message_prefix": "f",
        "log_source": "E",
    });
    let tried = json!({ "action": { "emit_progress": progress }, "log_source": "Y" });
    let timeout = json!({ "action": { "try": tried }, "timeout": 5_000_000_000_u64, "log_source": "T" });
    json!({ "serial": { "log_source": "S", "actions": [
        { "download": download },
        { "upload": upload },
        { "timeout": timeout },
        { "parallel": { "actions": [run("true", &[]), run("false", &[])] } },
        { "codependent": { "actions": [run("true", &[])] } },
    ] } })
}

fn egress_rules() -> Value {
    json!([
        { "protocol": "tcp", "destinations": ["10.0.0.0/8"], "ports": [80, 443], "log": true },
        { "protocol": "udp", "destinations": ["10.0.0.1-10.0.0.9"], "port_range": { "start": 1, "end": 99 } },
        { "protocol": "icmp", "destinations": ["0.0.0.0/0"], "icmp_info": { "type": 8, "code": 0 } },
        { "protocol": "all", "destinations": ["1.1.1.1"] },
    ])
}
