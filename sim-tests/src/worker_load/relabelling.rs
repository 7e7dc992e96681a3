//! An operator who takes all labels from the worker that an auction has just chosen, and then gives them back.
//!
//! The change must enter the log after the auction and before its placements. Both happen in the same instant, so
//! the operator waits at a failpoint of the leader.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    cluster::{labels::SetLabels, workers::WorkersCommand},
    ids::NodeId,
    machine::{command::Command, state::State},
    placement::auction::{self, Auction, work::work},
    sometimes,
};
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    runtime,
};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::sleep;

use crate::{
    net::Place,
    probes::{self, Ambush},
    world::Machines,
};

/// The longest pause between two ambushes.
const PAUSE_MAX: Duration = Duration::from_secs(6);
/// The number of the ambush. That of a fault is lower, and so strikes first.
const AMBUSH: u64 = u64::MAX;
/// The operator repeats the auction for this many indexes, and as many tasks.
const WORK_MAX: usize = 64;

/// Again and again sets a failpoint that relabels the chosen worker between the leader's next auction and its proposal.
/// Runs for as long as the faults last.
pub(super) async fn operate(machines: Arc<Machines>, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    loop {
        sleep(rng.random_range(Duration::ZERO..PAUSE_MAX)).await;
        let machines = Arc::clone(&machines);
        let blow = Box::new(move |leader: Place| {
            if let Some(handle) = machines.handle(leader) {
                relabel(handle);
            }
        });
        probes::lay(AMBUSH, Ambush { name: "auction: over, not proposed", node: None, spares: 0, blow });
    }
}

/// Removes all labels from the worker that an auction would choose now, and then restores them.
fn relabel(leader: ClusterHandle) {
    let view = leader.view();
    let Some(node) = chosen_worker(view.state()) else { return };
    let Some(labels) = view.state().labels.get(node) else { return };
    // A reserved worker without labels matches no selector.
    let strip = SetLabels {
        node,
        name: None,
        is_reserved: Some(true),
        values: labels.values.keys().map(|key| (key.clone(), None)).collect(),
    };
    let restore = SetLabels {
        node,
        name: None,
        is_reserved: Some(labels.is_reserved),
        values: labels.values.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect(),
    };
    sometimes!("a worker loses its labels between an auction and its commit");
    // This task runs before that of the auctioneer, and uses the same lane.
    runtime::spawn(async move {
        for change in [strip, restore] {
            let command = Command::Workers(WorkersCommand::SetLabels(Box::new(change)));
            // A failed proposal is ignored, because a run must pass with any labels.
            drop(leader.propose(command, ProposeOptions::progress()).await);
        }
    });
}

/// The first worker that gets work in an auction on this state.
fn chosen_worker(state: &State) -> Option<NodeId> {
    let outcomes = auction::plan(&mut Auction::of(state), work(state, state.log_time(), WORK_MAX));
    let mut chosen = outcomes.into_iter().filter_map(|outcome| outcome.result.ok()).map(|cell| cell.node);
    chosen.find(|node| state.is_worker(*node))
}
