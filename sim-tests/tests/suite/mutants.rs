//! The simulator catches planted bugs, and each bug has its place in the code. `sim mutants` hunts all of
//! them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use capstan_sim_tests::{
    mutants::{self, hunt::violated},
    plan::Plan,
};

/// The crates with planted bugs, beside the simulator.
const CRATES: [&str; 5] = ["crates/model", "raft-store", "api", "node", "crates/backup"];

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the folder is there") {
        let path = entry.expect("the folder can be read").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The files that mention each bug.
fn places() -> BTreeMap<String, Vec<PathBuf>> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    sources(&here.join("src"), &mut files);
    CRATES.iter().for_each(|name| sources(&here.join("..").join(name).join("src"), &mut files));
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("sources are text");
        let code: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        for rest in code.join("\n").split("mutant!(\"").skip(1) {
            let name = rest.split('"').next().expect("a string has an end");
            places.entry(name.to_owned()).or_default().push(file.clone());
        }
    }
    places
}

#[test]
fn every_bug_has_one_place_and_every_place_a_bug() {
    let places = places();
    for mutant in mutants::all() {
        let found = places.get(mutant.name).map_or(&[][..], Vec::as_slice);
        assert_eq!(found.len(), 1, "{} is planted at {found:?}", mutant.name);
    }
    let unknown: Vec<_> = places.keys().filter(|name| mutants::find(name).is_err()).collect();
    assert_eq!(unknown, Vec::<&String>::new(), "these are planted and not in the table");
}

/// Plants a bug, and runs seeds until this many have caught it.
fn assert_caught(name: &str, times: usize, seeds_max: u64) {
    let mutant = mutants::find(name).expect("it is in the table");
    let caught = (1..=seeds_max).filter_map(|seed| violated(Some(mutant), seed)).take(times).count();
    assert_eq!(caught, times, "{name} is caught in so many of {seeds_max} seeds");
}

#[test]
fn a_disk_that_makes_nothing_durable_is_caught() {
    assert_caught("sync-never-durable", 3, 10);
}

#[test]
fn reads_that_ask_no_quorum_are_caught() {
    assert_caught("read-index-skipped", 3, 10);
}

#[test]
fn jobs_that_start_before_all_their_parents_are_complete_are_caught() {
    assert_caught("any-parent-suffices", 3, 10);
}

#[test]
fn jobs_that_are_tried_too_often_are_caught() {
    assert_caught("retry-off-by-one", 3, 10);
}

#[test]
fn broken_off_work_that_counts_as_done_is_caught() {
    assert_caught("stopped-taken-for-complete", 3, 10);
}

#[test]
fn retries_that_start_before_they_are_committed_are_caught() {
    assert_caught("retry-started-before-commit", 3, 10);
}

#[test]
fn sequences_that_are_tried_too_often_are_caught() {
    assert_caught("sequence-retry-off-by-one", 3, 10);
}

#[test]
fn drained_nodes_that_start_jobs_are_caught() {
    assert_caught("drained-node-starts", 1, 20);
}

#[test]
fn takeovers_under_the_old_epoch_are_caught() {
    assert_caught("epoch-kept", 3, 10);
}

#[test]
fn a_state_that_outgrows_its_budget_is_caught() {
    let seeds: Vec<u64> =
        (1..500).filter(|seed| Plan::from_seed(*seed).budget.kib.is_some()).take(4).collect();
    let mutant = mutants::find("budget-ignored").expect("it is in the table");
    assert_eq!(seeds.iter().find_map(|seed| violated(None, *seed)), None);
    let caught = seeds.iter().filter_map(|seed| violated(Some(mutant), *seed)).count();
    assert!(caught >= 2, "{caught} of {seeds:?} catch it");
}
