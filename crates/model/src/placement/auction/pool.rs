//! The open cells that suit one rootfs and selector, ordered by load. So a search reads only the emptiest cells.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    bid::{Bidder, CellAvailability},
    score::load,
    work::AuctionWork,
};
use crate::{cluster::labels::Selector, ids::NodeId, machine::state::State};

/// The number of pools that are kept up to date. Each change of a cell visits all of them.
const POOLS_KEPT: usize = 32;

/// Nodes with their loads, the lowest first.
pub(super) type ByLoad = BTreeSet<(u64, NodeId)>;

/// The scheduler's cache of candidate nodes for each recent rootfs and selector, the most recently used last.
#[derive(Debug, Clone, Default)]
pub(super) struct Pools(Vec<Pool>);

#[derive(Debug, Clone)]
struct Pool {
    /// See [`kind_of`].
    rootfs: Arc<str>,
    selector: Selector,
    /// No set is empty.
    zones: BTreeMap<Arc<str>, ByLoad>,
}

impl Pools {
    /// Makes the pool of this work the current one. Builds it if it is not kept.
    pub(super) fn select(&mut self, state: &State, cells: &BTreeMap<NodeId, Bidder>, work: &AuctionWork) {
        let rootfs = kind_of(&work.rootfs);
        let selector = &work.constraints.selector;
        let cached_at = self.0.iter().rposition(|pool| *pool.rootfs == *rootfs && pool.selector == *selector);
        if let Some(position) = cached_at {
            // This moves the pool to the end, where the current one is.
            self.0[position..].rotate_left(1);
            return;
        }

        let mut pool = Pool { rootfs: rootfs.into(), selector: selector.clone(), zones: BTreeMap::new() };
        if selector.is_empty() {
            for cell in cells.values() {
                pool.add(state, cell);
            }
        } else {
            for cell in state.matching(selector).filter_map(|node| cells.get(&node)) {
                pool.add(state, cell);
            }
        }
        if self.0.len() == POOLS_KEPT {
            // Evict the least recently used pool.
            self.0.remove(0);
        }
        self.0.push(pool);
    }

    /// The cells of the current pool, by zone.
    pub(super) fn zones(&self) -> impl Iterator<Item = (&Arc<str>, &ByLoad)> {
        self.0.last().into_iter().flat_map(|pool| &pool.zones)
    }

    pub(super) fn add(&mut self, state: &State, cell: &Bidder) {
        for pool in &mut self.0 {
            pool.add(state, cell);
        }
    }

    pub(super) fn remove(&mut self, cell: &Bidder) {
        let entry = (load(cell), cell.incarnation.node);
        for Pool { zones, .. } in &mut self.0 {
            let Some(nodes) = zones.get_mut(&cell.zone) else { continue };
            let was_listed = nodes.remove(&entry);
            if was_listed && nodes.is_empty() {
                zones.remove(&cell.zone);
            }
        }
    }

    /// Moves a cell to the position for its new load, in every pool that lists it.
    pub(super) fn reorder(&mut self, cell: &Bidder, old_load: u64) {
        let node = cell.incarnation.node;
        let new_load = load(cell);
        for nodes in self.0.iter_mut().filter_map(|pool| pool.zones.get_mut(&cell.zone)) {
            if nodes.remove(&(old_load, node)) {
                nodes.insert((new_load, node));
            }
        }
    }
}

impl Pool {
    fn add(&mut self, state: &State, cell: &Bidder) {
        let node = cell.incarnation.node;
        if cell.availability == CellAvailability::Open
            && cell.rootfs.provide(&self.rootfs)
            && state.matches(node, &self.selector)
        {
            self.zones.entry(cell.zone.clone()).or_default().insert((load(cell), node));
        }
    }
}

/// Returns the part of a rootfs that decides which cells provide it. That is the whole name of a preloaded rootfs.
/// For any other it is the scheme with its colon, so all images share one pool.
fn kind_of(rootfs: &str) -> &str {
    match rootfs.split_once(':') {
        Some((scheme, _)) if scheme != "preloaded" => &rootfs[..=scheme.len()],
        _ => rootfs,
    }
}
