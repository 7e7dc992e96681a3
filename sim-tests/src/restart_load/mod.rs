//! Guardians that outlive their nodes, and operators that restart nodes while the instances run on.
//!
//! `restarting.rs` stops and starts a node as its supervisor does, with the mishaps of that moment.
//! `guardian.rs` has the guardians. `invariants/kept_units_continue.rs` and `convergence_leaves_nothing.rs`
//! check the results, and so does `units_start_claimed.rs`: no step of an instance starts twice.

mod restarting;

use std::time::Duration;

use capstan_model::machine::versions::NEWEST;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};

pub use self::restarting::{Mishap, Restart};
pub(crate) use self::restarting::{leave, restart};
use crate::{net::Place, world::World};

/// The longest pause between two nodes that an operator restarts in turn.
const NEXT_AFTER_MAX: Duration = Duration::from_secs(2);

/// The guardians that outlive their nodes, and the operators that restart nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestartLoad {
    /// The nodes whose guardian is a service of its own. The set bits name them; the lowest bit is node 1.
    pub services: u64,
    pub operators: u64,
    /// The longest pause between two restarts of an operator.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
}

impl RestartLoad {
    /// The value of `services` that gives every node a guardian service.
    pub(crate) const ALL_NODES: u64 = u64::MAX;

    /// Generates the load of a run. In six runs of ten, all or some guardians are separate services, which outlive
    /// their nodes. One run in ten has an operator who restarts nodes.
    pub(crate) fn draw(seed: u64) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let services = match rng.random_range(0..10) {
            0..4 => 0,
            4..8 => Self::ALL_NODES,
            _ => rng.random(),
        };
        let operators = u64::from(rng.random_ratio(1, 10));
        Self { services, operators, think_max: Duration::from_millis(2_000 << rng.random_range(0..3)) }
    }

    pub(crate) fn has_service(&self, node: Place) -> bool {
        (self.services >> (node.saturating_sub(1) % 64)) & 1 == 1
    }

    pub(crate) fn without_operators(self) -> Self {
        Self { operators: 0, ..self }
    }
}

/// Restarts one node after the other, as an upgrade does, for as long as the run lasts.
pub(crate) async fn operate(world: World, load: RestartLoad, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(rng.random_range(Duration::ZERO..=load.think_max)).await;
        let restarts_all_nodes = rng.random_bool(0.3);
        let nodes =
            if restarts_all_nodes { world.machines.all() } else { vec![world.machines.any(&mut rng)] };
        for node in nodes {
            let down = Duration::from_millis(rng.random_range(100..2_000));
            let mishap = if rng.random_bool(0.7) { Mishap::None } else { Mishap::draw(&mut rng) };
            restart_uncancellable(&world, node, Restart { down, mishap, newest: None }).await;
            tokio::time::sleep(rng.random_range(Duration::ZERO..NEXT_AFTER_MAX)).await;
        }
    }
}

/// Replaces the programs of a node and of its guardian in an orderly way.
pub(crate) async fn upgrade(world: &World, node: Place, newest: u32, down: Duration) {
    // An older guardian does not know the form in which the newest one saves its state.
    let mishap = if newest == NEWEST { Mishap::None } else { Mishap::Unreadable };
    restart_uncancellable(world, node, Restart { down, mishap, newest: Some(newest) }).await;
}

/// Restarts a node. Completes the restart even if the caller is cancelled.
async fn restart_uncancellable(world: &World, node: Place, how: Restart) {
    let world = world.clone();
    let restarted = tokio::task::spawn_local(async move { restart(&world, node, &how).await });
    restarted.await.expect("a restart does not panic");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bits_name_nodes_from_the_first() {
        let load = RestartLoad { services: 0b101, ..RestartLoad::default() };
        assert_eq!([1, 2, 3, 4].map(|node| load.has_service(node)), [true, false, true, false]);
        assert!(RestartLoad { services: u64::MAX, ..load }.has_service(100));
    }
}
