//! Damaged copies of a backup.

use rand::{RngExt, rngs::SmallRng};

use crate::disk::flipped;

/// Damages a copy of `file` as a bad disk or an interrupted transfer may. Returns a description of the damage, and the
/// copy. The file must not be empty.
pub(super) fn damaged(file: &[u8], rng: &mut SmallRng) -> (&'static str, Vec<u8>) {
    match rng.random_range(0..3) {
        0 => ("a flipped bit", flipped(file, rng).to_vec()),
        1 => {
            let from = rng.random_range(0..file.len());
            let to = rng.random_range(from..file.len()) + 1;
            ("a hole", [&file[..from], &file[to..]].concat())
        }
        _ => {
            // Every order of magnitude is equally likely.
            let lost_max = 1_usize << rng.random_range(0..=file.len().ilog2());
            let lost = rng.random_range(1..=lost_max);
            ("no end", file[..file.len() - lost].to_vec())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_damaged_copy_always_differs() {
        let mut kinds = BTreeSet::new();
        for len in [1_u8, 2, 200] {
            let file: Vec<u8> = (0..len).collect();
            for seed in 0..100 {
                let (kind, copy) = damaged(&file, &mut SmallRng::seed_from_u64(seed));
                assert_ne!(copy, file, "{len} bytes, seed {seed}: {kind}");
                kinds.insert(kind);
            }
        }
        assert_eq!(kinds.len(), 3);
    }
}
