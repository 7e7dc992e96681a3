//! Plans with blobs. They have their own seeds, so that the plans of smaller seeds stay as they were.

use std::ops::Range;

use super::{Plan, narrow, swarm, workers};
use crate::{auth_load::AuthLoad, blob_load::BlobLoad, faults::Moment, specs_load::SpecLoad};

/// All these seeds have blobs, and no smaller ones.
pub const BLOB_SEEDS: Range<u64> = 6_000_000..7_000_000;
/// One in this many larger seeds has them too. It is a prime, so that no other plan loses all its seeds.
const EVERY: u64 = 23;

pub(super) fn has_blobs(seed: u64) -> bool {
    BLOB_SEEDS.contains(&seed) || seed >= BLOB_SEEDS.end && seed.is_multiple_of(EVERY)
}

/// Adds blobs to a plan about members, workers or backups, or to one that combines everything but tokens and specs.
pub(super) fn draw(seed: u64) -> Plan {
    let plan = match seed % 5 {
        0 | 1 => narrow::draw(seed, Moment::Members),
        2 => workers::draw(seed),
        3 => narrow::draw(seed, Moment::Backups),
        _ => swarm::draw(seed),
    };
    Plan { blobs: BlobLoad { clients: 2 }, auth: AuthLoad::default(), specs: SpecLoad::default(), ..plan }
}
