//! Adds faults that aim at rare events. They have their own random numbers, so the rest of a plan stays the same.

use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::Plan;
use crate::faults::{self, Swarm};

/// Added to the seed, so that these choices differ from those of the underlying plan.
const AIMED: u64 = 0xa13e;

/// Adds a few faults that aim at rare events to half of the plans. A plan without faults stays as it is.
pub(super) fn add(mut plan: Plan) -> Plan {
    let mut rng = SmallRng::seed_from_u64(plan.seed ^ AIMED);
    if plan.schedule.is_empty() || rng.random_bool(0.5) {
        return plan;
    }
    let swarm =
        Swarm { seed: rng.random(), time: plan.safety, nodes: plan.nodes, timing: plan.timing.clone() };
    plan.schedule.extend(faults::aimed_faults(&swarm));
    plan.schedule.sort_by_key(|planned| planned.at);
    plan
}
