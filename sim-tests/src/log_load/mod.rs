//! Clients that run steps with long output, and read or follow it through any server, while old requests are deleted.
//!
//! A reader gets each line once and in order, and a note at each gap. A log stays for as long as its request. A healed
//! cluster serves every log whole, and prunes those of deleted requests.

mod files;

use std::{sync::Arc, time::Duration};

use capstan_client::cluster::JobOutputLine;
use capstan_invariants::claims::Try;
use capstan_model::{machine::versions, sometimes};
use http::{Method, StatusCode};
use rand::{RngExt, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::files::SimLog;
pub(crate) use self::files::SimLogs;
use crate::{
    calls::Call,
    net::Place,
    pipelines::{PipelineClient, Pipelines},
    processes::Process,
    world::World,
};

/// Short, so that faults meet the pruning.
pub(crate) const PRUNE_EVERY: Duration = Duration::from_secs(8);
/// A healed cluster serves or prunes a log within this time.
const SETTLED_WITHIN: Duration = Duration::from_secs(40);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogLoad {
    pub clients: u64,
}

/// Runs one client, for as long as the faults last. It starts steps and reads their logs, and prefers logs that still
/// grow.
pub(crate) async fn operate(world: World, seed: u64) {
    let mut client = Pipelines::idle(world.clone()).client(seed);
    loop {
        sleep(Duration::from_millis(client.rng.random_range(0..1_500))).await;
        let logs = logs_on(&world, world.machines.all());
        let running: Vec<Try> = world.machines.processes.running().iter().map(Process::try_id).collect();
        let growing = logs.iter().find(|(tried, log)| log.has_files() && running.contains(tried));
        let action = client.rng.random_range(0..3);
        let random_log = logs.choose(&mut client.rng);
        match (action, growing.or(random_log)) {
            _ if !client.state().allows(versions::V5) => {}
            (0, _) | (_, None) => start(&mut client).await,
            // Only its check matters here: the request of a pruned log must be gone.
            (_, Some((tried, log))) if log.is_pruned => _ = is_settled(&mut client, *tried, *log).await,
            (_, Some((tried, log))) => {
                let written = log.lines();
                let lines = read(&mut client, *tried, *log).await;
                sometimes!(
                    "a reader joins a log with the tail of a running try",
                    growing.is_some() && lines > written
                );
            }
        }
    }
}

/// Waits until each log can be read whole, or is pruned with its request. Call it once all requests have ended.
pub(crate) async fn settle(world: &World, seed: u64) {
    let machines = &world.machines;
    let mut client = Pipelines::idle(world.clone()).client(seed);
    // A server with damaged data may stay down.
    client.shared.calls.through = world.serving();
    for node in [world.serving(), machines.workers()].concat() {
        for (tried, _) in logs_on(world, [node]) {
            let start = Instant::now();
            let logs = Arc::clone(&machines.machine(node).logs);
            let log = || logs.lock()[&tried];
            while machines.oracle.violations().is_empty() && !is_settled(&mut client, tried, log()).await {
                if start.elapsed() > SETTLED_WITHIN {
                    let found = format!("not {tried:?} on node {node}: {:?}", log());
                    machines.oracle.violated(
                        "a healed cluster serves a log whole, or prunes it with its request",
                        found,
                    );
                }
                sleep(SETTLED_WITHIN / 10).await;
            }
        }
    }
}

fn logs_on(world: &World, nodes: impl IntoIterator<Item = Place>) -> Vec<(Try, SimLog)> {
    nodes.into_iter().flat_map(|node| world.machines.machine(node).logs.lock().clone()).collect()
}

/// Starts a request with one step that writes a long log. The step sometimes fails, and is sometimes inside a group.
async fn start(client: &mut PipelineClient) {
    let ms = client.rng.random_range(1_500..6_000);
    let fails = u8::from(client.rng.random_bool(0.2));
    let step =
        json!({ "run": ["chatty", ms.to_string(), fails.to_string(), "${{ request.id }}"], "retry": 1 });
    // A group is a child request, whose id names the log.
    let step = if client.rng.random_bool(0.3) { json!({ "steps": { "inner": step } }) } else { step };
    let files = [json!({ "path": "own.yaml", "text": format!("steps: {{build: {step}}}") })];
    let body = json!({ "spec": "own.yaml", "files": files }).to_string();
    client.send(&Call::new(Method::POST, "/cluster/v1/runs").with_body(body)).await;
}

/// Whether a log can be read whole, or is gone with its request. Reports a violation if it is pruned while its request
/// exists.
async fn is_settled(client: &mut PipelineClient, tried: Try, log: SimLog) -> bool {
    let response = client.send(&Call::new(Method::GET, format!("/api/v1/requests/{}", log.root))).await;
    match response.map(|response| response.status()) {
        Some(StatusCode::OK) if log.is_pruned => {
            client
                .shared
                .calls
                .oracle()
                .violated("a log stays for as long as its request", format!("{tried:?}"));
            false
        }
        Some(StatusCode::OK) => !log.has_files() || read(client, tried, log).await == log.lines(),
        Some(StatusCode::NOT_FOUND) => !log.has_files(),
        _ => false,
    }
}

/// Reads or follows the log of a try, and returns the number of lines received; 0 without a complete response. Reports
/// a violation if a line is wrong, repeated, or missing without a note.
async fn read(client: &mut PipelineClient, tried: Try, log: SimLog) -> u64 {
    let (_, job, try_no) = tried;
    let follow = client.rng.random_bool(0.5);
    let path = format!("/cluster/v1/requests/{}/jobs/{job}/output?try={try_no}&follow={follow}", log.root);
    let calls = &client.shared.calls;
    let Some((_, body)) = calls.stream(&mut client.rng, &Call::new(Method::GET, path.as_str())).await else {
        return 0;
    };
    let mut count = 0;
    let mut next = 0;
    let mut follows_note = false;
    for line in serde_json::Deserializer::from_slice(&body).into_iter::<JobOutputLine>() {
        let line = line.expect("the response has lines of JSON");
        match files::number_of(tried, &line.text) {
            _ if line.is_note => sometimes!("a reader misses a part of a log"),
            Some(number) if number == next || (number > next && follows_note) => {
                count += 1;
                next = number + 1;
            }
            _ => {
                let found = format!("{path} has '{}' instead of line {next}", line.text.trim_end());
                calls.oracle().violated("a reader gets each line once, or a note about the gap", found);
                break;
            }
        }
        follows_note = line.is_note;
    }
    count
}
