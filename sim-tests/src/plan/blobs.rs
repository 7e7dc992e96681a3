//! Plans with blobs and logs. They have their own seeds, so that the plans of smaller seeds stay as they were.

use std::ops::Range;

use super::{Plan, narrow, swarm, workers};
use crate::{
    auth_load::AuthLoad, blob_load::BlobLoad, faults::Moment, log_load::LogLoad, specs_load::SpecLoad,
};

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
        2 => with_logs(workers::draw(seed)),
        3 => narrow::draw(seed, Moment::Backups),
        _ => with_logs(swarm::draw(seed)),
    };
    Plan {
        blobs: BlobLoad { clients: 2, images: !seed.is_multiple_of(3) },
        auth: AuthLoad::default(),
        specs: SpecLoad::default(),
        ..plan
    }
}

/// The cluster deletes some of the requests with logs, and keeps others to the end.
fn with_logs(mut plan: Plan) -> Plan {
    plan.retention.kept.get_or_insert(12);
    Plan { logs: LogLoad { clients: 2 }, ..plan }
}
