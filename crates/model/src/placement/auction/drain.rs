//! Plans where the instances of a cell would go if its node were drained.

use super::{
    bid::CellAvailability,
    cells::Auction,
    constraints::Pin,
    plan::{AuctionResult, plan},
    work::AuctionWork,
};
use crate::{ids::Incarnation, machine::state::State, processes::lrp::convergence};

/// Predicts where each movable instance of a cell would go if its node were drained now. An instance that finds no
/// other cell would stay until one has room.
pub fn after_drain(state: &State, cell: Incarnation) -> Vec<AuctionResult> {
    let to_move = convergence::movable_instances(&state.lrps, cell);
    let mut work: Vec<AuctionWork> =
        to_move.filter_map(|record| AuctionWork::of_index(state, record.key)).collect();
    // An instance is pinned to its own volume only until its cell is drained, so drop these pins.
    for work in &mut work {
        work.constraints.pin = Pin::Anywhere;
    }
    let mut auction = Auction::of(state);
    if let Some(drained) = auction.cells.get_mut(&cell.node).filter(|bidder| bidder.incarnation == cell) {
        drained.availability = CellAvailability::Evacuating;
    }
    plan(&mut auction, work)
}
