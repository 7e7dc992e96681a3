//! Runs with volumes and images pass, and catch the bugs that are planted in their code.

use capstan_sim_tests::{
    mutants::{self, Area, hunt::violated},
    plan::VOLUME_SEEDS,
};

#[test]
fn runs_with_volumes_violate_nothing() {
    for seed in VOLUME_SEEDS.take(10) {
        assert_eq!(violated(None, seed), None, "seed {seed}");
    }
}

#[test]
fn bugs_in_volumes_and_images_are_caught() {
    for mutant in mutants::all().filter(|mutant| mutant.area == Area::Container) {
        crate::planted::assert_caught_in(VOLUME_SEEDS.take(40), mutant);
    }
}
