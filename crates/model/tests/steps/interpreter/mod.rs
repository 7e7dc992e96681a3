//! Differential test of the steps format: generated files run in the state machine and in a reference interpreter.
//!
//! Both must show the same preview, start the same tries at the same times with the same values, and end in the same
//! state. Then both retry the request. Slots and locks never run out here, and no machine is lost.
//!
//! `CAPSTAN_PIPELINES` is the number of files, and `PROPTEST_RNG_SEED` chooses them.

mod cluster;

use std::collections::BTreeSet;

use capstan_invariants::steps::{
    generator,
    reference::{self, Memory},
    scenario::{Dice, Outcome, Scenario},
};
use capstan_model::machine::versions;

use self::cluster::Cluster;

/// A request and its retries.
const ROUNDS: u8 = 4;
/// One of this many files also checks the invariants of the state and the log, which is slow.
const CHECKED_EVERY: u64 = 40;

/// Returns the states of the requests, or the first difference.
fn compare(seed: u64, version: u32) -> Result<Vec<&'static str>, String> {
    // The rules of version 4 differ from the manual after stops, pauses, timeouts and rejections, and in retries.
    let mut dice = Dice(seed);
    let is_calm = version < versions::V5;
    let file = generator::generate(&mut dice, is_calm);
    let mut cluster = Cluster::new(&file, version, seed.is_multiple_of(CHECKED_EVERY));
    let mut memory = Memory::default();
    let mut states = Vec::new();
    for round in 1..=if is_calm { 1 } else { ROUNDS } {
        let scenario = Scenario::generate(&mut dice, is_calm);
        let Some(expected) = reference::run(&file, &scenario, &mut memory) else { break };
        let found = cluster.run(round, &scenario);
        if found != expected {
            let texts: Vec<String> = file.texts().into_values().collect();
            let texts = texts.join("\n");
            let difference = difference(&expected, &found);
            return Err(format!("seed {seed}, after {states:?}\n{texts}\n{scenario:?}\n{difference}"));
        }
        states.push(found.state);
        if found.state == "COMPLETE" {
            break;
        }
    }
    cluster.check_log();
    Ok(states)
}

fn difference(expected: &Outcome, found: &Outcome) -> String {
    let [expected, found] = [expected, found].map(Outcome::lines);
    let same = expected.iter().zip(&found).take_while(|(expected, found)| expected == found).count();
    let [same, expected, found] =
        [&found[..same], &expected[same..], &found[same..]].map(|part| part.join("\n"));
    format!("{same}\nthe reference continues:\n{expected}\nthe cluster continues:\n{found}")
}

/// Fails with the shortest difference.
fn compare_all(files: u64, version: u32) -> Vec<Vec<&'static str>> {
    let first = variable("PROPTEST_RNG_SEED", 1).wrapping_mul(1_000_000);
    let results: Vec<_> = (first..first + files).map(|seed| compare(seed, version)).collect();
    let differences: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
    if let Some(shortest) = differences.iter().min_by_key(|text| text.len()) {
        panic!("{} of {files} files differ, such as {shortest}", differences.len());
    }
    let states: Vec<_> = results.into_iter().flatten().collect();
    let open = states.iter().filter(|states| states.is_empty()).count();
    assert!(open * 10 < states.len(), "the reference has no result for {open} files");
    states
}

#[expect(clippy::disallowed_methods, reason = "the test reads the variable, not the model")]
fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

fn files() -> u64 {
    variable("CAPSTAN_PIPELINES", 500)
}

#[test]
fn files_run_and_are_retried_as_in_the_reference() {
    let states = compare_all(files(), versions::NEWEST);
    let of_retries: BTreeSet<_> = states.iter().filter_map(|states| states.get(1).copied()).collect();
    assert_eq!(of_retries, ["COMPLETE", "FAIL", "STOPPED"].into());
}

#[test]
fn uninterrupted_files_run_as_in_the_reference_before_version_5() {
    compare_all(files() / 5, versions::V4);
}
