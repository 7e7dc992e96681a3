//! Plans the moves that spread running instances as an auction would place them now.
//!
//! Each move improves the first goal of the auction that it changes, so repeated plans come to an end.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{cells::Auction, score::score, work::AuctionWork};
use crate::{
    ids::{Incarnation, NodeId},
    machine::state::State,
    processes::lrp::{
        actual::{ActualKey, Presence},
        command::PLACED_MAX,
        guid::ProcessGuid,
        tag::ModificationTag,
    },
};

/// A move for load alone needs a cell that stays below this share of the old cell's load. A smaller gain is not worth
/// a restart.
const LOAD_PERCENT: u64 = 90;

/// An instance that rebalancing moves to another cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub key: ActualKey,
    /// The tag of the record that the plan saw.
    pub tag: ModificationTag,
    pub from: NodeId,
    pub to: Incarnation,
}

/// Plans at most [`PLACED_MAX`] moves of instances to better cells, for one LRP or for all. An LRP that is being
/// updated or moved gets none.
pub fn rebalance(state: &State, only_lrp: Option<&ProcessGuid>) -> Vec<Move> {
    let mut auction = Auction::of(state);
    let mut is_moving_by_lrp = BTreeMap::new();
    let has_old_copy = |guid| state.lrps.groups_of(guid).any(|(_, group)| group.evacuating.is_some());
    let moves = candidates(state, only_lrp).into_iter().filter_map(|(key, tag, from)| {
        if *is_moving_by_lrp.entry(&key.guid).or_insert_with(|| has_old_copy(&key.guid)) {
            return None;
        }
        let work = AuctionWork::of_index(state, key)?;
        auction.count_instances(&work);
        // Take the instance off its cell and auction it again. It stays where it is unless the winner is better.
        auction.unassign(from, &key.guid, &work);
        let better_node = auction.choose(&work).ok().filter(|to| auction.is_better(*to, from, &work));
        auction.assign(better_node.unwrap_or(from), &work);
        let to = better_node?;
        Some(Move { key: key.clone(), tag, from, to: auction.cells[&to].incarnation })
    });
    moves.take(PLACED_MAX).collect()
}

/// The instances that may move, each with its tag and its node. Those on the most crowded cells come first, which keeps
/// the moves few.
fn candidates<'a>(
    state: &'a State,
    only_lrp: Option<&ProcessGuid>,
) -> Vec<(&'a ActualKey, ModificationTag, NodeId)> {
    let mut movable = vec![];
    for (node, cell) in state.lrps.cells().filter(|(_, cell)| cell.is_available()) {
        let records: Vec<_> = state.lrps.on_cell(cell.incarnation).collect();
        let by_lrp = records.chunk_by(|left, right| left.key.guid == right.key.guid);
        // `others` counts the earlier records of the cell, and `siblings` those of the same LRP.
        for (others, (siblings, record)) in by_lrp.flat_map(|records| records.iter().enumerate()).enumerate()
        {
            let is_selected =
                record.presence == Presence::Ordinary && only_lrp.is_none_or(|guid| *guid == record.key.guid);
            if is_selected && state.lrps.may_rebalance(record.key) {
                movable.push((Reverse((siblings, others)), (record.key, record.actual.tag, node)));
            }
        }
    }
    movable.sort_by_key(|(crowding, _)| *crowding);
    movable.into_iter().map(|(_, candidate)| candidate).collect()
}

impl Auction {
    /// Whether `to` suits an instance better than `from`. The auction must count the instance on neither.
    fn is_better(&self, to: NodeId, from: NodeId, work: &AuctionWork) -> bool {
        let spread = self.spread(work);
        // Lower is better. The spread over zones counts first, then that over cells, then the load.
        let rank = |node: NodeId, percent: u64| {
            let cell = &self.cells[&node];
            let in_zone = spread.map_or(0, |spread| spread.in_zone(&cell.zone));
            let no_siblings = 0;
            let load = score(cell, work.needs, no_siblings);
            (in_zone, Self::siblings_on(cell, work, spread), load * percent)
        };
        // A move for load alone must gain enough to be worth a restart.
        rank(to, 100) < rank(from, LOAD_PERCENT)
    }
}
