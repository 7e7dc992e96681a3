//! Runs the transcripts in `workflow_scripts`. Each shows one behaviour of specs or requests.
//!
//! `spec` loads a file of YAML. `build` expands a request and prints its chain, and `create` also stores it.
//! The job types are those of `workflow_common`. `end` reports the newest try of a job for the owner of the
//! request, unless `by`, `epoch` or `try` name others. If several jobs have the name, it is the first running
//! one. Each command that changes something is one log entry, a second after the last one or at `at`. Its
//! output is its reply, then the events. After each entry, the replica loads the rows again and checks all
//! invariants. `UPDATE_GOLDENFILES=1` records.

use std::sync::Arc;

use capstan_model::requests::json::JsonMap;

use crate::{script_common::run_all, workflow_common::build, workflow_runner::Runner};

#[test]
fn every_script_holds() {
    run_all::<Runner>("workflow_scripts");
}

/// The example specs load without a warning, and the request `test` has 15 jobs.
#[test]
fn the_examples_are_valid() {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/specs");
    let files = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let texts = files.map(|path| (path.display().to_string(), std::fs::read_to_string(&path).unwrap()));
    let specs = capstan_formats::spec::load(texts).unwrap();
    assert_eq!(specs.warnings(), []);
    let built = build(&Arc::new(specs), "test", &JsonMap::new(), |calls| calls.drain(..).collect()).unwrap();
    assert_eq!(built.chain.len(), 15);
}

#[test]
fn a_request_shows_its_last_hundred_retries() {
    let spec = "sequences: {R: {request: true, nodes: {a: {category: job, type: ok}}}}";
    let mut script = format!("spec '{spec}'\njoin 1.1 types=ok\ncreate r1 R\nend r1 a failed\n");
    script.extend((2..=121).map(|number| format!("retry_request r{number} r1\n")));
    script += "show r1\n---\n";
    let shown = goldenscript::generate(&mut Runner::default(), &script).unwrap();
    let retries: Vec<&str> = shown.lines().filter_map(|line| line.strip_prefix("  retried by ")).collect();
    assert_eq!((retries.len(), retries[0], retries[99]), (100, "r22", "r121"));
}
