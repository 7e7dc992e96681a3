//! Seeds pass without a planted bug. With a bug of `catches.ron`, they violate the invariant that is recorded there.

use capstan_sim_tests::{
    mutants::{
        self, Mutant, catches,
        hunt::{Controls, violated},
    },
    plan::{Area, Plan, ROUND, seeds},
    run::run,
};

/// A change of the code can change what a seed does. So this many others may stand in for a recorded one.
const SUBSTITUTES_MAX: usize = 40;

/// These bugs must be easy to catch: by so many of so many seeds.
const RATES: [(&str, usize, usize); 9] = [
    ("sync-never-durable", 3, 10),
    ("read-index-skipped", 3, 10),
    ("any-parent-suffices", 3, 10),
    ("retry-off-by-one", 3, 10),
    ("stopped-taken-for-complete", 3, 10),
    ("retry-started-before-commit", 3, 10),
    ("sequence-retry-off-by-one", 3, 10),
    ("epoch-kept", 3, 10),
    ("budget-ignored", 2, 4),
];

const STEPS: &[Area] = &[Area::Steps];
const PIPELINES: &[Area] = &[Area::Locks, Area::Secrets, Area::Triggers];
const VOLUMES: &[Area] = &[Area::Volumes];
const WORKERS: &[Area] = &[Area::Workers];
const BLOBS: &[Area] = &[Area::Blobs];

#[test]
fn steps() {
    check_areas(STEPS, 4);
}

#[test]
fn locks_secrets_and_triggers() {
    check_areas(PIPELINES, 4);
}

#[test]
fn volumes() {
    check_areas(VOLUMES, 10);
}

#[test]
fn workers() {
    check_areas(WORKERS, 8);
}

#[test]
fn blobs() {
    check_areas(BLOBS, 3);
}

#[test]
fn all_other_areas() {
    let tested = [STEPS, PIPELINES, VOLUMES, WORKERS, BLOBS].concat();
    let controls = Controls::default();
    check_catches(&controls, |area| !tested.contains(&area));
    for (name, times, seeds_max) in RATES {
        let mutant = mutants::find(name).expect("it is in the table");
        let catches =
            |seed: &u64| violated(Some(mutant), *seed).is_some() && controls.violated(*seed).is_none();
        let caught = seeds(mutant.areas, 1).take(seeds_max).filter(catches).take(times).count();
        assert_eq!(caught, times, "{name} is caught by so many of {seeds_max} seeds");
    }
}

#[test]
fn scenarios() {
    for seed in seeds(&[Area::Scenarios], 1).take_while(|seed| *seed <= ROUND) {
        let report = run(&Plan::from_seed(seed));
        assert!(report.violations.is_empty(), "{report}");
    }
}

/// Runs the first seeds of some areas, and then their bugs. Many bugs are caught by these same seeds.
fn check_areas(areas: &[Area], count: usize) {
    let controls = Controls::default();
    for seed in seeds(areas, 1).take(count) {
        assert_eq!(controls.violated(seed), None, "seed {seed}");
    }
    check_catches(&controls, |area| areas.contains(&area));
}

fn check_catches(controls: &Controls, is_chosen: impl Fn(Area) -> bool) {
    let mut checked = 0;
    for (name, (recorded, invariant)) in catches::read().expect("the file is valid") {
        let mutant = mutants::find(&name).expect("it is in the table");
        if is_chosen(mutant.areas[0]) {
            let seed = catching_seed(mutant, recorded, &invariant);
            assert_eq!(controls.violated(seed), None, "seed {seed} also fails without {name}");
            checked += 1;
        }
    }
    assert!(checked > 0, "no bug of these areas is recorded");
}

fn catching_seed(mutant: Mutant, recorded: u64, invariant: &str) -> u64 {
    let (name, catches) =
        (mutant.name, |seed: &u64| violated(Some(mutant), *seed).as_deref() == Some(invariant));
    if catches(&recorded) {
        return recorded;
    }
    let seed = seeds(mutant.areas, 1).take(SUBSTITUTES_MAX).find(catches);
    let seed = seed.unwrap_or_else(|| panic!("with {name}, no seed violates: {invariant}"));
    println!("{name} needs seed {seed} now; put that into catches.ron to save the search");
    seed
}
