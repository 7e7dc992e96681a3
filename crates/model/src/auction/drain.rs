//! Plans where the instances of a cell would go if its node were drained.

use super::{
    bid::{Auction, Standing},
    plan::{Outcome, plan},
    work::Work,
};
use crate::{ids::Incarnation, lrp::convergence, state::State};

/// The place that each instance of a cell would get if its node were drained now. An instance without a place
/// would stay until another cell has room.
pub fn after_drain(state: &State, cell: Incarnation) -> Vec<Outcome> {
    let to_move = convergence::to_move(&state.lrps, cell);
    let work: Vec<Work> = to_move.filter_map(|record| Work::of_index(state, record.key)).collect();
    let mut auction = Auction::of(state);
    if let Ok(place) = auction.cells.binary_search_by_key(&cell, |bidder| bidder.incarnation) {
        auction.cells[place].standing = Standing::Evacuating;
    }
    // The auction counts after the change of standing, because instances on drained cells do not count.
    auction.count_all(&state.lrps, &work);
    plan(&mut auction, work)
}
