//! The cells of an auction. They stay from batch to batch, and follow the changes of State.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_types::legacy;

use super::{
    bid::{Bidder, CellAvailability},
    plan::NoCell,
    pool::Pools,
    score::load,
    work::{AuctionWork, Item},
};
use crate::{
    ids::{Incarnation, NodeId},
    machine::{state::State, versions},
    processes::lrp::{
        actual::{ActualKey, ActualRecord},
        guid::ProcessGuid,
    },
};

/// The scheduler's working state: all cells (nodes that run instances), and where the instances of its LRPs are.
#[derive(Debug, Clone, Default)]
pub struct Auction {
    /// The state that the cells show.
    pub(super) state: State,
    is_braked: bool,
    pub(super) cells: BTreeMap<NodeId, Bidder>,
    pub(super) pools: Pools,
    /// The cells that plans have changed since the last call of [`Auction::follow`].
    planned: BTreeSet<NodeId>,
    /// By LRP; only instances on open cells.
    pub(super) instances: BTreeMap<ProcessGuid, Spread>,
    /// The indices whose last node lacked a key of their secrets, with that node.
    pub(super) avoided: BTreeMap<ActualKey, NodeId>,
    /// Work that found no cell since the last change, with the reason. Equal work needs no second search.
    pub(super) refused: Vec<(AuctionWork, NoCell)>,
}

/// How the instances of an LRP are spread. An absent entry is zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Spread {
    by_cell: BTreeMap<NodeId, u32>,
    by_zone: BTreeMap<Arc<str>, u32>,
    /// The indexes with any copy on a cell, for `per_cell`.
    indexes: BTreeMap<NodeId, u32>,
}

/// The changes of cells that may give waiting work a place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CapacityChanges {
    /// A cell has opened, or has other labels.
    pub has_new_cell: bool,
    pub has_freed_room: bool,
}

impl Auction {
    /// An auction among these cells, without labels and instances.
    pub fn new(cells: impl IntoIterator<Item = Bidder>) -> Self {
        Self {
            cells: cells.into_iter().map(|cell| (cell.incarnation.node, cell)).collect(),
            ..Self::default()
        }
    }

    /// Creates an auction among the cells of State. It ignores the leader's brake, which withholds work from workers
    /// while most of them are unreachable.
    pub fn of(state: &State) -> Self {
        let mut auction = Self::default();
        let is_braked = false;
        auction.follow(state, is_braked);
        auction
    }

    /// Discards the planned work, and updates the cells to another state. Reads only the cells that differ.
    ///
    /// The leader `is_braked` while most workers are unreachable at once (ADR 42). Then workers get no work.
    pub fn follow(&mut self, state: &State, is_braked: bool) -> CapacityChanges {
        let before = std::mem::replace(&mut self.state, state.clone());
        let relabelled: BTreeSet<NodeId> = state.labels.changed_since(&before.labels).collect();
        let mut changed = std::mem::take(&mut self.planned);
        changed.extend(state.lrps.cells_changed_since(&before.lrps));
        changed.extend(state.tasks.cells_changed_since(&before.tasks));
        changed.extend(&relabelled);
        if self.is_braked != is_braked {
            self.is_braked = is_braked;
            changed.extend(self.cells.keys());
        }

        // A volume that has moved, or is no longer held, lets its work start.
        let has_freed_room = !state.volumes.is_unchanged(&before.volumes);
        let mut changes = CapacityChanges { has_freed_room, ..CapacityChanges::default() };
        for node in changed {
            // The pools list only open cells.
            let old = self.cells.remove(&node).filter(|old| old.availability == CellAvailability::Open);
            if let Some(old) = &old {
                self.pools.remove(old);
            }
            let cell = state.lrps.cell_on(node).and_then(|cell| state.lrps.cell_of(cell.incarnation));
            let Some(new) = cell.map(|cell| Bidder::of(state, cell, is_braked)) else { continue };
            if new.availability == CellAvailability::Open {
                self.pools.add(state, &new);
                let same_cell_before =
                    old.filter(|old| old.incarnation == new.incarnation && !relabelled.contains(&node));
                match same_cell_before {
                    Some(old) => changes.has_freed_room |= new.used.uses_less_of_any_than(old.used),
                    None => changes.has_new_cell = true,
                }
            }
            self.cells.insert(node, new);
        }

        // These caches describe the previous state.
        self.instances.clear();
        self.avoided.clear();
        self.refused.clear();
        changes
    }

    /// The cells, including the work that this auction has given them.
    pub fn cells(&self) -> impl Iterator<Item = &Bidder> {
        self.cells.values()
    }

    /// Counts the instances of the work's LRP on open cells, including evacuating ones, but not the old copies that
    /// an update replaces. A second call changes nothing.
    pub(super) fn count_instances(&mut self, work: &AuctionWork) {
        let Item::Instance { key: ActualKey { guid, .. }, .. } = &work.item else { return };
        // A system instance has no choice of cells.
        if self.instances.contains_key(guid) || self.state.lrps.is_system(guid) {
            return;
        }
        let mut spread = Spread::default();
        for (key, group) in self.state.lrps.groups_of(guid) {
            // Note the node that caused the last crash, so that the auction prefers the others.
            let avoided = group.instance.as_ref().and_then(|actual| {
                if self.state.allows(versions::V5) {
                    actual.crash_cause.map(|(node, _)| node)
                } else {
                    legacy::node_without_key(&actual.crash_reason).map(NodeId)
                }
            });
            self.avoided.extend(avoided.map(|node| (key.clone(), node)));

            let version = group.instance.as_ref().map(|actual| actual.version);
            let is_current_version =
                |actual: &ActualRecord| version.is_none_or(|version| actual.version == version);
            let mut last_cell = None;
            for (_, actual) in group.records() {
                let Some(cell) = actual.instance().and_then(|instance| open_cell(&self.cells, instance.cell))
                else {
                    continue;
                };
                if is_current_version(actual) {
                    spread.add(cell);
                }
                // Two copies on one cell count as one index.
                if last_cell != Some(cell.incarnation) {
                    spread.add_index(cell.incarnation.node);
                }
                last_cell = Some(cell.incarnation);
            }
        }
        self.instances.insert(guid.clone(), spread);
    }

    /// Counts one instance of an LRP towards its spread over cells and zones, unless its cell takes no work.
    pub fn count_one(&mut self, guid: &ProcessGuid, incarnation: Incarnation) {
        if let Some(cell) = open_cell(&self.cells, incarnation) {
            self.instances.entry(guid.clone()).or_default().add(cell);
        }
    }

    /// How the instances of the work's LRP are spread; `None` for a task.
    pub(super) fn spread(&self, work: &AuctionWork) -> Option<&Spread> {
        match &work.item {
            Item::Instance { key, .. } => self.instances.get(&key.guid),
            Item::Task { .. } => None,
        }
    }

    /// Counts the work of the same kind on a cell: instances of the same LRP for an instance, and all tasks for a
    /// task.
    pub(super) fn siblings_on(cell: &Bidder, work: &AuctionWork, spread: Option<&Spread>) -> u32 {
        match work.item {
            Item::Instance { .. } => spread.map_or(0, |spread| spread.on_cell(cell.incarnation.node)),
            Item::Task { .. } => cell.tasks,
        }
    }

    /// Whether a cell has as many indexes of the work's LRP as `per_cell` allows.
    pub(super) fn is_at_limit(&self, node: NodeId, work: &AuctionWork) -> bool {
        let Some(limit) = &work.constraints.per_cell else {
            return false;
        };
        let indexes = self.instances.get(&limit.guid).and_then(|spread| spread.indexes.get(&node));
        // A copy of the very index that is being placed does not count against the limit.
        let has_copy_of_index = limit.own == Some(node);
        indexes.is_some_and(|indexes| *indexes >= limit.indexes_max + u32::from(has_copy_of_index))
    }

    /// Plans the work on a cell: takes its resources and ports, and counts it in the spread of its LRP.
    pub(super) fn assign(&mut self, node: NodeId, work: &AuctionWork) {
        self.change(node, |cell| {
            cell.used.take(work.needs);
            cell.ports.extend_from_slice(&work.constraints.ports);
            cell.tasks += u32::from(matches!(work.item, Item::Task { .. }));
        });
        if let Item::Instance { key, .. } = &work.item {
            let spread = self.instances.entry(key.guid.clone()).or_default();
            spread.add(&self.cells[&node]);
            // For `per_cell`, an index that already has a copy on this node does not count again.
            if work.constraints.per_cell.as_ref().is_some_and(|limit| limit.own != Some(node)) {
                spread.add_index(node);
            }
        }
    }

    /// Subtracts a running instance from the usage and the spread of its open cell, so that this cell can be compared
    /// with others as a place for the instance. Its ports stay taken.
    pub(super) fn unassign(&mut self, node: NodeId, guid: &ProcessGuid, work: &AuctionWork) {
        self.change(node, |cell| cell.used.give_back(work.needs));
        if let Some(spread) = self.instances.get_mut(guid) {
            spread.by_cell.entry(node).and_modify(|count| *count -= 1);
            spread.by_zone.entry(self.cells[&node].zone.clone()).and_modify(|count| *count -= 1);
        }
    }

    /// Changes a cell for a plan, updates its position in the pools, and forgets the cached refusals.
    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut Bidder)) {
        let Some(cell) = self.cells.get_mut(&node) else { return };
        let old_load = load(cell);
        change(cell);
        self.pools.reorder(cell, old_load);
        self.planned.insert(node);
        self.refused.clear();
    }
}

fn open_cell(cells: &BTreeMap<NodeId, Bidder>, incarnation: Incarnation) -> Option<&Bidder> {
    cells
        .get(&incarnation.node)
        .filter(|cell| cell.incarnation == incarnation && cell.availability == CellAvailability::Open)
}

impl Spread {
    fn add(&mut self, cell: &Bidder) {
        *self.by_cell.entry(cell.incarnation.node).or_default() += 1;
        *self.by_zone.entry(cell.zone.clone()).or_default() += 1;
    }

    fn add_index(&mut self, node: NodeId) {
        *self.indexes.entry(node).or_default() += 1;
    }

    fn on_cell(&self, node: NodeId) -> u32 {
        self.by_cell.get(&node).copied().unwrap_or(0)
    }

    pub(super) fn in_zone(&self, zone: &str) -> u32 {
        self.by_zone.get(zone).copied().unwrap_or(0)
    }
}
