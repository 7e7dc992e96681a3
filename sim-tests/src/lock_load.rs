//! Clients that start requests with locks, limits and priorities, in both formats, now or at a later time.
//!
//! The invariants are `locks_are_fair.rs`, `locks_exclude.rs` and `newest_request_wins.rs`.

use std::time::Duration;

use capstan_client::spin_cycle::UtcTime;
use capstan_model::machine::versions::V6;
use http::Method;
use rand::RngExt;
use serde_json::json;

use crate::{
    calls::{Bearer, Call},
    pipelines::PipelineClient,
    processes::Given,
};

const PRIORITIES: [u8; 3] = [2, 5, 8];

const SEQUENCE: &str = "
sequences:
  locked-PRIORITY:
    request: true
    priority: PRIORITY
    limit: {max: 2, by: [cmd]}
    args: {required: [{name: cmd, desc: Program}, {name: args, desc: Its words}]}
    nodes:
      alone: {category: job, type: shell-command, args: [{expected: cmd}, {expected: args}], deps: [],
              lock: mutex, retry: 2, retryWait: 900ms}
      shared: {category: job, type: shell-command, args: [{expected: cmd}, {expected: args}], deps: [],
               lock: {name: pool, by: [cmd], max: 2}, retry: 1, timeout: 2s}
";

const STEPS: &str = "
priority: PRIORITY
limit: 1
args: {cmd: work, args: ''}
steps:
  alone: {run: [moody, '400', '1'], lock: mutex, retry: {times: 2, wait: 600ms}}
  shared: {each: [a, b, c], run: [work, '700', '0'], lock: {name: pool, by: [cmd], max: 2}, idempotent: true}
";

/// No machine can run its step, which comes first for the lock.
const STRANDED: &str =
    "{priority: 9, timeout: 20s, steps: {a: {run: [work], lock: mutex, where: {role: none}}}}";

/// It needs cluster version 6, so it is in no push.
const SUPERSEDING: &str = "{limit: {supersede: MODE}, steps: {a: {run: [work, '1500', '0'], retry: 1}}, finally: {b: [work, '200', '0']}}";

pub(crate) fn files() -> Vec<(String, String)> {
    let of_priority = |priority: u8| {
        [("locked", SEQUENCE), ("limited", STEPS)].map(|(name, text)| {
            (format!("{name}-{priority}.yaml"), text.replace("PRIORITY", &priority.to_string()))
        })
    };
    PRIORITIES
        .into_iter()
        .flat_map(of_priority)
        .chain([("stranded.yaml".to_owned(), STRANDED.to_owned())])
        .collect()
}

/// The name and the size of the lock that these specs give to a job.
pub(crate) fn lock_of(job: &str, given: &Given) -> Option<(String, u32)> {
    match job.split('[').next()? {
        "alone" => Some(("mutex".to_owned(), 1)),
        "shared" => Some((format!("pool of {}", given.env.get("cmd").unwrap_or(&given.program)), 2)),
        _ => None,
    }
}

/// Starts one random request with locks or limits: usually at once, sometimes at a later time, and rarely one that no
/// machine can run or several that supersede each other.
pub(crate) async fn act(client: &mut PipelineClient) {
    let rng = &mut client.rng;
    if rng.random_bool(0.05) {
        return client.start("/api/v1/requests", &json!({ "type": "stranded" })).await;
    }
    let name = if rng.random_bool(0.6) { "locked" } else { "limited" };
    let kind = format!("{name}-{}", PRIORITIES[rng.random_range(0..PRIORITIES.len())]);
    let words = format!("{} {} locked", rng.random_range(50..1_500), rng.random_range(0..3));
    let cmd = if rng.random_bool(0.8) { "work" } else { "moody" };
    let mut body = json!({ "type": kind, "args": { "cmd": cmd, "args": words } });
    if rng.random_bool(0.8) {
        if name == "limited" && cmd == "moody" && client.state().allows(V6) {
            let mode = if words.ends_with("0 locked") { "waiting" } else { "running" };
            return supersede(client, mode).await;
        }
        return client.start("/api/v1/requests", &body).await;
    }

    let wait = Duration::from_millis(rng.random_range(0..8_000));
    body["at"] = json!(UtcTime::from_unix_nanos(client.state().log_time().after(wait).0));
    let call = Call::new(Method::POST, "/cluster/v1/requests/scheduled").with_body(body.to_string());
    // A node with a wrong clock may refuse the time.
    client.shared.calls.write(&mut client.rng, &call, &Bearer::Everybody).await;
}

/// Starts the same pipeline three times in a row, so that later runs supersede earlier ones in the given `mode`.
async fn supersede(client: &mut PipelineClient, mode: &str) {
    let path = format!("superseding-{mode}.yaml");
    let run = json!({ "spec": path, "files": [{ "path": path, "text": SUPERSEDING.replace("MODE", mode) }] });
    for _ in 0..3 {
        client.start("/cluster/v1/runs", &run).await;
    }
}
