//! A cell as an auction sees it, including the work that the auction has already given it.

use std::sync::Arc;

use crate::{
    ids::Incarnation,
    machine::state::State,
    processes::lrp::{
        actual::ResourceNeeds,
        cell::{Capacity, Cell, RootfsProviders, UsedResources},
        publish::Publish,
    },
};

/// A cell as an auction sees it, including the work that the auction has already given it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bidder {
    pub incarnation: Incarnation,
    pub zone: Arc<str>,
    /// In total.
    pub capacity: Capacity,
    /// The part that is taken.
    pub used: UsedResources,
    /// The root file systems it provides.
    pub rootfs: RootfsProviders,
    pub tasks: u32,
    /// Whether it takes new work.
    pub availability: CellAvailability,
    /// The fixed ports that are taken.
    pub ports: Vec<Publish>,
}

/// Whether a cell takes new work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellAvailability {
    Open,
    /// The leader has received no heartbeat from it for too long.
    Silent,
    /// It is being drained.
    Evacuating,
}

/// A resource that a cell can lack, in the order in which errors list them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A free container.
    Containers,
    Disk,
    Memory,
}

impl Bidder {
    /// Reads the capacity, the usage and the availability of a cell. `is_braked` says that most workers are unreachable
    /// at once (ADR 42). Then no worker counts as reachable.
    pub(super) fn of(state: &State, cell: &Cell, is_braked: bool) -> Self {
        let availability = match cell {
            Cell { silent: true, .. } => CellAvailability::Silent,
            _ if is_braked && state.is_worker(cell.incarnation.node) => CellAvailability::Silent,
            Cell { evacuating: true, .. } => CellAvailability::Evacuating,
            _ => CellAvailability::Open,
        };
        Self {
            incarnation: cell.incarnation,
            zone: cell.zone.clone(),
            capacity: cell.capacity,
            used: state.used(cell.incarnation),
            rootfs: cell.rootfs.clone(),
            tasks: state.tasks.count_on(cell.incarnation),
            availability,
            ports: state.lrps.fixed_ports(cell.incarnation.node).copied().collect(),
        }
    }

    /// The resources it lacks for one more container with these needs, in order; none if it has room.
    pub(super) fn lacks(&self, mut needs: ResourceNeeds) -> impl Iterator<Item = Resource> {
        mutant!("auction-ignores-memory", needs.memory_mb = 0);
        let used = self.used;
        let capacity = self.capacity;
        let exceeds = |used: u64, more: u64, capacity: u32| used + more > u64::from(capacity);
        [
            (Resource::Containers, exceeds(used.containers, 1, capacity.containers)),
            (Resource::Disk, exceeds(used.disk_mb, needs.disk_mb.into(), capacity.disk_mb)),
            (Resource::Memory, exceeds(used.memory_mb, needs.memory_mb.into(), capacity.memory_mb)),
        ]
        .into_iter()
        .filter_map(|(resource, lacks)| lacks.then_some(resource))
    }
}

impl Resource {
    /// Its name in errors.
    pub fn name(self) -> &'static str {
        match self {
            Self::Containers => "containers",
            Self::Disk => "disk",
            Self::Memory => "memory",
        }
    }
}
