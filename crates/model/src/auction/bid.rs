//! Cells as an auction sees them, including the work that it has already given them.

use std::{collections::BTreeMap, sync::Arc};

use super::work::Work;
use crate::{
    ids::{Incarnation, NodeId},
    lrp::{
        Lrps,
        actual::{Actual, ActualKey, Needs},
        cell::{Capacity, Cell, RootfsProviders, Used},
        crash::node_without_key,
        guid::ProcessGuid,
        publish::Publish,
    },
    state::State,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bidder {
    pub incarnation: Incarnation,
    pub zone: Arc<str>,
    /// In total.
    pub capacity: Capacity,
    /// The part that is taken.
    pub used: Used,
    /// The root file systems it provides.
    pub rootfs: RootfsProviders,
    pub tasks: u32,
    /// Whether it takes new work.
    pub standing: Standing,
    /// The fixed ports that are taken.
    pub ports: Vec<Publish>,
}

/// Whether a cell takes new work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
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

/// All cells, and where the instances of the auction's LRPs are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Auction {
    /// In the order of their incarnations, which breaks ties.
    pub(super) cells: Vec<Bidder>,
    /// In order.
    pub(super) zones: Vec<Arc<str>>,
    /// By LRP; only instances on open cells.
    pub(super) instances: BTreeMap<ProcessGuid, Spread>,
    /// The indices whose last node lacked a key of their secrets, with that node.
    pub(super) avoided: BTreeMap<ActualKey, NodeId>,
}

/// How the instances of an LRP are spread.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Spread {
    /// By position of the cell; absent is none.
    by_cell: BTreeMap<usize, u32>,
    /// By position of the zone; absent is none.
    by_zone: BTreeMap<usize, u32>,
}

impl Auction {
    /// An auction among these cells, without instances of any LRP.
    pub fn new(cells: impl IntoIterator<Item = Bidder>) -> Self {
        let mut cells: Vec<Bidder> = cells.into_iter().collect();
        cells.sort_by_key(|cell| cell.incarnation);
        let mut zones: Vec<Arc<str>> = cells.iter().map(|cell| cell.zone.clone()).collect();
        zones.sort();
        zones.dedup();
        Self { cells, zones, instances: BTreeMap::new(), avoided: BTreeMap::new() }
    }

    /// An auction among the cells of State.
    pub fn of(state: &State) -> Self {
        Self::new(state.lrps.cells().map(|(_, cell)| Bidder::of(state, cell)))
    }

    /// Counts the instances of an LRP on open cells, including evacuating ones, but not the old copies that
    /// an update replaces. A second call changes nothing.
    pub fn count(&mut self, lrps: &Lrps, guid: &ProcessGuid) {
        if self.instances.contains_key(guid) {
            return;
        }
        self.instances.insert(guid.clone(), Spread::default());
        for (key, group) in lrps.groups_of(guid) {
            let avoided = group.instance.as_ref().and_then(|actual| node_without_key(&actual.crash_reason));
            self.avoided.extend(avoided.map(|node| (key.clone(), node)));
            let version = group.instance.as_ref().map(|actual| actual.version);
            let stays = |actual: &Actual| version.is_none_or(|version| actual.version == version);
            for (_, actual) in group.records().filter(|(_, actual)| stays(actual)) {
                if let Some(instance) = actual.instance() {
                    self.count_one(guid, instance.cell);
                }
            }
        }
    }

    pub fn count_one(&mut self, guid: &ProcessGuid, incarnation: Incarnation) {
        let found = self.cells.binary_search_by_key(&incarnation, |cell| cell.incarnation);
        if let Some(cell) = found.ok().filter(|cell| self.cells[*cell].standing == Standing::Open) {
            let zone = self.zone_of(cell);
            self.instances.entry(guid.clone()).or_default().add(cell, zone);
        }
    }

    /// The cells, including the work that this auction has given them.
    pub fn cells(&self) -> &[Bidder] {
        &self.cells
    }

    /// The position of a cell's zone.
    pub(super) fn zone_of(&self, cell: usize) -> usize {
        let zone = &self.cells[cell].zone;
        self.zones.binary_search(zone).expect("the zone of every cell is listed")
    }
}

impl Spread {
    pub(super) fn add(&mut self, cell: usize, zone: usize) {
        *self.by_cell.entry(cell).or_insert(0) += 1;
        *self.by_zone.entry(zone).or_insert(0) += 1;
    }

    pub(super) fn on_cell(&self, cell: usize) -> u32 {
        self.by_cell.get(&cell).copied().unwrap_or(0)
    }

    pub(super) fn in_zone(&self, zone: usize) -> u32 {
        self.by_zone.get(&zone).copied().unwrap_or(0)
    }
}

impl Bidder {
    fn of(state: &State, cell: &Cell) -> Self {
        let standing = match cell {
            Cell { silent: true, .. } => Standing::Silent,
            Cell { evacuating: true, .. } => Standing::Evacuating,
            _ => Standing::Open,
        };
        Self {
            incarnation: cell.incarnation,
            zone: cell.zone.clone(),
            capacity: cell.capacity,
            used: state.used(cell.incarnation),
            rootfs: cell.rootfs.clone(),
            tasks: state.tasks.count_on(cell.incarnation),
            standing,
            ports: state.lrps.fixed_ports(cell.incarnation.node).copied().collect(),
        }
    }

    /// Whether it could take this work.
    pub(super) fn has_room(&self, work: &Work) -> bool {
        self.standing == Standing::Open && self.rootfs.provide(&work.rootfs) && self.fits(work)
    }

    /// As [`Self::has_room`], for an open cell with the rootfs.
    pub(super) fn fits(&self, work: &Work) -> bool {
        work.constraints.allow(self.incarnation.node)
            && self.lacks(work.needs).next().is_none()
            && work.constraints.taken_port(&self.ports).is_none()
    }

    /// The resources it lacks for one more container with these needs, in order; none if it has room.
    pub(super) fn lacks(&self, mut needs: Needs) -> impl Iterator<Item = Resource> {
        if mutant!("auction-ignores-memory") {
            needs.memory_mb = 0;
        }
        let (used, capacity) = (self.used, self.capacity);
        let over = |used: u64, more: u64, capacity: u32| used + more > u64::from(capacity);
        [
            (Resource::Containers, over(used.containers, 1, capacity.containers)),
            (Resource::Disk, over(used.disk_mb, needs.disk_mb.into(), capacity.disk_mb)),
            (Resource::Memory, over(used.memory_mb, needs.memory_mb.into(), capacity.memory_mb)),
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
