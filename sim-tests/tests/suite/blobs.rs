//! Runs with blobs and logs pass, and catch the bugs that are planted in their code.

use capstan_sim_tests::{
    mutants::{self, Area, hunt::violated},
    plan::{BLOB_SEEDS, Plan},
};

#[test]
fn runs_with_blobs_violate_nothing() {
    // One plan each about members, workers and backups.
    for seed in BLOB_SEEDS.skip(1).take(3) {
        assert_eq!(violated(None, seed), None, "seed {seed}");
    }
}

#[test]
fn bugs_in_blobs_and_logs_are_caught() {
    // The plans with logs come first. They catch most bugs of blobs too.
    let mut seeds = Vec::from_iter(BLOB_SEEDS.take(30));
    seeds.sort_by_cached_key(|seed| Plan::from_seed(*seed).logs.clients == 0);
    for mutant in mutants::all().filter(|mutant| matches!(mutant.area, Area::Blob | Area::Output)) {
        crate::planted::assert_caught_in(seeds.iter().copied(), mutant);
    }
}
