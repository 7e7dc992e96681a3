//! Turns a plan into as few commands as their bounds allow.

use super::{
    plan::{AuctionResult, NoCell},
    work::Item,
};
use crate::{
    machine::command::Command,
    processes::{
        lrp::{
            actual::InstanceKey,
            command::{AuctionResults, LrpCommand, PLACED_MAX, Placement, PlacementFailure},
        },
        task::command::{PlaceTasks, TaskCommand, TaskPlacement, TaskPlacementFailure},
    },
};

/// The commands for a plan, in its order. `draw` returns a random UUID for each new instance.
pub fn commands(outcomes: Vec<AuctionResult>, mut draw: impl FnMut() -> u128) -> Vec<Command> {
    let mut instances = vec![];
    let mut tasks = vec![];
    let mut commands = vec![];
    for AuctionResult { item, result } in outcomes {
        match item {
            Item::Instance { key, tag } => instances.push((key, tag, result)),
            Item::Task { guid, updated_at } => tasks.push((guid, updated_at, result)),
        }
    }
    for batch in instances.chunks(PLACED_MAX) {
        let mut placements = vec![];
        let mut failures = vec![];
        for (key, tag, result) in batch.iter().cloned() {
            match result {
                Ok(cell) => {
                    let instance = InstanceKey { instance_guid: draw(), cell };
                    placements.push(Placement { key, tag, instance });
                }
                Err(NoCell { message, cause }) => {
                    failures.push(PlacementFailure { key, tag, error: message, cause });
                }
            }
        }
        commands.push(Command::Lrp(LrpCommand::Place(Box::new(AuctionResults { placements, failures }))));
    }
    for batch in tasks.chunks(PLACED_MAX) {
        let mut placements = vec![];
        let mut failures = vec![];
        for (guid, updated_at, result) in batch.iter().cloned() {
            match result {
                Ok(cell) => placements.push(TaskPlacement { guid, updated_at, cell }),
                Err(error) => failures.push(TaskPlacementFailure { guid, updated_at, error: error.message }),
            }
        }
        commands.push(Command::Task(TaskCommand::Place(Box::new(PlaceTasks { placements, failures }))));
    }
    commands
}
