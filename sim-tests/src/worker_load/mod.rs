//! Workers, their operators, and clients that choose machines by their labels.
//!
//! * `joining.rs`: machines join, and operators remove and replace them.
//! * `placing.rs`: clients that run the parts and LRPs of `work.rs` and `placed.yaml`, change labels and call workers.
//! * `networks.rs`: a client with containers in a network, egress rules, and the settings for them.
//! * `relabelling.rs`: an operator who changes labels between an auction and its commit.
//! * `lying.rs`: workers that report the work of others, or send nonsense.
//! * `settling.rs`: the workers of a healed cluster.
//!
//! All other loads use the workers too, because any machine may get their instances, tasks and steps.

mod joining;
mod lying;
mod networks;
mod placing;
mod relabelling;
mod settling;
mod work;

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

pub(crate) use self::{
    joining::join_all,
    settling::{settle, stop_unmatched},
    work::marks,
};
use crate::world::World;

/// The pause between two polls of the state, and between two attempts.
const AGAIN: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WorkerLoad {
    /// The number of workers.
    pub machines: u64,
    /// The clients that place work by labels.
    pub clients: u64,
    /// The longest pause between two calls of a client.
    #[serde(with = "humantime_serde")]
    pub think_max: Duration,
    /// This many workers also lie.
    pub liars: u64,
    /// Whether an operator removes and replaces workers.
    pub removes: bool,
    /// Whether a client runs containers in a network, and changes the rules for them.
    #[serde(default)]
    pub has_networks: bool,
}

impl WorkerLoad {
    /// The path and the text of the specs that its clients need.
    pub(crate) fn specs(&self) -> Option<(String, String)> {
        (self.clients > 0).then(|| ("placed.yaml".to_owned(), include_str!("placed.yaml").to_owned()))
    }
}

/// Starts the clients, the liars and the operators, for as long as the faults last.
pub(crate) fn operate(tasks: &mut JoinSet<()>, world: &World, load: WorkerLoad, seed: u64) {
    if load.machines == 0 {
        return;
    }

    // Each task gets its own seed, which is derived from `seed`.
    let mut seeds = (1_u64..).map(|number| seed.wrapping_add(number << 32));
    for seed in seeds.by_ref().take(load.clients as usize) {
        tasks.spawn_local(placing::operate(world.clone(), load.think_max, seed));
    }
    for (liar, seed) in (0..load.liars as usize).zip(&mut seeds) {
        tasks.spawn_local(lying::lie(world.clone(), liar, seed));
    }
    if load.clients > 0 {
        tasks.spawn_local(relabelling::operate(Arc::clone(&world.machines), !seed));
    }
    if load.has_networks {
        tasks.spawn_local(networks::operate(world.clone(), load.think_max, seed.rotate_left(1)));
    }
    if load.removes {
        tasks.spawn_local(joining::replace(world.clone(), seed));
    }
}
