//! Rates how well work suits a cell: the lower, the better.

use super::bid::Bidder;
use crate::processes::lrp::actual::ResourceNeeds;

/// The score of one resource that is used up.
const FULL: u64 = 1 << 20;

/// The sum of the parts of memory, disk and containers that would be in use. Each of the `siblings` there (other
/// instances of the LRP, or other tasks) adds as much as a cell that is full in all three, so one sibling
/// outweighs any use.
///
/// Whole numbers, in units of 1 / 2^20 of a resource, so that every node gets the same result.
pub(super) fn score(cell: &Bidder, needs: ResourceNeeds, siblings: u32) -> u64 {
    let share = |used: u64, total: u32| {
        if total == 0 { 0 } else { used * FULL / u64::from(total) }
    };
    share(cell.used.memory_mb + u64::from(needs.memory_mb), cell.capacity.memory_mb)
        + share(cell.used.disk_mb + u64::from(needs.disk_mb), cell.capacity.disk_mb)
        + share(cell.used.containers + 1, cell.capacity.containers)
        + 3 * FULL * u64::from(siblings)
}

/// Orders cells independently of the work.
pub(super) fn load(cell: &Bidder) -> u64 {
    let no_siblings = 0;
    score(cell, ResourceNeeds::default(), no_siblings)
}
