//! What steps need of their host beside a slot: memory, enforced limits and volumes.
//!
//! A try takes its memory while it runs, out of what instances and tasks leave of the cell. Those never wait for a step
//! (`docs/design/adr/0054-steps-take-spare-memory.md`).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::parts::{Needs, Obstacle};
use crate::{
    ids::{Incarnation, NodeId, RequestId},
    machine::{rejection::Rejection, state::State, versions},
    processes::{
        lrp::{bindings::Bindings, isolation::Limit},
        volumes::{self, VolumeName},
    },
    requests::{
        LiveRequests,
        build::chain::JobPlace,
        event::WorkflowEvent,
        indexes::{FIRST_REQUEST, Turn},
        request::LiveRequest,
        run::draft::Draft,
    },
    time::Timestamp,
};

/// Even an empty one needs a host of version 5. In a workspace, all fields but `memory_mb` cover all its steps.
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
}

impl Demand {
    /// Why a machine cannot meet it, whatever runs there now.
    pub(super) fn obstacle(&self, state: &State, node: NodeId) -> Option<Obstacle<'_>> {
        let is_elsewhere = |name: &&VolumeName| {
            state.volumes.get(name.as_str()).is_none_or(|volume| volume.node != node || volume.is_removing)
        };
        if let Some(name) = self.volumes.iter().find(is_elsewhere).filter(|_| !mutant!("step-ignores-pin")) {
            return Some(Obstacle::NoVolume(name));
        }
        let Some(cell) = state.lrps.cell_on(node) else { return self.needs_cell.then_some(Obstacle::NoCell) };
        let unlimited = cell.isolation.unlimited.iter().map(|it| it.limit).find(|limit| match limit {
            Limit::Memory => self.peak_mb > 0,
            Limit::Cpu => self.limits_cpu,
        });
        let memory_mb = cell.capacity.memory_mb;
        unlimited
            .map(Obstacle::Unlimited)
            .or((memory_mb < self.peak_mb).then_some(Obstacle::TooSmall { memory_mb }))
    }
}

impl Needs {
    pub fn memory_mb(&self) -> u32 {
        self.demand.as_ref().map_or(0, |demand| demand.memory_mb)
    }

    pub fn peak_mb(&self) -> u32 {
        self.demand.as_ref().map_or(0, |demand| demand.peak_mb)
    }

    /// The machine with their volumes; `None` without volumes.
    pub(super) fn pin(&self, state: &State) -> Result<Option<NodeId>, Rejection> {
        let Some(demand) = &self.demand else { return Ok(None) };
        volumes::pin(
            &state.volumes,
            &Bindings { volumes: demand.volumes.iter().cloned().collect(), ..Bindings::default() },
        )
    }
}

impl LiveRequest {
    /// The memory that each try of a job takes.
    pub(crate) fn memory_mb(&self, job: JobPlace) -> u32 {
        self.terms.part(job).map_or(0, |part| part.needs.memory_mb())
    }
}

impl LiveRequests {
    /// Whether a machine has this much memory free.
    pub(crate) fn has_memory(&self, machines: &State, node: NodeId, memory_mb: u32) -> bool {
        let is_free = |cell: Incarnation, capacity_mb: u32| {
            let of_tries =
                self.indexes.memory_taken.get(&node).filter(|_| !mutant!("step-memory-not-counted"));
            machines.used(cell).memory_mb + of_tries.unwrap_or(&0) + u64::from(memory_mb)
                <= u64::from(capacity_mb)
        };
        memory_mb == 0
            || machines
                .lrps
                .cell_on(node)
                .is_some_and(|cell| is_free(cell.incarnation, cell.capacity.memory_mb))
    }

    /// The first job that waits on its host, and fits into the free memory there.
    pub(crate) fn next_with_memory(
        &self,
        machines: &State,
        host: Incarnation,
        may_run: impl Fn(&Turn) -> bool,
    ) -> Option<Turn> {
        if self.indexes.ready_by_memory.is_empty() {
            return None;
        }
        let queues = self.indexes.ready_by_memory.range((host, 0)..=(host, u32::MAX));
        let fitting =
            queues.take_while(|((_, memory_mb), _)| self.has_memory(machines, host.node, *memory_mb));
        fitting.filter_map(|(_, turns)| turns.iter().copied().find(&may_run)).min()
    }

    /// The roots of the requests with a try or a workspace on a machine that mounts a volume.
    pub(crate) fn mounting(&self, node: NodeId, name: &VolumeName) -> BTreeSet<RequestId> {
        let of_tries = self.placed_on(node).filter_map(|(_, request, job)| {
            let live = self.get(&request)?;
            Some((live, live.terms.part(live.chain().place(job)?)?.needs.demand.as_ref()?))
        });
        let workspaces =
            self.indexes.workspaces.range((Incarnation { node, boot: 0, nonce: 0 }, FIRST_REQUEST)..);
        let of_workspaces =
            workspaces.take_while(|(host, _)| host.node == node).filter_map(|(_, request)| {
                let live = self.get(request)?;
                Some((live, live.terms.frame.as_ref()?.workspace_demand.as_ref()?))
            });
        let users = of_tries.chain(of_workspaces).filter(|_| !mutant!("step-is-no-user"));
        users.filter(|(_, demand)| demand.volumes.contains(name)).map(|(live, _)| live.root()).collect()
    }

    /// Whether a job that has its host may wait only for memory.
    pub(crate) fn may_await_memory(&self) -> bool {
        !self.indexes.ready_by_memory.is_empty() || self.indexes.locks.has_next()
    }
}

/// Starts the jobs that fit on their hosts after a change of instances, tasks or cells.
pub(crate) fn hand_out_memory(state: &State, at: Timestamp) -> Vec<WorkflowEvent> {
    if !state.allows(versions::V5) || mutant!("freed-memory-not-handed-out") {
        return Vec::new();
    }
    let mut draft = Draft::new(state, at);
    for (host, _) in state.requests.indexes.ready_by_memory.keys() {
        draft.hand_out_slots(*host, false);
    }
    draft.into_events()
}
