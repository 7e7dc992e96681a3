//! Nodes with little memory, and an operator who fills their state with large variables and deletes them
//! again. Other clients of variables meet the refusals. `invariants/budget_is_kept.rs` checks the log.

use std::time::Duration;

use capstan_model::{
    ids::VariableName,
    machine::command::{Command, WriteCondition},
    variables::VALUE_BYTES_MAX,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};

use crate::{console, net::Place, world::World};

/// Together, these variables are several times as large as a budget.
const NAMES: u64 = 40;
const THINK_MAX: Duration = Duration::from_millis(400);

/// The memory of the nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BudgetLoad {
    /// The budget of the smallest node; `None` for nodes without a limit, and no operator.
    pub kib: Option<u64>,
}

impl BudgetLoad {
    /// The budget of a node, in bytes. No two nodes have the same one.
    pub(crate) fn bytes_of(self, node: Place) -> u64 {
        self.kib.map_or(u64::MAX, |kib| (kib + node - 1) * 1024)
    }
}

fn name(number: u64) -> VariableName {
    format!("large-{number}").parse().expect("it is a name")
}

fn delete(number: u64) -> Command {
    Command::DeleteVariable { name: name(number), condition: WriteCondition::Any }
}

/// Writes and deletes large variables, for as long as the run lasts.
pub(crate) async fn operate(world: World, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        tokio::time::sleep(rng.random_range(Duration::ZERO..=THINK_MAX)).await;
        if world.machines.oracle.committed_state().budget().is_none() {
            continue;
        }
        let number = rng.random_range(0..NAMES);
        let command = if rng.random_bool(0.3) {
            delete(number)
        } else {
            let value = vec![0; rng.random_range(VALUE_BYTES_MAX / 2..=VALUE_BYTES_MAX)].into();
            Command::PutVariable { name: name(number), value, condition: WriteCondition::Any }
        };
        console::propose(&world, world.machines.net.any(&mut rng), command).await;
    }
}

/// Deletes the large variables of a healed cluster, which must then accept writes again.
pub(crate) async fn settle(world: &World) {
    for number in 0..NAMES {
        let attempts_max = 30;
        for node in world.serving().into_iter().cycle().take(attempts_max) {
            if world.machines.oracle.committed_state().variables.get(&name(number)).is_none() {
                break;
            }
            console::propose(world, node, delete(number)).await;
            tokio::time::sleep(THINK_MAX).await;
        }
    }
}
