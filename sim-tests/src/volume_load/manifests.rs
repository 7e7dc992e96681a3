//! Generates manifests with images, volumes, pins and fixed ports. `guardian/program.rs` has their programs, and
//! `guardian/images.rs` their images.

use rand::{RngExt, rngs::SmallRng, seq::IndexedRandom};
use serde_json::{Value, json};

use crate::guardian::MISSING_IMAGE;

const IMAGES: [&str; 5] =
    ["docker:///present", "docker:///slow", "docker:///slow", "docker:///flaky", MISSING_IMAGE];
/// Few, so that LRPs compete for them.
const PORTS: [&str; 3] = ["80:80", "127.0.0.1:80:80", "53:53/udp"];

/// The bindings that an LRP keeps over most of its versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Volume,
    FixedPort,
    Cell,
    /// As a service of a compose file: a volume for each index, or a writable host path.
    LikeDocker,
}

/// Generates a random manifest with the binding `kind`. Only `Kind::Volume` uses `volume`, and only `Kind::Cell` uses
/// `cell`.
pub(super) fn lrp(rng: &mut SmallRng, guid: &str, kind: Kind, volume: &str, cell: &str) -> Value {
    let mut manifest = json!({
        "process_guid": guid,
        "domain": "apps",
        "instances": if kind == Kind::Volume { 1 } else { rng.random_range(1..=2) },
        "memory_mb": rng.random_range(1..=3),
        "stop": { "after": "100ms", "within": "3s" },
        "update": { "healthy_for": "500ms", "within": "20s" },
    });
    let program = ["serve", "serve", "stubborn", "stubborn", "stubborn", "quits"][rng.random_range(0..6)];
    if program == "quits" {
        manifest["restart"] = json!("on-failure");
    }

    let has_image = kind == Kind::LikeDocker || rng.random_bool(0.4);
    if has_image {
        manifest["rootfs"] = json!(IMAGES.choose(rng));
        manifest["container"] = json!({ "entrypoint": [program] });
        manifest["network"] = json!({ "name": "shop" });
    } else {
        manifest["rootfs"] = json!("preloaded:sim");
        manifest["action"] = json!({ "run": { "path": program, "user": "app" } });
    }
    if rng.random_bool(0.25) {
        manifest["health"] = json!({ "command": ["check", "1", "0"], "every": "1s" });
    }

    match kind {
        Kind::Volume => {
            manifest["volumes"] =
                json!([{ "name": volume, "path": if has_image { "/data" } else { "data" } }]);
            // `memory_mb` is random from 1 to 3, so a third of these manifests overlap.
            manifest["overlap"] = json!(manifest["memory_mb"] == 3);
        }
        Kind::FixedPort => manifest["publish"] = json!([PORTS.choose(rng)]),
        Kind::LikeDocker => {
            manifest["like_docker"] = json!(true);
            manifest["image_volumes"] = json!(["/data"]);
            manifest["max_restarts"] = json!((program == "quits").then_some(0));
            if rng.random_bool(0.2) {
                manifest["volumes"] = json!([{ "host": "/srv", "path": "/data" }]);
            }
        }
        Kind::Cell => manifest["cell"] = json!(cell),
    }
    manifest
}

/// Generates a task that mounts a volume. The invariant in `wishes_are_done_once.rs` identifies the task by its
/// annotation.
pub(crate) fn task(rng: &mut SmallRng, volume: &str) -> Value {
    let guid = format!("backup-{}", rng.random::<u64>());
    let millis = rng.random_range(50..2_000).to_string();
    json!({
        "task_guid": guid,
        "annotation": guid,
        "domain": "batch",
        "rootfs": "preloaded:sim",
        "action": { "run": { "path": "work", "args": [millis, "0"], "user": "app" } },
        "volumes": [{ "name": volume, "path": "data" }],
    })
}

/// The body of an ad hoc run, in which one step or all have an image.
pub(super) fn run(rng: &mut SmallRng) -> Value {
    let default_image = if rng.random_bool(0.5) { "image: alpine\n" } else { "" };
    let step_with_service = "  s: {run: [work, '300', '0'], needs: [], idempotent: true, services: {db: {image: db, ports: [1]}}}\n";
    let build_step = "  i: {build: {name: built}, needs: [], idempotent: true}\n";
    let extra_step = ["", step_with_service, build_step][rng.random_range(0..3)];
    let steps = "steps:
  a: {run: [work, '300', '0'], idempotent: true}
  b: {run: [work, '900', '0'], idempotent: true, image: busybox}
";
    json!({ "spec": "own.yaml", "files": [{ "path": "own.yaml", "text": format!("{default_image}{steps}{extra_step}") }] })
}

/// The body of an ad hoc run whose steps mount a volume, and compete for the memory of a cell.
pub(super) fn backup(rng: &mut SmallRng, volume: &str, free_mb: u64) -> Value {
    let workspace = rng.random_bool(0.5);
    let memory_mb = (free_mb / rng.random_range(1..=2)).max(16);
    let text = format!(
        "title: of {volume}
workspace: {workspace}
steps:
  dump: {{run: [work, '1500', '0'], idempotent: true, volumes: [{{name: {volume}, path: data}}]}}
  pack: {{each: [1, 2, 3], run: [work, '600', '0'], idempotent: true, memory_mb: {memory_mb}}}
"
    );
    json!({ "spec": "own.yaml", "files": [{ "path": "own.yaml", "text": text }] })
}
