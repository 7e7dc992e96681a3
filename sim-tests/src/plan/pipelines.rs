//! Plans with pipelines.

use std::time::Duration;

use capstan_model::machine::versions::V4;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{Heal, Plan, narrow, swarm};
use crate::{
    auth_load::AuthLoad,
    backup_load::BackupLoad,
    faults::{self, Moment, Swarm},
    pipelines::{Kind, PipelineLoad},
    restart_load::RestartLoad,
    specs_load::SpecLoad,
    trigger_load,
    versions_load::VersionsLoad,
};

/// Added to the seed, so that these choices differ from those of the underlying plan.
const PIPELINES: u64 = 0x919e;

/// Half of the plans are narrow. The others add pipelines to a plan that combines everything but pushes of
/// other specs. A third of all require tokens. Unless the members change, a third of those with faults begin with
/// the previous release, and another third end with new clusters.
pub(super) fn draw(seed: u64, focus: Kind) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed ^ PIPELINES);
    let is_narrow = rng.random_bool(0.5);
    let mut plan =
        if is_narrow { narrow::draw(seed, Moment::Pipeline) } else { swarm::draw_background(seed) };
    let pipelines = PipelineLoad::draw(&mut rng, focus);
    let fault_time =
        if pipelines.triggers > 1 { trigger_load::SAFETY } else { plan.safety.max(Duration::from_secs(40)) };
    // Steps survive only with a guardian service, which every installed node has.
    if focus == Kind::Steps && !seed.is_multiple_of(4) {
        plan.restarts.services = RestartLoad::ALL_NODES;
    }

    let swarm =
        Swarm { seed: rng.random(), time: fault_time, nodes: plan.nodes, timing: plan.timing.clone() };
    let mut schedule = Vec::new();
    if !plan.schedule.is_empty() {
        schedule = if is_narrow { Moment::Pipeline.schedule(&swarm) } else { faults::schedule(&swarm) };
        if plan.members.is_on() {
            schedule.extend(Moment::Members.schedule(&swarm));
        }
        if pipelines.triggers > 0 {
            schedule.extend(trigger_load::faults(&mut rng, fault_time));
        }
        schedule.sort_by_key(|planned| planned.at);
    }

    let mut versions = VersionsLoad::default();
    let mut backups = BackupLoad::default();
    let has_faults = !schedule.is_empty();
    if has_faults && !plan.members.is_on() {
        match seed % 3 {
            0 if plan.nodes > 1 => {
                versions = VersionsLoad { old_version: V4, ..VersionsLoad::draw_some(&mut rng, plan.nodes) }
            }
            1 => backups = BackupLoad::draw_some(&mut rng),
            _ => {}
        }
    }

    let requires_tokens = rng.random_ratio(1, 3);
    let auth = AuthLoad { clients: if requires_tokens { 1 } else { 0 }, think_max: Duration::from_secs(1) };
    // Steps have to survive the restarts of an operator.
    let has_operator = is_narrow && has_faults && rng.random_bool(0.4);
    let restarts_by_operator =
        RestartLoad { services: RestartLoad::ALL_NODES, operators: 1, think_max: Duration::from_secs(8) };
    Plan {
        restarts: if has_operator { restarts_by_operator } else { plan.restarts },
        // A node with an old binary may not belong to the healed majority.
        heal: if versions.is_on() { Heal::All } else { plan.heal },
        safety: fault_time,
        pipelines,
        schedule,
        specs: SpecLoad { is_seeded: requires_tokens, ..SpecLoad::default() },
        auth,
        versions,
        backups,
        ..plan
    }
}
