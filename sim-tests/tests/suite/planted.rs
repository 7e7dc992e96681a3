//! Searches seeds for one that catches a planted bug.

use capstan_sim_tests::mutants::{Mutant, hunt::violated};

/// The seeds that caught bugs after a long search. They only save time: if one no longer does, the others follow.
const FIRST_TRIES: &[(&str, u64)] = &[
    ("address-given-twice", 2_000_002),
    ("empty-volume-made", 2_000_005),
    ("freed-memory-not-handed-out", 2_000_007),
    ("gateway-acknowledges-alone", 3_000_017),
    ("impaired-slot-handed-on", 3_000_007),
    ("lagging-server-deletes-blobs", 6_000_003),
    ("offer-not-withdrawn", 3_000_002),
    ("partial-import-used", 2_000_005),
    ("pending-trigger-lost", 1_000_003),
    ("per-cell-ignored", 3_000_003),
    ("port-given-twice", 2_000_001),
    ("relabelled-not-evacuated", 3_000_001),
    ("report-answered-before-assignment", 3_000_010),
    ("report-sender-unchecked", 3_000_001),
    ("revert-restarts-good", 46),
    ("revoke-ends-at-once", 3_000_005),
    ("sealed-with-dropped-key", 1_000_014),
    ("server-leaves-with-blobs", 6_000_000),
    ("services-need-no-images", 2_000_006),
    ("started-before-old-ended", 2_000_003),
    ("step-ignores-pin", 2_000_001),
    ("step-is-no-user", 2_000_002),
    ("step-memory-not-counted", 2_000_001),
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
