//! Plans with blobs and logs.

use super::{Plan, narrow, swarm, workers};
use crate::{
    auth_load::AuthLoad, blob_load::BlobLoad, faults::Moment, log_load::LogLoad, specs_load::SpecLoad,
};

/// Adds blobs to a plan about members, workers or backups, or to one that combines everything but tokens and specs.
pub(super) fn draw(seed: u64) -> Plan {
    let plan = match seed % 5 {
        0 | 1 => narrow::draw(seed, Moment::Members),
        2 => with_logs(workers::draw(seed)),
        3 => narrow::draw(seed, Moment::Backups),
        _ => with_logs(swarm::draw_background(seed)),
    };
    Plan {
        blobs: BlobLoad { clients: 2, images: !seed.is_multiple_of(3) },
        auth: AuthLoad::default(),
        specs: SpecLoad::default(),
        ..plan
    }
}

/// Adds clients that read logs. The cluster deletes some of their requests, and keeps others to the end.
fn with_logs(mut plan: Plan) -> Plan {
    plan.retention.kept.get_or_insert(12);
    Plan { logs: LogLoad { clients: 2 }, ..plan }
}
