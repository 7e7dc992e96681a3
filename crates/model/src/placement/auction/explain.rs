//! Explains a placement: the rating of each cell for a piece of work.

use std::sync::Arc;

use super::{
    bid::{Bidder, CellAvailability, Resource},
    cells::Auction,
    score::score,
    work::AuctionWork,
};
use crate::{ids::Incarnation, processes::lrp::publish::Publish};

/// The rating of one cell for a piece of work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CellRating {
    pub incarnation: Incarnation,
    pub zone: Arc<str>,
    /// Instances of the LRP in its zone; zero for a task.
    pub in_zone: u32,
    /// Instances of the LRP on the cell itself; for a task, all its tasks.
    pub mates: u32,
    /// Whether the cell would take the work.
    pub reason: Reason,
}

/// Why a cell can or cannot take an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// It fits, with this score. The lowest score in the zones with the fewest instances wins.
    Fits {
        /// In units of 1 / 2^20 of a resource. Each of [`CellRating::mates`] counts as three full resources.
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
    /// The cell lacks a label of the selector, or is reserved for other work.
    Labels,
    /// The cell has as many indexes of the LRP as `per_cell` allows.
    PerCell,
}

/// Rates each cell of the auction as a place for `work`, in the order of the cells.
pub fn explain(auction: &Auction, work: &AuctionWork) -> Vec<CellRating> {
    let spread = auction.spread(work);
    let verdicts = auction.cells().map(|cell| CellRating {
        incarnation: cell.incarnation,
        zone: cell.zone.clone(),
        in_zone: spread.map_or(0, |spread| spread.in_zone(&cell.zone)),
        mates: Auction::siblings_on(cell, work, spread),
        reason: auction.reason(cell, work),
    });
    verdicts.collect()
}

impl Auction {
    /// The first reason why a cell cannot take the work, or its score if it can.
    pub(super) fn reason(&self, cell: &Bidder, work: &AuctionWork) -> Reason {
        let node = cell.incarnation.node;
        match cell.availability {
            _ if !work.constraints.pin_allows(node) => Reason::Pinned,
            CellAvailability::Silent => Reason::Silent,
            CellAvailability::Evacuating => Reason::Evacuating,
            CellAvailability::Open if !work.constraints.has_labels(&self.state, node) => Reason::Labels,
            CellAvailability::Open if !cell.rootfs.provide(&work.rootfs) => Reason::Rootfs,
            CellAvailability::Open => self.obstacle(cell, work).unwrap_or_else(|| Reason::Fits {
                score: score(cell, work.needs, Self::siblings_on(cell, work, self.spread(work))),
            }),
        }
    }
}
