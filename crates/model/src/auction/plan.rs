//! The plan: the cell for each piece of work, or the reason why there is none.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    sync::Arc,
};

use super::{
    bid::{Auction, Bidder, Resource, Spread, Standing},
    constraints::Pin,
    score::score,
    work::{Item, Work},
};
use crate::{
    ids::{Incarnation, NodeId},
    lrp::{actual::Needs, cell::cell_id},
};

/// No cell takes new work.
const NO_CELL: &str = "found no compatible cell";
/// No cell provides the rootfs.
const NO_ROOTFS: &str = "found no compatible cell for required rootfs";
/// Cells provide the rootfs, but none has room. The resources that all of them lack follow.
pub(crate) const NO_ROOM: &str = "insufficient resources";

/// The result for a piece of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    pub item: Item,
    /// The cell that gets it, or a readable reason why none does.
    pub result: Result<Incarnation, Arc<str>>,
}

/// The cells that provide a rootfs, by the position of their zone.
type Compatible = Rc<BTreeMap<usize, Vec<usize>>>;

/// Gives each piece of work to the cell that suits it best, one after the other: index 0 of every LRP, then
/// tasks, then index 1 and so on; within the same index, the work with the largest memory first. Duplicates
/// count once.
pub fn plan(auction: &mut Auction, work: Vec<Work>) -> Vec<Outcome> {
    let mut rootfs: BTreeMap<Arc<str>, Compatible> = BTreeMap::new();
    let work = in_order(work).into_iter();
    let outcomes = work.map(|work| {
        let compatible = rootfs.entry(work.rootfs.clone());
        let compatible = compatible.or_insert_with(|| auction.compatible(&work.rootfs)).clone();
        let result = match auction.best(&work, &compatible) {
            Some(cell) => {
                auction.give(cell, &work);
                Ok(auction.cells[cell].incarnation)
            }
            None => Err(auction.why_not(&work, &compatible)),
        };
        Outcome { item: work.item, result }
    });
    outcomes.collect()
}

fn in_order(mut work: Vec<Work>) -> Vec<Work> {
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
    fn compatible(&self, rootfs: &str) -> Compatible {
        let mut by_zone: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (place, cell) in self.cells.iter().enumerate() {
            if cell.standing == Standing::Open && cell.rootfs.provide(rootfs) {
                by_zone.entry(self.zone_of(place)).or_default().push(place);
            }
        }
        Rc::new(by_zone)
    }

    /// The cell that suits best. An instance goes to the zone with the fewest of its LRP that has room at
    /// all; among several such zones, and for a task, all their cells compete.
    fn best(&self, work: &Work, compatible: &Compatible) -> Option<usize> {
        let Item::Instance { key, .. } = &work.item else {
            return self.best_of(compatible.values().flatten(), work, |cell| self.cells[cell].tasks);
        };
        let none = Spread::default();
        let mut spread = self.instances.get(&key.guid).unwrap_or(&none);
        if mutant!("instances-not-spread") {
            spread = &none;
        }
        let mut zones: Vec<(u32, &Vec<usize>)> =
            compatible.iter().map(|(zone, cells)| (spread.in_zone(*zone), cells)).collect();
        zones.sort_by_key(|(count, _)| *count);
        let best_without = |node: Option<&NodeId>| {
            zones.chunk_by(|left, right| left.0 == right.0).find_map(|tied| {
                let cells = tied.iter().flat_map(|(_, cells)| *cells);
                let cells =
                    cells.filter(|cell| node.is_none_or(|node| self.cells[**cell].incarnation.node != *node));
                self.best_of(cells, work, |cell| spread.on_cell(cell))
            })
        };
        self.avoided.get(key).and_then(|node| best_without(Some(node))).or_else(|| best_without(None))
    }

    /// The cell with the lowest score of those that have room, the first of equals.
    fn best_of<'a>(
        &self,
        cells: impl Iterator<Item = &'a usize>,
        work: &Work,
        mates: impl Fn(usize) -> u32,
    ) -> Option<usize> {
        let with_room = cells.copied().filter(|cell| self.cells[*cell].fits(work));
        with_room.min_by_key(|cell| (score(&self.cells[*cell], work.needs, mates(*cell)), *cell))
    }

    fn give(&mut self, place: usize, work: &Work) {
        let zone = self.zone_of(place);
        let cell = &mut self.cells[place];
        cell.used.take(work.needs);
        cell.ports.extend_from_slice(&work.constraints.ports);
        match &work.item {
            Item::Instance { key, .. } => {
                self.instances.entry(key.guid.clone()).or_default().add(place, zone);
            }
            Item::Task { .. } => cell.tasks += 1,
        }
    }

    /// The reason why no cell takes the work.
    fn why_not(&self, work: &Work, compatible: &Compatible) -> Arc<str> {
        let cells = || compatible.values().flatten().map(|cell| &self.cells[*cell]);
        match &work.constraints.pin {
            Pin::Nowhere(reason) => reason.clone(),
            Pin::To(node) => {
                format!("pinned to {}, which {}", cell_id(*node), self.obstacle_on(*node, work)).into()
            }
            Pin::Anywhere => {
                let mut with_room = cells().filter(|cell| cell.lacks(work.needs).next().is_none());
                match with_room.find_map(|cell| work.constraints.taken_port(&cell.ports)) {
                    Some(port) => format!("no cell with room has port {} free", port.host_side()).into(),
                    None => self.shortage(work.needs, cells()).into(),
                }
            }
        }
    }

    /// Why the cell of a node does not take the work, as the rest of a sentence.
    fn obstacle_on(&self, node: NodeId, work: &Work) -> String {
        let Some(cell) = self.cells.iter().find(|cell| cell.incarnation.node == node) else {
            return "is down".to_owned();
        };
        match (cell.standing, work.constraints.taken_port(&cell.ports)) {
            (Standing::Silent, _) => "is unreachable".to_owned(),
            (Standing::Evacuating, _) => "is drained".to_owned(),
            _ if !cell.rootfs.provide(&work.rootfs) => "does not provide the rootfs".to_owned(),
            (_, Some(port)) => format!("has given port {} to another instance", port.host_side()),
            (_, None) => {
                let names: Vec<&str> = cell.lacks(work.needs).map(Resource::name).collect();
                format!("has {NO_ROOM}: {}", names.join(", "))
            }
        }
    }

    /// Diego's reason, with the resources that all `cells` with the rootfs lack.
    fn shortage<'a>(&self, needs: Needs, cells: impl Iterator<Item = &'a Bidder>) -> String {
        let mut lacking = cells.map(|cell| cell.lacks(needs));
        let Some(first) = lacking.next() else {
            let none_open = self.cells.iter().all(|cell| cell.standing != Standing::Open);
            return if none_open { NO_CELL } else { NO_ROOTFS }.to_owned();
        };
        let mut lacked_by_all: BTreeSet<Resource> = first.collect();
        for lacks in lacking {
            let lacks: BTreeSet<Resource> = lacks.collect();
            lacked_by_all.retain(|resource| lacks.contains(resource));
        }
        if lacked_by_all.is_empty() {
            return NO_ROOM.to_owned();
        }
        let names: Vec<&str> = lacked_by_all.into_iter().map(Resource::name).collect();
        format!("{NO_ROOM}: {}", names.join(", "))
    }
}
