//! The manifests that clients apply. A third of the versions are faulty.

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};

use super::RolloutLoad;
use crate::lrps::FAULTY;

/// The probability of a version that never becomes healthy, or does not stay so.
const FAULTY_ODDS: f64 = 0.35;
/// A program that listens only after this many milliseconds never does so during a run.
const NEVER_MS: u64 = 4_000_000_000;
/// The longest time until a good program listens, and until a faulty one crashes, in milliseconds.
const LATE_MS_MAX: u64 = 1_500;
const CRASHES_WITHIN_MS: u64 = 8_000;
/// After this many seconds, an instance that is not healthy counts as crashed.
const START_TIMEOUT: u64 = 4;

/// Generates a manifest with a new version, which may be faulty, and random update rules. `mark` makes the version
/// unique. A faulty one is labelled in its `log_guid`.
pub(super) fn draw(rng: &mut SmallRng, guid: &str, mark: &str, load: &RolloutLoad) -> Value {
    let is_faulty = rng.random_bool(FAULTY_ODDS);
    let (program, health) = if is_faulty { faulty_program(rng, mark) } else { good_program(rng, mark) };
    let instances = rng.random_bool(0.5).then(|| rng.random_range(1..=load.instances_max.max(1)));
    let update = json!({
        "order": if rng.random_bool(0.75) { "start-first" } else { "stop-first" },
        "at_once": rng.random_range(1..=3),
        "healthy_for": format!("{}s", rng.random_range(1..=3)),
        "canaries": if rng.random_bool(0.3) { 1 } else { 0 },
        "within": format!("{}s", rng.random_range(12..=20)),
        "on_failure": if rng.random_bool(0.75) { "revert" } else { "stop" },
    });
    let mut manifest = manifest(guid, mark, rng.random_range(0..=load.memory_mb_max), program, health);
    manifest["update"] = update;
    if is_faulty {
        manifest["log_guid"] = FAULTY.into();
    }
    if rng.random_bool(0.3) {
        manifest["update"]["promote_after"] = "6s".into();
    }
    if let Some(instances) = instances {
        manifest["instances"] = instances.into();
    }
    manifest
}

/// Generates a manifest whose update always succeeds: its program works, and meets the rules of the update.
pub(super) fn draw_calm(rng: &mut SmallRng, guid: &str, mark: &str, load: &RolloutLoad) -> Value {
    let (program, health) = good_program(rng, mark);
    let mut manifest = manifest(guid, mark, rng.random_range(0..=load.memory_mb_max), program, health);
    manifest["instances"] = rng.random_range(1..=load.instances_max.max(1)).into();
    manifest["update"] = json!({
        "order": if rng.random_bool(0.75) { "start-first" } else { "stop-first" },
        "at_once": rng.random_range(1..=2),
        "healthy_for": "1s",
        "canaries": if rng.random_bool(0.3) { 1 } else { 0 },
        "within": "12s",
    });
    manifest
}

fn manifest(guid: &str, mark: &str, memory_mb: u32, program: Value, health: Value) -> Value {
    json!({
        "process_guid": guid,
        "domain": "apps",
        "rootfs": "preloaded:sim",
        "action": program,
        "health": health,
        "start_timeout": START_TIMEOUT,
        "memory_mb": memory_mb,
        "ports": [8_080],
        "annotation": mark,
        "stop": { "after": "1s", "within": "3s" },
    })
}

/// The action and the health check, if any, of a program that runs until it is stopped.
fn good_program(rng: &mut SmallRng, mark: &str) -> (Value, Value) {
    if rng.random_bool(0.3) {
        return (run("serve", &[], mark), Value::Null);
    }
    // `page` starts to listen after its first argument, in ms. It stops after the second, or never if that is 0.
    (run("page", &[rng.random_range(0..=LATE_MS_MAX), 0], mark), health(rng))
}

/// The action and the health check of a program that crashes at once or late, never listens, or stops listening.
fn faulty_program(rng: &mut SmallRng, mark: &str) -> (Value, Value) {
    let late = rng.random_range(1..CRASHES_WITHIN_MS);
    // The arguments of `work` are its duration in ms and its exit code. Those of `page` are the ms until it listens,
    // and for how long it listens (0 is for ever).
    match rng.random_range(0..5) {
        0 => (run("quits", &[], mark), Value::Null),
        1 => (run("missing", &[], mark), Value::Null),
        2 => (run("work", &[late, 1], mark), Value::Null),
        3 => (run("page", &[NEVER_MS, 0], mark), health(rng)),
        _ => (run("page", &[0, late], mark), health(rng)),
    }
}

fn health(rng: &mut SmallRng) -> Value {
    let checks = [json!({ "tcp": 8_080 }), json!({ "http": "/ready" })];
    checks.choose(rng).cloned().unwrap_or_default()
}

/// The action that runs a program. The mark is an argument too, so that each manifest has a version of its own.
fn run(path: &str, numbers: &[u64], mark: &str) -> Value {
    let numbers = numbers.iter().map(ToString::to_string);
    let args: Vec<String> = numbers.chain([mark.to_owned()]).collect();
    json!({ "run": { "path": path, "args": args, "user": "vcap" } })
}
