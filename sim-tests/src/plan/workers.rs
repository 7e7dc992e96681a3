//! Plans with workers. They draw from random numbers of their own, so the other choices of a seed stay as they
//! were without them.

use std::time::Duration;

use capstan_model::machine::versions;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{Plan, narrow};
use crate::{
    coverage::SMALL_PIECE,
    faults::{Moment, Swarm},
    versions_load::{NeverUpgraded, VersionsLoad},
    worker_load::WorkerLoad,
};

/// Added to the seed, so that these choices differ from those of the underlying plan.
const WORKERS: u64 = 0x3012;

/// Generates a narrow plan about workers. It has few workers, so that each fault hits one that has work.
pub(super) fn draw(seed: u64) -> Plan {
    let mut rng = SmallRng::seed_from_u64(seed ^ WORKERS);
    let workers = WorkerLoad {
        machines: rng.random_range(2..=4),
        clients: 2,
        think_max: Duration::from_millis(1_200),
        liars: rng.random_bool(0.5).into(),
        removes: rng.random_bool(0.5),
        has_networks: false,
    };
    let plan = narrow::draw(seed, Moment::Workers);
    Plan { workers, buggify: plan.buggify.including(SMALL_PIECE), ..plan }
}

/// Generates a plan with workers and container networks, in which an operator upgrades the cluster. The cluster
/// begins with version 6, whose containers have neither TLS nor a filter.
pub(super) fn with_networks(seed: u64) -> Plan {
    let mut plan = draw(seed);
    let mut rng = SmallRng::seed_from_u64(!seed ^ WORKERS);
    plan.workers.has_networks = true;
    plan.versions = VersionsLoad {
        old: 1,
        old_version: versions::V6,
        operators: 1,
        think_max: Duration::from_secs(2),
        due_after: Some(Duration::from_secs(2)),
        never_upgraded: if rng.random_bool(0.5) { NeverUpgraded::Workers } else { NeverUpgraded::None },
    };
    plan
}

/// Gives half of the plans one to eight workers, and their faults.
pub(super) fn add(mut plan: Plan) -> Plan {
    let mut rng = SmallRng::seed_from_u64(plan.seed ^ WORKERS);
    if rng.random_bool(0.5) {
        return plan;
    }
    let has_faults = !plan.is_faultless();
    plan.workers = WorkerLoad {
        machines: rng.random_range(1..=8),
        clients: rng.random_range(0..=2),
        think_max: Duration::from_millis(1_500 << rng.random_range(0..3)),
        liars: rng.random_bool(0.3).into(),
        removes: rng.random_bool(0.3) && has_faults,
        has_networks: false,
    };
    if has_faults {
        let swarm =
            Swarm { seed: rng.random(), time: plan.safety, nodes: plan.nodes, timing: plan.timing.clone() };
        // Take only every second fault of workers, because the plan already has other faults.
        plan.schedule.extend(Moment::Workers.schedule(&swarm).into_iter().step_by(2));
        plan.schedule.sort_by_key(|planned| planned.at);
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::{super::swarm, *};

    #[test]
    fn half_of_the_random_plans_get_workers_and_keep_all_else() {
        let mut with_workers = 0;
        for seed in 0..400 {
            let before = swarm::draw(seed);
            let mut after = add(swarm::draw(seed));
            with_workers += u64::from(std::mem::take(&mut after.workers).machines > 0);
            after.schedule.retain(|planned| before.schedule.contains(planned));
            assert_eq!(after, before);
        }
        assert!((160..240).contains(&with_workers), "{with_workers}");
    }
}
