//! Runs every target with the inputs of its corpus, without the fuzzer.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use capstan_fuzz::{TARGETS, Verdict};

/// The names of inputs that `write-seeds` makes begin with this.
const SEED: &str = "seed-";

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

fn names(directory: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn no_input_of_the_corpus_breaks_its_target() {
    for target in TARGETS.iter().filter(|target| target.can_run()) {
        let directory = corpus().join(target.name);
        for name in names(&directory) {
            println!("{}/{name}", target.name);
            (target.run)(&fs::read(directory.join(name)).unwrap());
        }
    }
}

#[test]
fn every_seed_is_understood() {
    for target in TARGETS.iter().filter(|target| target.can_run()) {
        for seed in (target.seeds)() {
            let verdict = (target.run)(&seed.bytes);
            assert_eq!(verdict, Verdict::Understood, "{}: seed {}", target.name, seed.name);
        }
    }
}

/// Counts the targets that the two tests above leave out as a skip.
#[test]
fn every_target_can_run() {
    if let Some(target) = TARGETS.iter().find(|target| !target.can_run()) {
        capstan_testing::skip(&format!("the fuzz target {} needs root", target.name));
    }
}

#[test]
fn the_corpus_holds_every_seed_as_it_is_now() {
    for target in TARGETS {
        let directory = corpus().join(target.name);
        let seeds = (target.seeds)();
        for seed in &seeds {
            let kept = fs::read(directory.join(format!("{SEED}{}", seed.name))).ok();
            assert_eq!(kept.as_ref(), Some(&seed.bytes), "{}: run `cargo run -p capstan-fuzz`", seed.name);
        }
        let kept = names(&directory).iter().filter(|name| name.starts_with(SEED)).count();
        assert_eq!(
            kept,
            seeds.len(),
            "{}: an old seed is left: run `cargo run -p capstan-fuzz`",
            target.name
        );
    }
}

#[test]
fn every_corpus_has_its_target() {
    let targets: BTreeSet<_> = TARGETS.iter().map(|target| target.name.to_owned()).collect();
    assert_eq!(targets.len(), TARGETS.len(), "two targets have the same name");
    assert_eq!(names(&corpus()), targets);
}
