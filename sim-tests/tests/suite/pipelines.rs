//! Runs with pipelines pass, and catch the bugs that are planted in their code.

use capstan_sim_tests::{
    mutants::{self, hunt::violated},
    plan::PIPELINE_SEEDS,
};

#[test]
fn runs_with_pipelines_violate_nothing() {
    for seed in PIPELINE_SEEDS.take(8) {
        assert_eq!(violated(None, seed), None, "seed {seed}");
    }
}

#[test]
fn bugs_in_pipelines_are_caught() {
    let names = ["stop-misses-child", "limit-leaks", "sealed-with-dropped-key", "pending-trigger-lost"];
    for name in names {
        let mutant = mutants::find(name).expect("it is in the table");
        crate::planted::assert_caught_in(PIPELINE_SEEDS.take(20), mutant);
    }
}
