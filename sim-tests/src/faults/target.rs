use serde::{Deserialize, Serialize};

use crate::{net::Place, world::World};

/// The node that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The leader at that moment; the first node if there is none.
    Leader,
    /// Another node than the leader, counted round.
    Follower(u64),
    /// This node, counted round.
    Node(Place),
    /// A worker, counted round; a server until one has joined.
    Worker(u64),
    /// The node that has reached the rare place at which the fault aims; the leader in any other fault.
    Visitor,
}

impl Target {
    /// Returns the node that this target currently refers to. If there is no leader, the first node stands in for it.
    pub(super) fn resolve(self, world: &World) -> Place {
        let nodes: Vec<Place> = world.machines.net.nodes().collect();
        let leader = world.machines.leader().filter(|leader| nodes.contains(leader));
        let leader = leader.unwrap_or_else(|| *nth_wrapping(&nodes, 0).expect("a world has nodes"));
        match self {
            Self::Leader | Self::Visitor => leader,
            // A shrunk plan may have fewer nodes than the schedule was generated for.
            Self::Node(node) => *nth_wrapping(&nodes, node - 1).expect("a world has nodes"),
            Self::Worker(which) => *nth_wrapping(&world.machines.workers(), which)
                .or(nth_wrapping(&nodes, which))
                .expect("a world has nodes"),
            Self::Follower(which) => {
                let others: Vec<Place> = nodes.into_iter().filter(|node| *node != leader).collect();
                nth_wrapping(&others, which).copied().unwrap_or(leader)
            }
        }
    }
}

fn nth_wrapping(nodes: &[Place], which: u64) -> Option<&Place> {
    nodes.iter().cycle().nth(usize::try_from(which).expect("a small number"))
}
