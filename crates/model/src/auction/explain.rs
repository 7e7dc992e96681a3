//! Explains a placement: the rating of each cell for a piece of work.

use std::sync::Arc;

use super::{
    bid::{Auction, Resource, Spread, Standing},
    score::score,
    work::{Item, Work},
};
use crate::{ids::Incarnation, lrp::publish::Publish};

/// The rating of one cell for a piece of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    pub incarnation: Incarnation,
    pub zone: Arc<str>,
    /// Instances of the LRP in its zone; zero for a task.
    pub in_zone: u32,
    /// Instances of the LRP on the cell itself; for a task, all its tasks.
    pub mates: u32,
    /// Whether the cell would take the work.
    pub reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// It fits, with this score. The lowest score in the zones with the fewest instances wins.
    Fits {
        /// In units of 1 / 2^20 of a resource. Each mate counts as three full resources.
        score: u64,
    },
    /// The leader has received no heartbeat from the cell for too long.
    Silent,
    /// The cell is being drained.
    Evacuating,
    /// The cell does not provide the rootfs.
    Rootfs,
    /// The cell has too little room.
    Lacks(Vec<Resource>),
    /// The work is pinned to another cell.
    Pinned,
    /// Another instance on the cell has this fixed port of the work.
    Port(Publish),
}

/// The verdicts of all cells, in their order.
pub fn explain(auction: &Auction, work: &Work) -> Vec<Verdict> {
    let none = Spread::default();
    let spread = match &work.item {
        Item::Instance { key, .. } => auction.instances.get(&key.guid).unwrap_or(&none),
        Item::Task { .. } => &none,
    };
    let cells = auction.cells.iter().enumerate();
    let verdicts = cells.map(|(place, cell)| {
        let mates = match &work.item {
            Item::Instance { .. } => spread.on_cell(place),
            Item::Task { .. } => cell.tasks,
        };
        let lacks: Vec<Resource> = cell.lacks(work.needs).collect();
        let taken_port = work.constraints.taken_port(&cell.ports);
        let reason = match cell.standing {
            _ if !work.constraints.allow(cell.incarnation.node) => Reason::Pinned,
            Standing::Silent => Reason::Silent,
            Standing::Evacuating => Reason::Evacuating,
            Standing::Open if !cell.rootfs.provide(&work.rootfs) => Reason::Rootfs,
            Standing::Open if !lacks.is_empty() => Reason::Lacks(lacks),
            Standing::Open => taken_port
                .map_or_else(|| Reason::Fits { score: score(cell, work.needs, mates) }, Reason::Port),
        };
        let in_zone = spread.in_zone(auction.zone_of(place));
        Verdict { incarnation: cell.incarnation, zone: cell.zone.clone(), in_zone, mates, reason }
    });
    verdicts.collect()
}
