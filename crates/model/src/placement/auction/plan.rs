//! The plan: the cell for each piece of work, or the reason why there is none.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use capstan_types::cluster::{
    PlacementError,
    PlacementErrorKind::{self, Labels, Other, Resources},
};

use super::{
    bid::{Bidder, CellAvailability, Resource},
    cells::{Auction, Spread},
    constraints::Pin,
    explain::Reason,
    pool::ByLoad,
    score::score,
    work::{AuctionWork, Item},
};
use crate::{
    cluster::labels::Selector,
    ids::{Incarnation, NodeId},
    machine::versions,
};

/// The longest reason why work has no cell, in bytes. Only lists of labels come near it.
pub(crate) const ERROR_BYTES_MAX: usize = 1_024;
/// The number of cells with room that compete for a piece of work. In a larger cluster, the emptiest ones do.
const CANDIDATES: usize = 64;

/// No cell takes new work.
const NO_CELL: &str = "found no compatible cell";
/// No cell provides the rootfs.
const NO_ROOTFS: &str = "found no compatible cell for required rootfs";
const TOO_OLD: &str = "runs an earlier release, and needs an upgrade for this manifest";
const NO_FILTER: &str = "runs an earlier release or has cell.slirp4netns, and cannot enforce egress rules";
/// Cells provide the rootfs, but none has room. The resources that all of them lack follow.
const NO_ROOM: &str = "insufficient resources";

/// The result for a piece of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuctionResult {
    pub item: Item,
    /// The cell that gets it, or the reason why none does.
    pub result: Result<Incarnation, NoCell>,
}

/// Why no cell takes a piece of work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct NoCell {
    pub message: Arc<str>,
    /// `None` before version 5, whose commands have only the message.
    pub cause: Option<Arc<PlacementError>>,
}

/// Gives each piece of work to the cell that suits it best, one after the other: index 0 of every LRP, then
/// tasks, then index 1 and so on; within the same index, the work with the largest memory first. Duplicates
/// count once.
pub fn plan(auction: &mut Auction, work: Vec<AuctionWork>) -> Vec<AuctionResult> {
    let outcomes = in_order(work).into_iter().map(|work| {
        let result = auction.choose(&work).map(|node| {
            auction.assign(node, &work);
            auction.cells[&node].incarnation
        });
        AuctionResult { item: work.item, result }
    });
    outcomes.collect()
}

/// Sorts the work in the order of [`plan`], and drops duplicates.
fn in_order(mut work: Vec<AuctionWork>) -> Vec<AuctionWork> {
    work.sort_by_cached_key(|work| (rank(&work.item), Reverse(work.needs.memory_mb), work.item.clone()));
    let mut seen = BTreeSet::new();
    work.retain(|work| {
        seen.insert(match &work.item {
            Item::Instance { key, .. } => (key.guid.clone(), Some(key.index)),
            Item::Task { guid, .. } => (guid.clone(), None),
        })
    });
    work
}

/// Index 0 comes first, tasks next, then the other indices.
fn rank(item: &Item) -> u64 {
    match item {
        Item::Instance { key, .. } if key.index == 0 => 0,
        Item::Task { .. } => 1,
        Item::Instance { key, .. } => u64::from(key.index) + 1,
    }
}

impl Auction {
    /// The cell that suits the work best, or the reason why none takes it.
    pub(super) fn choose(&mut self, work: &AuctionWork) -> Result<NodeId, NoCell> {
        self.count_instances(work);
        match &work.constraints.pin {
            Pin::Nowhere(reason) => return Err(self.no_cell(Other, &[], reason)),
            Pin::To(node) => {
                let Some(obstacle) = self.why_not_on(*node, work) else { return Ok(*node) };
                let cell = self.state.names_for_stored_messages().cell_without_removed_mark(*node);
                return Err(self.no_cell(Other, &[], &format!("pinned to {cell}, which {obstacle}")));
            }
            Pin::Anywhere => {}
        }

        // Work that equals refused work needs no second search.
        let has_same_demands = |other: &AuctionWork| {
            other.needs == work.needs && other.rootfs == work.rootfs && other.constraints == work.constraints
        };
        if let Some((_, reason)) = self.refused.iter().find(|(other, _)| has_same_demands(other)) {
            return Err(reason.clone());
        }

        self.pools.select(&self.state, &self.cells, work);
        if let Some(node) = self.best_cell(work) {
            return Ok(node);
        }
        let reason = self.why_no_cell(work);
        self.refused.push((work.clone(), reason.clone()));
        Err(reason)
    }

    /// Returns the cell with the lowest score for the work. Among the zones with room, an instance goes to those with
    /// the fewest instances of its LRP. For a task, all zones compete.
    fn best_cell(&self, work: &AuctionWork) -> Option<NodeId> {
        let mut spread = self.spread(work);
        mutant!("instances-not-spread", spread = None);
        let in_zone = |zone: &str| spread.map_or(0, |spread| spread.in_zone(zone));
        let mut zones: Vec<(u32, &ByLoad)> =
            self.pools.zones().map(|(zone, nodes)| (in_zone(zone), nodes)).collect();
        zones.sort_by_key(|(count, _)| *count);
        let best_without = |avoided: Option<NodeId>| {
            let mut ties = zones.chunk_by(|(left_count, _), (right_count, _)| left_count == right_count);
            ties.find_map(|tied| {
                // In a large cluster, the tied zones share the budget of candidates.
                let compared_min =
                    if self.cells.len() > CANDIDATES { CANDIDATES / tied.len() } else { CANDIDATES };
                tied.iter()
                    .filter_map(|zone| self.best_in_zone(*zone, work, spread, avoided, compared_min))
                    .min()
            })
        };

        // The node that caused the last crash is used only if no other has room.
        let avoided = match &work.item {
            Item::Instance { key, .. } => self.avoided.get(key),
            Item::Task { .. } => None,
        };
        avoided
            .and_then(|node| best_without(Some(*node)))
            .or_else(|| best_without(None))
            .map(|(_, node)| node)
    }

    /// The lowest score in a zone, and the first cell with it. Compares `compared_min` cells with room, and more
    /// until one has no more instances of the LRP than the zone's average.
    fn best_in_zone(
        &self,
        (instances_in_zone, nodes): (u32, &ByLoad),
        work: &AuctionWork,
        spread: Option<&Spread>,
        avoided: Option<NodeId>,
        compared_min: usize,
    ) -> Option<(u64, NodeId)> {
        let cells =
            nodes.iter().filter(|(_, node)| avoided != Some(*node)).map(|(_, node)| &self.cells[node]);
        let with_room = cells.filter(|cell| self.obstacle(cell, work).is_none());
        let mut best = None;
        let mut has_uncrowded_cell = spread.is_none();
        for (compared, cell) in (1..).zip(with_room) {
            let siblings = Self::siblings_on(cell, work, spread);
            let bid = (score(cell, work.needs, siblings), cell.incarnation.node);
            best = Some(bid.min(best.unwrap_or(bid)));
            let is_at_most_average = siblings as usize * nodes.len() <= instances_in_zone as usize;
            has_uncrowded_cell |= is_at_most_average;
            if has_uncrowded_cell && compared >= compared_min {
                break;
            }
        }
        best
    }

    /// Explains why no cell of the current pool takes the work. It narrows the cells by one requirement after the
    /// other, and names the first that leaves none.
    fn why_no_cell(&self, work: &AuctionWork) -> NoCell {
        let no_cell_because = |message: String| self.no_cell(Other, &[], &message);
        let in_pool = || self.pools.zones().flat_map(|(_, nodes)| nodes).map(|(_, node)| &self.cells[node]);
        if in_pool().next().is_none() {
            return self.why_no_pool(&work.constraints.selector);
        }
        let new_enough =
            || in_pool().filter(|cell| !work.constraints.is_too_new_for(&self.state, cell.incarnation.node));
        if new_enough().next().is_none() {
            return no_cell_because(format!("{NO_CELL}: each {}", too_old_reason(work)));
        }
        let below_limit = || new_enough().filter(|cell| !self.is_at_limit(cell.incarnation.node, work));
        if let Some(limit) = &work.constraints.per_cell
            && below_limit().next().is_none()
        {
            return no_cell_because(format!(
                "{NO_CELL}: each has the limit of per_cell, {}",
                limit.indexes_max
            ));
        }
        let mut with_room = below_limit().filter(|cell| cell.lacks(work.needs).next().is_none());
        if let Some(port) = with_room.find_map(|cell| work.constraints.taken_port(&cell.ports)) {
            return no_cell_because(format!("no cell with room has port {} free", port.host_side()));
        }
        // As in Diego, the message names only the resources that all cells lack.
        let mut lacked = vec![Resource::Containers, Resource::Disk, Resource::Memory];
        lacked.retain(|resource| {
            below_limit().all(|cell| cell.lacks(work.needs).any(|lacks| lacks == *resource))
        });
        self.no_cell(Resources, &lacked, &shortage_message(&lacked))
    }

    /// Builds the error for work that found no cell, with a truncated message. The structured cause exists only from
    /// cluster version 5 on.
    fn no_cell(&self, kind: PlacementErrorKind, lacked: &[Resource], message: &str) -> NoCell {
        let lacking = lacked.iter().map(|resource| resource.name().to_owned()).collect();
        let cause = self.state.allows(versions::V5).then(|| Arc::new(PlacementError::new(kind, lacking)));
        NoCell { message: message[..message.floor_char_boundary(ERROR_BYTES_MAX)].into(), cause }
    }

    /// Why no open cell has both the rootfs and the labels of the work.
    fn why_no_pool(&self, selector: &Selector) -> NoCell {
        let open = || self.cells().filter(|cell| cell.availability == CellAvailability::Open);
        let matches = |cell: &Bidder| self.state.matches(cell.incarnation.node, selector);
        let (kind, message) = if open().any(matches) {
            (Other, NO_ROOTFS.to_owned())
        } else if selector.is_empty() && open().next().is_none() {
            (Other, NO_CELL.to_owned())
        } else if selector.is_empty() {
            (Other, format!("{NO_CELL}: all open cells are reserved"))
        } else if self.state.matching(selector).next().is_none() {
            (Labels, format!("{NO_CELL}: {}", self.state.why_unmatched(selector)))
        } else {
            (Labels, format!("{NO_CELL}: no machine that matches {selector} has an open cell"))
        };
        self.no_cell(kind, &[], &message)
    }

    /// Why the cell of a node does not take the work, as the rest of a sentence; `None` if it does.
    fn why_not_on(&self, node: NodeId, work: &AuctionWork) -> Option<String> {
        let Some(cell) = self.cells.get(&node) else {
            return Some(
                if self.state.is_gone(node) { "was removed from the cluster" } else { "is down" }.to_owned(),
            );
        };
        let reason = self.reason(cell, work);
        let taken_port = work.constraints.taken_port(&cell.ports);
        Some(match (reason, taken_port) {
            (Reason::Fits { .. } | Reason::Pinned, _) => return None,
            (Reason::Silent, _) => "is unreachable".to_owned(),
            (Reason::Evacuating, _) if self.state.record(node).is_some_and(|record| record.leaving) => {
                "was stopped".to_owned()
            }
            (Reason::Evacuating, _) => "is drained".to_owned(),
            (Reason::Labels, _) => "lacks a label of where, or is reserved".to_owned(),
            (Reason::Rootfs, _) if work.constraints.is_too_new_for(&self.state, node) => {
                too_old_reason(work).to_owned()
            }
            (Reason::Rootfs, _) => "does not provide the rootfs".to_owned(),
            (Reason::PerCell, _) => "has the limit of per_cell".to_owned(),
            (Reason::Port(port), _) | (_, Some(port)) => {
                format!("has given port {} to another instance", port.host_side())
            }
            (Reason::Lacks(lacked), None) => format!("has {}", shortage_message(&lacked)),
        })
    }

    /// Why an open cell with the rootfs and the labels has no place for the work.
    pub(super) fn obstacle(&self, cell: &Bidder, work: &AuctionWork) -> Option<Reason> {
        if work.constraints.is_too_new_for(&self.state, cell.incarnation.node) {
            // `Reason` has no variant for a node that is too old. `why_not_on` tells the two cases apart.
            return Some(Reason::Rootfs);
        }
        if self.is_at_limit(cell.incarnation.node, work) {
            return Some(Reason::PerCell);
        }
        if cell.lacks(work.needs).next().is_some() {
            return Some(Reason::Lacks(cell.lacks(work.needs).collect()));
        }
        work.constraints.taken_port(&cell.ports).map(Reason::Port)
    }
}

fn too_old_reason(work: &AuctionWork) -> &'static str {
    if work.constraints.needs_filter { NO_FILTER } else { TOO_OLD }
}

fn shortage_message(lacked: &[Resource]) -> String {
    let names: Vec<&str> = lacked.iter().map(|resource| resource.name()).collect();
    if names.is_empty() { NO_ROOM.to_owned() } else { format!("{NO_ROOM}: {}", names.join(", ")) }
}
