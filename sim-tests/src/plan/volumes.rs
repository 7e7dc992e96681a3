//! Plans with volumes and images.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{Plan, narrow, swarm};
use crate::{
    auth_load::AuthLoad, backup_load::BackupLoad, faults::Moment, rollout_load::RolloutLoad,
    specs_load::SpecLoad, versions_load::VersionsLoad, volume_load::VolumeLoad,
};

/// Added to the seed, so that these choices differ from those of the underlying plan.
const VOLUMES: u64 = 0x701e;

/// Generates a plan with clients of volumes. About two thirds are narrow plans, which have few other clients. The rest
/// adds volumes to a plan with mixed loads, unless that changes the members. The loads of tokens, specs, versions,
/// backups and updates are always turned off.
pub(super) fn draw(seed: u64) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed ^ VOLUMES);
    let combined = if seed.is_multiple_of(3) { Some(swarm::draw_background(seed)) } else { None };
    let plan = match combined {
        Some(plan) if !plan.members.is_on() => plan,
        _ => narrow::draw(seed, Moment::Volumes),
    };
    let think_max = Duration::from_millis(600 << rng.random_range(0..3));
    Plan {
        volumes: VolumeLoad {
            clients: 2,
            think_max,
            are_images_uneven: true,
            creates_by_import: seed % 16 >= 8,
        },
        auth: AuthLoad::default(),
        specs: SpecLoad::default(),
        versions: VersionsLoad::default(),
        backups: BackupLoad::default(),
        rollouts: RolloutLoad::default(),
        ..plan
    }
}
