//! Work that operators repeat: they finish removals, and switch removed machines off.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::{
    cluster::members::{Member, MembersCommand, Role},
    ids::NodeId,
    machine::command::Command,
    sometimes,
};
use tokio::time::Instant;

use crate::{console, faults, net::Place, world::World};

/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A removed node that can be reached ends by itself within this time.
const ENDS_WITHIN: Duration = Duration::from_secs(15);

/// For as long as the world exists, switches off the machines of removed nodes that have not ended by themselves, and
/// keeps leaving nodes drained.
pub(crate) async fn finish_removals(world: World) {
    let mut removed_at: BTreeMap<Place, Instant> = BTreeMap::new();
    loop {
        let state = world.machines.oracle.committed_state();
        for node in world.machines.net.nodes() {
            match state.members.get(NodeId(node)) {
                Some(Member::Removed(_)) => {
                    let since = *removed_at.entry(node).or_insert_with(Instant::now);
                    if since.elapsed() > ENDS_WITHIN {
                        sometimes!("a removed node does not learn that, and is switched off");
                        world.machines.remove_from_world(node);
                    }
                }
                Some(Member::Present(member)) if member.role == Role::Leaving => {
                    // A late end of another drain may have undrained the node.
                    let record = state.nodes.get(&NodeId(node));
                    if record.is_some_and(|record| !record.draining) {
                        faults::set_drained(&world, node, true).await;
                    }
                }
                _ => {}
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Removes a member whose machine is lost. Returns whether the cluster has removed it.
pub(super) async fn remove_lost(world: &World, node: Place) -> bool {
    let node = NodeId(node);
    let is_removed = || {
        let state = world.machines.oracle.committed_state();
        matches!(state.members.get(node), Some(Member::Removed(_)))
    };
    if !is_removed()
        && let Some(leader) = world.machines.leader()
    {
        let remove =
            MembersCommand::Remove { node, seen: None, by: Arc::from("operator"), lose_volumes: false };
        console::propose(world, leader, Command::Members(remove)).await;
    }
    is_removed()
}
