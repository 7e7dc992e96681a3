//! Stops a node and starts it again, as its supervisor does.

use std::time::Duration;

use capstan_model::{ids::Incarnation, machine::versions::UPDATES, sometimes};
use capstan_node::{
    net::{link::Link, worker::connection::WorkerLink},
    server::shutdown::leave,
};
use capstan_raft_store::handle::ClusterHandle;
use rand::{RngExt, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::timeout};

use crate::{
    disk::Loss,
    net::{Job, Place},
    world::World,
};

/// A mishap waits this long for its moment.
const MISHAP_WAIT_MAX: Duration = Duration::from_secs(5);
/// The pause between two polls for that moment, which lasts for some milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Longer than the cluster waits for the cell of a node that has joined again.
const LONGER_THAN_CELL_WAIT: Duration = Duration::from_secs(11);
/// The pause before a supervisor starts a killed node again.
const STARTED_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// A worker that stops gives up its handover after this time without a server, as a real one does.
const RECONNECT_PATIENCE: Duration = Duration::from_secs(5);

/// A node that has started.
enum Started {
    Server(ClusterHandle),
    Worker(WorkerLink),
}

impl Started {
    fn of(world: &World, node: Place) -> Option<Self> {
        world.machines.handle(node).map(Self::Server).or_else(|| world.machines.link(node).map(Self::Worker))
    }

    /// Hands over the work of a stopping server or worker. With `keeps_instances` its instances stay.
    async fn hand_over(self, keeps_instances: bool) {
        match self {
            Self::Server(handle) => leave::as_server(&handle, keeps_instances).await,
            Self::Worker(link) => {
                let mut is_connected = link.is_connected();
                // Ends when a lost connection does not come back in time.
                let unreachable = async {
                    while is_connected.wait_for(|connected| !connected).await.is_ok() {
                        let has_reconnected =
                            timeout(RECONNECT_PATIENCE, is_connected.wait_for(|connected| *connected))
                                .await
                                .is_ok();
                        if !has_reconnected {
                            break;
                        }
                    }
                };
                leave::as_worker(&link, keeps_instances, unreachable).await;
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restart {
    /// The time without a node.
    pub down: Duration,
    pub mishap: Mishap,
    /// The newest cluster version that the next program knows; `None` for the same program.
    pub newest: Option<u32>,
}

/// Something that goes wrong during a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mishap {
    None,
    /// The node gets SIGKILL instead of SIGUSR1, and announces nothing.
    Killed,
    /// The node is killed once the cluster knows that it restarts.
    KilledAway,
    /// The next incarnation is killed once the cluster has admitted it, and before it has announced its cell.
    KilledJoined,
    /// The machine loses its power while the node is away.
    PowerLoss,
    /// The guardian gets another binary too, which cannot read the saved state. So all instances end.
    Unreadable,
}

impl Mishap {
    pub(crate) fn draw(rng: &mut SmallRng) -> Self {
        match rng.random_range(0..10) {
            0..3 => Self::Killed,
            3..5 => Self::KilledAway,
            5..8 => Self::KilledJoined,
            8 => Self::PowerLoss,
            _ => Self::Unreadable,
        }
    }
}

/// Restarts a node. If its guardian is a service, the instances run on. If the simulator heals the cluster
/// meanwhile, the node starts at once. Run it as a task of its own: if it were cancelled, a node that has
/// begun to leave would stay up.
pub(crate) async fn restart(world: &World, node: Place, how: &Restart) {
    let machines = &world.machines;
    let (Some(incarnation_no), Some(started)) = (machines.incarnation_of(node), Started::of(world, node))
    else {
        return;
    };
    let (old_incarnation, version_allows_keeping) = match &started {
        Started::Server(handle) => (handle.incarnation(), handle.view().state().allows(UPDATES)),
        Started::Worker(link) => (link.incarnation(), true),
    };
    let keeps_instances = world.has_service(node) && version_allows_keeping;

    // Let the node hand over its work, unless the mishap kills it earlier.
    match how.mishap {
        Mishap::Killed => {}
        Mishap::KilledAway => {
            tokio::select! {
                () = stop(world, node, started, keeps_instances) => {}
                () = until(|| machines.oracle.committed_state().lrps.is_away(old_incarnation)) => {}
            }
        }
        _ => stop(world, node, started, keeps_instances).await,
    }
    // Another fault may have ended this incarnation meanwhile.
    if !machines.is_current(node, incarnation_no) {
        return;
    }

    // End the process of the node, and the instances that do not outlive it.
    machines.strike(node, Loss::Process);
    match how.mishap {
        Mishap::PowerLoss => machines.strike(node, Loss::Power),
        Mishap::Unreadable => machines.end_units(node),
        Mishap::Killed => {}
        _ if keeps_instances => {}
        _ => machines.end_units(node),
    }

    if let Some(newest) = how.newest {
        machines.machine(node).set_up(|setup| setup.endpoint.newest = newest);
    }
    start_after(world, node, how.down).await;
    if how.mishap == Mishap::KilledJoined && await_admitted_without_cell(world, old_incarnation).await {
        sometimes!("a node is killed before it announces what its guardian has kept");
        machines.strike(node, Loss::Process);
        // In half of the cases the node stays down until the cluster has stopped waiting for its cell.
        let outlasts_cell_wait = how.down.as_millis().is_multiple_of(2);
        let downtime = if outlasts_cell_wait { how.down + LONGER_THAN_CELL_WAIT } else { how.down };
        start_after(world, node, downtime).await;
    }
}

/// Shuts a node down as SIGTERM does, which ends its instances, and starts it again after `down`.
pub(crate) async fn leave(world: &World, node: Place, down: Duration) {
    let machines = &world.machines;
    let (Some(incarnation_no), Some(started)) = (machines.incarnation_of(node), Started::of(world, node))
    else {
        return;
    };
    let keeps_instances = false;
    stop(world, node, started, keeps_instances).await;
    if !machines.is_current(node, incarnation_no) {
        return;
    }
    machines.strike(node, Loss::Process);
    machines.end_units(node);
    start_after(world, node, down).await;
}

/// Makes a node hand over its work, except for the instances that its guardian keeps. Returns when it has
/// done so, when it has crashed, or when all faults have ended.
async fn stop(world: &World, node: Place, started: Started, keeps_instances: bool) {
    let (sender, handed_over) = oneshot::channel();
    let job: Job = Box::new(move || {
        Box::pin(async move {
            started.hand_over(keeps_instances).await;
            // After healing, the receiver is gone.
            let _ = sender.send(());
        })
    });
    world.machines.net.give(node, job);
    tokio::select! {
        // The node may crash before.
        _ = handed_over => {}
        () = world.wait_until_faults_end() => {}
    }
}

/// Waits until the cluster has admitted the next incarnation of a node, which has not announced its cell.
/// Returns whether that happened before all faults have ended.
async fn await_admitted_without_cell(world: &World, before: Incarnation) -> bool {
    let is_admitted_without_cell = || {
        let state = world.machines.oracle.committed_state();
        let record = state.record(before.node).filter(|record| record.incarnation != before);
        record.is_some_and(|record| state.lrps.cell_of(record.incarnation).is_none())
    };
    tokio::select! {
        biased;
        () = world.wait_until_faults_end() => false,
        () = until(is_admitted_without_cell) => true,
        () = tokio::time::sleep(MISHAP_WAIT_MAX) => false,
    }
}

/// Boots a node after it was down for this time, or as soon as all faults have ended.
async fn start_after(world: &World, node: Place, down: Duration) {
    tokio::select! {
        () = tokio::time::sleep(down.max(STARTED_AGAIN_AFTER)) => {}
        () = world.wait_until_faults_end() => {}
    }
    world.boot(node);
}

async fn until(holds: impl Fn() -> bool) {
    while !holds() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
