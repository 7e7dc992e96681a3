//! The LRPs and tasks that clients create.

use rand::{RngExt, rngs::SmallRng};
use serde_json::{Value, json};

use super::{DOMAINS, LrpLoad};

/// The log GUID of programs that never stay healthy.
pub(crate) const FAULTY: &str = "ill";
/// The probability of such an LRP.
const FAULTY_ODDS: f64 = 0.3;
/// Its instances may run for this many milliseconds before they exit.
const CRASHES_WITHIN_MS: u64 = 8_000;
/// The longest running time of a task, in milliseconds.
const TASK_MS: u64 = 6_000;
/// The probability that a program has a step before it, or a setup. Each takes up to this many milliseconds.
const STEP_ODDS: f64 = 0.25;
const STEP_MS: u64 = 1_500;

/// The body that creates an LRP.
pub(super) fn lrp(rng: &mut SmallRng, guid: &str, mark: &str, instances: u32, load: &LrpLoad) -> String {
    let is_faulty = rng.random_bool(FAULTY_ODDS);
    let (program, monitor) = if is_faulty { faulty_program(rng) } else { healthy_program(rng) };
    let (memory_mb, disk_mb) = random_resources(rng, load);
    // Each step gets its number as its last argument, so that no two have the same command line.
    let setup = optional_step(rng, 1);
    let program = match optional_step(rng, 2) {
        Value::Null => program,
        first => json!({ "serial": { "actions": [first, program] } }),
    };
    let body = json!({
        "process_guid": guid,
        "domain": DOMAINS[rng.random_range(0..DOMAINS.len())],
        "rootfs": rootfs(rng),
        "instances": instances,
        "setup": setup,
        "action": program,
        "monitor": monitor,
        "start_timeout": 5,
        "memory_mb": memory_mb,
        "disk_mb": disk_mb,
        "ports": (8_080..8_080 + rng.random_range(0..=2)).collect::<Vec<u16>>(),
        "routes": routes(instances),
        "log_guid": if is_faulty { FAULTY } else { "" },
        "annotation": mark,
    });
    body.to_string()
}

/// The body that changes an LRP.
pub(super) fn update(mark: &str, instances: u32) -> String {
    json!({ "instances": instances, "annotation": mark, "routes": routes(instances) }).to_string()
}

/// Returns a route to one of only two hosts, so that domains compete for them.
fn routes(instances: u32) -> Value {
    json!({ "cf-router": [{ "hostnames": [format!("site-{}.internal", instances % 2)], "port": 8_080 }] })
}

/// The body that creates a task.
pub(super) fn task(rng: &mut SmallRng, guid: &str, mark: &str, load: &LrpLoad) -> String {
    let (path, status) = match rng.random_range(0..6) {
        0 => ("deaf", 0),
        1 => ("missing", 0),
        2 => ("work", 1),
        _ => ("work", 0),
    };
    let runs_ms = rng.random_range(0..TASK_MS);
    let (memory_mb, disk_mb) = random_resources(rng, load);
    let mut body = json!({
        "task_guid": guid,
        "domain": DOMAINS[rng.random_range(0..DOMAINS.len())],
        "rootfs": rootfs(rng),
        "action": run(path, &[runs_ms, status]),
        "result_file": if rng.random_bool(0.5) { "/tmp/result" } else { "" },
        "memory_mb": memory_mb,
        "disk_mb": disk_mb,
        "annotation": mark,
    });
    if rng.random_bool(0.4) {
        body["completion_callback_url"] = "http://owner/done".into();
    }
    body.to_string()
}

/// Returns an action that runs until it is stopped, and its monitor, if any. Some take a while to become healthy.
fn healthy_program(rng: &mut SmallRng) -> (Value, Value) {
    let program = run(if rng.random_bool(0.2) { "stubborn" } else { "serve" }, &[]);
    let monitor = match rng.random_range(0..4) {
        0 => run("check", &[0, 0]),
        1 => run("check", &[rng.random_range(1..=3), 0]),
        _ => Value::Null,
    };
    (program, monitor)
}

/// Returns an action and its monitor, if any, which crash, never become healthy, or do not stay so.
fn faulty_program(rng: &mut SmallRng) -> (Value, Value) {
    match rng.random_range(0..6) {
        0 => (run("quits", &[]), Value::Null),
        1 => (run("missing", &[]), Value::Null),
        // Its check never succeeds.
        2 => (run("serve", &[]), run("check", &[u64::from(u32::MAX), 0])),
        // Its check succeeds at first, and then fails.
        3 => (run("serve", &[]), run("check", &[0, rng.random_range(1..=2)])),
        _ => (run("crashy", &[rng.random_range(1..CRASHES_WITHIN_MS)]), Value::Null),
    }
}

/// Returns either JSON null or, at random, an action that runs briefly and succeeds. `number` makes its command line
/// unique.
fn optional_step(rng: &mut SmallRng, number: u64) -> Value {
    if rng.random_bool(STEP_ODDS) {
        run("work", &[rng.random_range(0..STEP_MS), 0, number])
    } else {
        Value::Null
    }
}

fn run(path: &str, args: &[u64]) -> Value {
    let args: Vec<String> = args.iter().map(ToString::to_string).collect();
    json!({ "run": { "path": path, "args": args, "user": "vcap" } })
}

/// Returns random needs of memory and disk in MiB, each at most a third of a cell.
fn random_resources(rng: &mut SmallRng, load: &LrpLoad) -> (u32, u32) {
    let cells = &load.cells;
    (rng.random_range(0..=cells.memory_mb / 3), rng.random_range(0..=cells.disk_mb / 6))
}

fn rootfs(rng: &mut SmallRng) -> &'static str {
    match rng.random_range(0..12) {
        0 => "preloaded:rare",
        1 => "preloaded:unknown",
        2 => "docker:///some/image",
        _ => "preloaded:sim",
    }
}
