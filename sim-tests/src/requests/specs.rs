//! The specs of a run: `specs.yaml`, `control.yaml`, and two files with random graphs.

use std::{fmt::Write, sync::Arc};

use capstan_model::requests::spec::Specs;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

/// The random request with the features of Spin Cycle.
pub(crate) const DRAWN: &str = "drawn";
/// The random request that also has timeouts, approvals and growing waits.
pub(crate) const DRAWN_CONTROL: &str = "drawn-beyond";
/// Added to the seed for the second one, so that it does not change the first.
const CONTROL: u64 = 0xbe70;

/// The most nodes of each of its sequences; that of the request comes last. Together with the jobs around
/// each sequence, this makes at most 38 jobs.
const NODES_MAX: [usize; 3] = [3, 4, 6];

/// The specs of all runs, and perhaps one more file. Panics if they are wrong.
pub(crate) fn load(seed: u64, more: Option<(String, String)>) -> Arc<Specs> {
    Arc::new(
        capstan_formats::spec::load(files(seed).into_iter().chain(more))
            .expect("the simulation's specs are right"),
    )
}

/// Returns the path and the content of each spec file.
///
/// The cluster stores paths and contents, comments included, so changing either changes the events of every seed. That
/// is why the two `beyond` paths are not named after their sources.
pub(crate) fn files(seed: u64) -> [(String, String); 4] {
    let drawn = draw(DRAWN, &mut SmallRng::seed_from_u64(seed));
    let drawn_control = draw(DRAWN_CONTROL, &mut SmallRng::seed_from_u64(seed ^ CONTROL));
    [
        ("specs.yaml", include_str!("specs.yaml")),
        ("beyond.yaml", include_str!("control.yaml")),
        ("drawn.yaml", &drawn),
        ("drawn-beyond.yaml", &drawn_control),
    ]
    .map(|(path, text)| (path.to_owned(), text.to_owned()))
}

/// Generates the YAML of three sequences with random nodes. The last one is the request. Each may contain the one
/// before it.
fn draw(request: &str, rng: &mut SmallRng) -> String {
    let mut text = "sequences:\n".to_owned();
    let inmost = format!("{request}-inmost");
    let inner = format!("{request}-inner");
    let names = [inmost.as_str(), inner.as_str(), request];
    let has_control = request == DRAWN_CONTROL;
    for (level, (name, nodes_max)) in names.into_iter().zip(NODES_MAX).enumerate() {
        let is_request = name == request;
        let args = "args: {required: [{name: cmd, desc: Program}, {name: args, desc: Its words}]}";
        let timeout = match has_control && is_request && rng.random_bool(0.4) {
            true => format!("\n    timeout: {}s", rng.random_range(2..=30)),
            false => String::new(),
        };
        writeln!(text, "  {name}:\n    request: {is_request}{timeout}\n    {args}\n    nodes:")
            .expect("a String takes all");

        let node_count = rng.random_range(1..=nodes_max);
        let calls_sequence = level > 0 && rng.random_bool(0.8);
        let sequence_node = if calls_sequence { Some(rng.random_range(0..node_count)) } else { None };
        for node in 0..node_count {
            let is_sequence = sequence_node == Some(node);
            let kind = match is_sequence {
                true => format!("category: sequence, type: {}", names[level - 1]),
                false if has_control && rng.random_bool(0.2) => "category: job, type: approval".to_owned(),
                false => "category: job, type: shell-command".to_owned(),
            };
            let timeout = match has_control && !is_sequence && rng.random_bool(0.4) {
                true => format!(", timeout: {}ms", rng.random_range(100..5_000)),
                false => String::new(),
            };
            let deps: Vec<String> =
                (0..node).filter(|_| rng.random_bool(0.4)).map(|dep| format!("node-{dep}")).collect();
            let deps = deps.join(", ");
            let retry = retry(has_control, rng);
            let args = match kind.ends_with("approval") {
                true => "args: []",
                false => "args: [{expected: cmd}, {expected: args}]",
            };
            writeln!(text, "      node-{node}: {{{kind}, {args}, deps: [{deps}]{timeout}{retry}}}")
                .expect("a String takes all");
        }
    }
    text
}

/// Generates the retry keys of a node, each after a comma. With `may_grow` they may include a backoff.
fn retry(may_grow: bool, rng: &mut SmallRng) -> String {
    let retry_keys = match rng.random_range(0..4) {
        0 | 1 => return String::new(),
        2 => return format!(", retry: {}", rng.random_range(1..=2)),
        _ => format!(", retry: 1, retryWait: {}ms", rng.random_range(1..=600)),
    };
    if !may_grow || rng.random_bool(0.3) {
        return retry_keys;
    }
    let retry_keys = retry_keys.replace("retry: 1", "retry: 3");
    let wait_max_key = match rng.random_bool(0.5) {
        true => format!(", retryWaitMax: {}ms", rng.random_range(600..=1_500)),
        false => String::new(),
    };
    format!(
        "{retry_keys}, retryBackoff: {}.{}{wait_max_key}",
        rng.random_range(1..=2),
        rng.random_range(0..10)
    )
}
