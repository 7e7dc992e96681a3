//! Searches seeds for one that catches a planted bug.

use capstan_sim_tests::mutants::{Mutant, hunt::violated};

/// The seeds that caught bugs after a long search. They only save time: if one no longer does, the others follow.
const FIRST_TRIES: &[(&str, u64)] = &[
    ("any-blob-served", 6_000_002),
    ("blob-not-synced", 6_000_001),
    ("empty-volume-made", 2_000_005),
    ("failed-copy-counted", 6_000_001),
    ("gateway-acknowledges-alone", 3_000_017),
    ("pending-trigger-lost", 1_000_002),
    ("relabelled-not-evacuated", 3_000_002),
    ("report-answered-before-assignment", 3_000_010),
    ("revert-restarts-good", 46),
    ("revoke-ends-at-once", 3_000_005),
    ("sealed-with-dropped-key", 1_000_002),
];

pub(crate) fn assert_caught_in(seeds: impl Iterator<Item = u64>, mutant: Mutant) {
    let mut seeds = Vec::from_iter(seeds);
    seeds.sort_by_key(|seed| !FIRST_TRIES.contains(&(mutant.name, *seed)));
    let misses = seeds.iter().position(|seed| violated(Some(mutant), *seed).is_some());
    let misses = misses.unwrap_or_else(|| panic!("no seed catches {}", mutant.name));
    if misses > 1 {
        println!("(\"{}\", {}) in FIRST_TRIES would save {misses} runs", mutant.name, seeds[misses]);
    }
}
