//! Generates work that chooses its machines. Each job, LRP and task has a mark of its own, which a search finds in
//! the bytes to a worker.

use capstan_model::requests::request::LiveRequest;
use rand::{RngExt, rngs::SmallRng};
use serde_json::{Value, json};

/// The LRPs, each with whether it is a system LRP.
pub(super) const LRPS: [(&str, bool); 4] =
    [("shop", false), ("cache", false), ("agent-a", true), ("agent-b", true)];
const LABELS: [(&str, &str); 3] = [("role", "db"), ("role", "web"), ("gpu", "a100")];
/// The two ends of a mark, around eight digits.
const MARK: (&str, &str) = ("own-", "-work");
const MARK_BYTES: usize = MARK.0.len() + 8 + MARK.1.len();

/// The marks among these bytes.
pub(crate) fn marks(bytes: &[u8]) -> impl Iterator<Item = String> {
    let is_mark = |part: &&[u8]| part.starts_with(MARK.0.as_bytes()) && part.ends_with(MARK.1.as_bytes());
    bytes.windows(MARK_BYTES).filter(is_mark).map(|mark| String::from_utf8_lossy(mark).into_owned())
}

fn mark(rng: &mut SmallRng) -> String {
    format!("{}{:08}{}", MARK.0, rng.random_range(0..100_000_000), MARK.1)
}

pub(super) fn label(rng: &mut SmallRng) -> (&'static str, &'static str) {
    LABELS[rng.random_range(0..LABELS.len())]
}

/// Generates a selector as JSON, which is YAML too.
fn selector(rng: &mut SmallRng) -> Value {
    let (key, value) = label(rng);
    match rng.random_range(0..8) {
        0 => json!({}),
        1..4 => json!({ "kind": "worker" }),
        4 | 5 => json!({ "role": ["db", "web"] }),
        _ => json!({ key: value }),
    }
}

/// Whether [`run`] or [`request`] has created a request.
pub(super) fn is_own(live: &LiveRequest) -> bool {
    live.policy.parent.is_none() && live.created.request_type.starts_with("placed")
}

/// The body of an ad hoc run. `name` is that of some machine.
pub(super) fn run(rng: &mut SmallRng, name: &str) -> Value {
    let path = "placed-steps.yaml";
    json!({ "spec": path, "files": [{ "path": path, "text": steps(rng, name).to_string() }] })
}

/// Generates the command line of a simulated program: its name, its duration in milliseconds, 0 or 1 for whether it is
/// set to fail, and its mark. Some run until their worker would be declared lost.
fn command(rng: &mut SmallRng) -> [String; 4] {
    let program = ["work", "work", "work", "moody", "deaf"][rng.random_range(0..5)];
    let ms =
        if rng.random_bool(0.12) { rng.random_range(10_000..25_000) } else { 50 << rng.random_range(0..7) };
    let failures = u8::from(rng.random_bool(0.15));
    [program.to_owned(), ms.to_string(), failures.to_string(), mark(rng)]
}

/// Adds a random `where` or `everywhere` to the `keys` of a step. `machine_name` is for a step that names its machine.
fn placed(rng: &mut SmallRng, machine_name: &str, mut keys: Value) -> Value {
    match rng.random_range(0..8) {
        0 => keys["where"] = json!({ "name": machine_name }),
        1 | 2 => {
            keys["everywhere"] = selector(rng);
            keys["skip_down"] = rng.random_bool(0.8).into();
            keys["parallel"] = rng.random_range(2..=8).into();
        }
        _ => keys["where"] = selector(rng),
    }
    keys
}

/// Generates a spec with two or three steps that choose their machines. Some have a lock, a workspace, a timeout or a
/// list.
fn steps(rng: &mut SmallRng, machine_name: &str) -> Value {
    let step = |rng: &mut SmallRng| json!({ "run": command(rng), "retry": rng.random_range(0..=2), "idempotent": rng.random_bool(0.5) });
    let mut first = step(rng);
    if rng.random_bool(0.2) {
        first["lock"] = json!({ "name": "device", "max": 2 });
    }
    let second = match rng.random_range(0..3) {
        0 => json!({ "steps": { "c": step(rng), "d": step(rng) }, "workspace": true, "retry": 1 }),
        1 => json!({ "run": command(rng), "timeout": "2s", "continue_on_error": true }),
        _ => step(rng),
    };
    let mut steps = json!({ "a": placed(rng, machine_name, first), "b": placed(rng, machine_name, second) });
    if rng.random_bool(0.3) {
        steps["e"] =
            json!({ "run": command(rng), "each": ["x", "y", "z"], "needs": [], "where": selector(rng) });
    }
    json!({ "steps": steps })
}

/// Generates the body of a call that starts a request of `placed.yaml`. `name` is the name of a machine, and becomes
/// the arg `host`.
pub(super) fn request(rng: &mut SmallRng, name: &str) -> Value {
    let mut args = json!({ "role": if rng.random_bool(0.5) { "db" } else { "web" }, "host": name });
    // Each of the five jobs gets the arguments of a random command, without the name of its program.
    for job in ["a", "b", "c", "d", "e"] {
        args[job] = command(rng)[1..].join(" ").into();
    }
    json!({ "type": if rng.random_bool(0.6) { "placed" } else { "placed-everywhere" }, "args": args })
}

/// Generates a manifest with a random selector: `everywhere` for a system LRP, and `where` for any other.
pub(super) fn lrp(rng: &mut SmallRng, guid: &str, is_system: bool) -> Value {
    let program = if rng.random_bool(0.2) { "stubborn" } else { "serve" };
    let mut manifest = json!({
        "process_guid": guid,
        "domain": "apps",
        "rootfs": "preloaded:sim",
        "action": { "run": { "path": program, "args": [mark(rng)], "user": "app" } },
        "stop": { "after": "100ms", "within": "3s" },
        "update": { "healthy_for": "500ms", "within": "20s" },
    });
    if is_system {
        manifest["everywhere"] = selector(rng);
    } else {
        manifest["where"] = selector(rng);
        manifest["instances"] = rng.random_range(1..=4).into();
        if rng.random_bool(0.5) {
            manifest["per_cell"] = rng.random_range(1..=2).into();
        }
    }
    manifest
}

/// Generates a task with a selector. The invariant in `wishes_are_done_once.rs` identifies the task by its annotation.
pub(super) fn task(rng: &mut SmallRng) -> Value {
    let guid = mark(rng);
    let ms = rng.random_range(20..1_500).to_string();
    json!({
        "task_guid": guid,
        "annotation": guid,
        "domain": "batch",
        "rootfs": "preloaded:sim",
        "action": { "run": { "path": "work", "args": [ms, "0", mark(rng)], "user": "app" } },
        "where": selector(rng),
    })
}
