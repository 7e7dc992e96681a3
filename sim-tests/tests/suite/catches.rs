//! Seeds pass without a planted bug. With a bug of `catches.ron`, they violate the invariant that is recorded there.

use capstan_sim_tests::{
    mutants::{
        self, Mutant, catches,
        hunt::{Controls, violated},
    },
    plan::{Area, seeds},
};

/// A change of the code can change what a seed does. So this many others may stand in for a recorded one.
const SUBSTITUTES_MAX: usize = 40;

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
    check_catches(&Controls::default(), |area| !tested.contains(&area));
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
