//! The workers of a healed cluster, and work for which no machine is left.

use std::time::Duration;

use capstan_model::{
    cluster::workers::WorkersCommand,
    ids::NodeId,
    machine::{command::Command, state::State, versions},
    sometimes,
};
use capstan_node::net::link::Link;
use capstan_raft_store::peer::KnownPeer;
use http::Method;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::AGAIN;
use crate::{console, disk::Loss, lrps::cleaner::call, net::Place, world::World};

/// All workers of a healed cluster are back within this time. A removed one may need a drain and a loss.
const SETTLED_WITHIN: Duration = Duration::from_secs(120);

/// Waits until `joining` has ended, every worker is connected and takes work, and the cluster has forgotten all
/// others.
pub(crate) async fn settle(world: &World, joining: JoinHandle<()>) {
    let machines = &world.machines;
    let start = Instant::now();
    loop {
        let state = machines.oracle.committed_state();
        // A server that has lost its data before the upgrade holds the cluster at a version without workers.
        let may_join = state.allows(versions::V4)
            || !machines.net.nodes().any(|node| machines.is_damaged_for_good(node));
        let mut problem = None;
        if may_join && !joining.is_finished() {
            problem = Some("a machine has not joined".to_owned());
        }

        for worker in machines.workers() {
            if !is_back(world, &state, worker) {
                problem = Some(format!("node {worker} is not back: {:?}", state.workers.get(NodeId(worker))));
                refresh_known_servers(world, worker);
            }
        }
        for (node, worker) in state.workers.iter() {
            // A join may have succeeded although its machine gave up on it. That leaves a worker without a machine.
            let has_no_machine = joining.is_finished() && !machines.workers().contains(&node.0);
            if worker.is_leaving || has_no_machine {
                problem = Some(format!("node {node} is not forgotten: {worker:?}"));
                if !worker.is_revoked {
                    revoke(world, node).await;
                }
            }
        }

        let Some(problem) = problem else { return };
        if start.elapsed() > SETTLED_WITHIN {
            joining.abort();
            return machines
                .oracle
                .violated("all workers of a healed cluster are connected, or forgotten", problem);
        }
        sleep(AGAIN).await;
    }
}

/// Whether a worker is connected, and the cluster regards its current incarnation as available.
fn is_back(world: &World, state: &State, worker: Place) -> bool {
    let link = world.machines.link(worker).filter(|link| *link.is_connected().borrow());
    let record = state.record(NodeId(worker)).filter(|record| record.is_available());
    link.zip(record).is_some_and(|(link, record)| link.incarnation() == record.incarnation)
}

/// Restarts a worker with the current list of servers, as a new token would give it, if every server that it knows has
/// moved or is gone.
fn refresh_known_servers(world: &World, worker: Place) {
    let machines = &world.machines;
    let servers = world.serving().into_iter().map(|node| {
        let endpoint = machines.machine(node).setup().endpoint;
        KnownPeer { node: NodeId(node), key: Some(endpoint.key), address: endpoint.address }
    });
    let servers: Vec<KnownPeer> = servers.collect();
    let machine = machines.machine(worker);
    let identity = machine.worker_identity();
    let is_known = |server: &KnownPeer| {
        let has_key = identity.servers.iter().any(|known| known.key == server.key);
        let has_address = identity.servers.iter().any(|known| *known.address == *server.address);
        let has_seed = identity.seeds.iter().any(|seed| *seed.as_str() == *server.address);
        has_key && (has_address || has_seed)
    };
    if !servers.iter().any(is_known) {
        sometimes!("a worker needs a token to find its servers");
        machines.crash_and_restart(worker, Loss::Process);
        machine.change_identity(|identity| identity.servers = servers);
    }
}

/// Removes a worker by force, and gives up its volumes. A drain might never end, because an instance may be pinned to
/// the worker or fit on no other cell.
async fn revoke(world: &World, node: NodeId) {
    for through in world.serving() {
        let remove = WorkersCommand::Remove { node, revoke: true, lose_volumes: true };
        if matches!(console::propose(world, through, Command::Workers(remove)).await, Some(Ok(_))) {
            return;
        }
    }
}

/// Stops the requests with a part that no machine matches, for as long as the world exists. They would wait for
/// ten minutes.
pub(crate) async fn stop_unmatched(world: World) {
    loop {
        // A new cluster lists the workers of the old one, but has none of their machines. A server with damaged data
        // may stay down.
        let state = world.machines.oracle.committed_state();
        let machines = [world.serving(), world.machines.workers()].concat();
        for live in state.requests.iter() {
            let mut host_requirements = live.chain().places().filter_map(|job| live.awaited_host(job));
            let is_unmatched = host_requirements
                .any(|needs| state.matching(&needs.selector).all(|node| !machines.contains(&node.0)));
            if is_unmatched || crate::volume_load::is_stuck(&state, live) {
                sometimes!("no machine matches a part");
                call(&world, Method::PUT, &format!("/cluster/v1/requests/{}/force-stop", live.root())).await;
            }
        }
        sleep(AGAIN * 2).await;
    }
}
