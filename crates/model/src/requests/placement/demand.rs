//! What steps need of their host beside a slot: memory, enforced limits, volumes and a guardian service.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::parts::{HostNeeds, Obstacle};
use crate::{
    ids::{Incarnation, NodeId, RequestId},
    machine::{encoding::added, rejection::Rejection, state::State},
    processes::{
        lrp::{bindings::Bindings, isolation::Limit},
        volumes::{self, VolumeName},
    },
    requests::{LiveRequests, indexes::FIRST_REQUEST},
};

/// What steps need of their host beside a job slot, such as memory and volumes. Even an empty one needs a host of
/// version 5. In a workspace, all fields but `memory_mb` cover all its steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Demand {
    /// The memory that each try takes.
    pub memory_mb: u32,
    /// The memory that a new host must have free.
    pub peak_mb: u32,
    pub limits_cpu: bool,
    /// Only cells have volumes and host paths, and announce their memory and their limits.
    pub needs_cell: bool,
    pub volumes: BTreeSet<VolumeName>,
    /// An explicit `grace`. It needs a guardian service, unless no server has one, as on a laptop.
    pub has_grace: bool,
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub needs_v6: bool,
    /// The key `egress`. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub needs_filter: bool,
}

impl Demand {
    /// Returns why a node cannot meet this demand, even if nothing else runs there. `None` if it can.
    pub(super) fn obstacle(&self, state: &State, node: NodeId) -> Option<Obstacle<'_>> {
        let is_elsewhere = |name: &&VolumeName| {
            state.volumes.get(name.as_str()).is_none_or(|volume| volume.node != node || volume.is_removing)
        };
        let mut missing = self.volumes.iter().find(is_elsewhere);
        mutant!("step-ignores-pin", missing = None);
        if let Some(name) = missing {
            return Some(Obstacle::NoVolume(name));
        }
        if let Some(name) = self.volumes.iter().find(|name| state.volumes.is_held(name)) {
            return Some(Obstacle::HeldVolume(name));
        }

        // The service is not required if no server has one, as on a laptop.
        let mut needs_service = self.has_grace;
        mutant!("grace-without-service", needs_service = false);
        if needs_service
            && state.record(node).is_some_and(|record| record.guardian.is_none())
            && state.nodes.values().any(|server| server.guardian.is_some())
        {
            return Some(Obstacle::NoGuardianService);
        }

        let Some(cell) = state.lrps.cell_on(node) else { return self.needs_cell.then_some(Obstacle::NoCell) };
        let is_needed = |limit: &Limit| match limit {
            Limit::Memory => self.peak_mb > 0,
            Limit::Cpu => self.limits_cpu,
        };
        let unenforced_limit =
            cell.isolation.unlimited.iter().map(|unlimited| unlimited.limit).find(is_needed);
        if let Some(limit) = unenforced_limit {
            return Some(Obstacle::Unlimited(limit));
        }
        let memory_mb = cell.capacity.memory_mb;
        (memory_mb < self.peak_mb).then_some(Obstacle::TooSmall { memory_mb })
    }
}

impl HostNeeds {
    pub fn memory_mb(&self) -> u32 {
        self.demand.as_ref().map_or(0, |demand| demand.memory_mb)
    }

    pub fn peak_mb(&self) -> u32 {
        self.demand.as_ref().map_or(0, |demand| demand.peak_mb)
    }

    /// Returns the machine that has the volumes which these jobs mount, or `None` if they mount none.
    pub(super) fn pin(&self, state: &State) -> Result<Option<NodeId>, Rejection> {
        let Some(demand) = &self.demand else { return Ok(None) };
        volumes::pin(
            &state.volumes,
            &Bindings { volumes: demand.volumes.iter().cloned().collect(), ..Bindings::default() },
        )
    }
}

impl LiveRequests {
    /// Returns the roots of the requests that mount the volume `name` on `node`, in a running try or in a workspace.
    pub(crate) fn mounting(&self, node: NodeId, name: &VolumeName) -> BTreeSet<RequestId> {
        let try_demands = self.placed_on(node).filter_map(|(_, request, job)| {
            let live = self.get(&request)?;
            let part = live.policy.part(live.chain().place(job)?)?;
            Some((live, part.needs.demand.as_ref()?))
        });
        mutant!("step-is-no-user", return Default::default());

        let first_incarnation = Incarnation { node, boot: 0, nonce: 0 };
        let workspaces = self.indexes.workspaces.range((first_incarnation, FIRST_REQUEST)..);
        let workspace_demands =
            workspaces.take_while(|(host, _)| host.node == node).filter_map(|(_, request)| {
                let live = self.get(request)?;
                Some((live, live.policy.frame.as_ref()?.workspace_demand.as_ref()?))
            });

        let demands = try_demands.chain(workspace_demands);
        demands.filter(|(_, demand)| demand.volumes.contains(name)).map(|(live, _)| live.root()).collect()
    }
}
