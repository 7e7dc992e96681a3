//! Runs with blobs pass, and catch the bugs that are planted in their code.

use capstan_sim_tests::{
    mutants::{self, hunt::violated},
    plan::BLOB_SEEDS,
};

#[test]
fn runs_with_blobs_violate_nothing() {
    // One plan each about members, workers and backups.
    for seed in BLOB_SEEDS.skip(1).take(3) {
        assert_eq!(violated(None, seed), None, "seed {seed}");
    }
}

#[test]
fn bugs_in_the_blob_store_are_caught() {
    for name in ["blob-not-synced", "failed-copy-counted", "used-blob-expires", "any-blob-served"] {
        let mutant = mutants::find(name).expect("it is in the table");
        crate::planted::assert_caught_in(BLOB_SEEDS.take(20), mutant);
    }
}
