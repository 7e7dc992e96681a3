//! Seeds pass without a planted bug. With a bug of `catches.ron`, they violate the invariant that is recorded there.

use capstan_sim_tests::{
    mutants::{
        self, Mutant, catches,
        hunt::{Controls, violated},
    },
    plan::{self, Area, AreaSeed, ROUND},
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
const WORKERS: &[Area] = &[Area::Workers, Area::Networks];
const STACKS: &[Area] = &[Area::Stacks];
const RESTORES: &[Area] = &[Area::Restores];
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
fn stacks() {
    check_areas(STACKS, 6);
}

#[test]
fn restores() {
    check_areas(RESTORES, 6);
}

#[test]
fn all_other_areas() {
    let tested = [STEPS, PIPELINES, VOLUMES, WORKERS, BLOBS, STACKS, RESTORES].concat();
    let controls = Controls::default();
    check_catches(&controls, |area| !tested.contains(&area));
    for (name, times, seeds_max) in RATES {
        let mutant = mutants::find(name).expect("it is in the table");
        let catches =
            |seed: &AreaSeed| violated(Some(mutant), *seed).is_some() && controls.violated(*seed).is_none();
        let caught = seeds(mutant.areas).take(seeds_max).filter(catches).take(times).count();
        assert_eq!(caught, times, "{name} is caught by so many of {seeds_max} seeds");
    }
}

#[test]
fn scenarios() {
    check_round(Area::Scenarios);
}

#[test]
fn scenarios_under_faults() {
    check_round(Area::FaultyScenarios);
}

fn check_round(area: Area) {
    for seed in seeds(&[area]).take_while(|seed| seed.seed <= ROUND) {
        let report = run(&seed.plan());
        assert!(report.violations.is_empty(), "{report}");
    }
}

fn seeds(areas: &[Area]) -> impl Iterator<Item = AreaSeed> + use<> {
    plan::seeds(areas, 1).map(AreaSeed::of)
}

/// Runs the first seeds of some areas, and then their bugs. Many bugs are caught by these same seeds.
fn check_areas(areas: &[Area], count: usize) {
    let controls = Controls::default();
    for seed in seeds(areas).take(count) {
        assert_eq!(controls.violated(seed), None, "script/sim {seed}");
    }
    check_catches(&controls, |area| areas.contains(&area));
}

fn check_catches(controls: &Controls, is_chosen: impl Fn(Area) -> bool) {
    let mut checked = 0;
    for (name, (recorded, invariant)) in catches::read().expect("the file is valid") {
        let mutant = mutants::find(&name).expect("it is in the table");
        if is_chosen(mutant.areas[0]) {
            let seed = catching_seed(mutant, recorded, &invariant);
            assert_eq!(controls.violated(seed), None, "script/sim {seed} also fails without {name}");
            checked += 1;
        }
    }
    assert!(checked > 0, "no bug of these areas is recorded");
}

fn catching_seed(mutant: Mutant, recorded: AreaSeed, invariant: &str) -> AreaSeed {
    let name = mutant.name;
    let catches = |seed: &AreaSeed| violated(Some(mutant), *seed).as_deref() == Some(invariant);
    if catches(&recorded) {
        return recorded;
    }
    let seed = seeds(mutant.areas).take(SUBSTITUTES_MAX).find(catches);
    let seed = seed.unwrap_or_else(|| panic!("with {name}, no seed violates: {invariant}"));
    println!("{name} needs {seed} now; script/sim mutants --refresh saves the search");
    seed
}
