//! Applies the result of an auction, and checks it again: State may have changed since the auction.

use std::sync::Arc;

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, InstancePhase, Presence},
    command::{AuctionResults, Placement, check_placed_count},
    convergence,
    draft::LrpDraft,
    handle::LrpDecision,
    live::KeyedRecord,
    tag::ModificationTag,
};
use crate::{
    ids::Incarnation,
    machine::{rejection::check_size, state::State},
    placement::auction::{Constraints, plan::ERROR_BYTES_MAX},
    time::Timestamp,
};

/// Claims cells for the placed indices, and records the failures. Leaves out indices that have changed since
/// the auction, and those that no longer fit. The next auction takes them.
pub(super) fn place(state: &State, at: Timestamp, place: &AuctionResults) -> LrpDecision {
    check_placed_count(place.placements.len() + place.failures.len())?;
    for failure in &place.failures {
        check_size("the error of a placement", &failure.error, ERROR_BYTES_MAX)?;
    }
    let mut draft = LrpDraft::new(state, at);
    for placement in &place.placements {
        let Some(actual) = unclaimed_if_unchanged(&draft, &placement.key, placement.tag) else {
            sometimes!("a placement comes too late for its index");
            continue;
        };
        let fits = fits(state, &draft, placement.instance.cell, &actual)
            && is_allowed(state, &draft, &placement.key, placement.instance.cell, &actual);
        sometimes!("a placement finds its cell full or gone", !fits);
        if fits {
            draft.claim(&placement.key, placement.instance);
            remove_conflicting_old_copy(&mut draft, placement, &actual);
        }
    }

    for failure in &place.failures {
        let is_still_waiting = unclaimed_if_unchanged(&draft, &failure.key, failure.tag).is_some();
        // An empty error would mark the index as one that was in no auction yet.
        if is_still_waiting && !failure.error.is_empty() {
            sometimes!("an index finds no cell");
            draft.change(&failure.key, |actual| {
                actual.phase = InstancePhase::Unclaimed { placement_error: failure.error.clone() };
                actual.placement_cause.clone_from(&failure.cause);
                actual.since = at;
            });
        }
    }
    Ok(draft.into_events())
}

/// Removes the evacuating copy of an index if the new instance is placed on the same node and shares its data, as
/// after an undrain. Otherwise they would deadlock: the new instance waits for the copy to end, and the copy runs
/// until the new instance is healthy.
fn remove_conflicting_old_copy(draft: &mut LrpDraft, placement: &Placement, new: &ActualRecord) {
    let Some(copy) = draft.actual(&placement.key, Presence::Evacuating) else { return };
    let shares_data = new.bindings.iter().chain(&copy.bindings).any(|bindings| bindings.has_local_data())
        || !copy.volumes().is_empty();
    let is_on_same_node = copy.instance().is_some_and(|old| old.cell.node == placement.instance.cell.node);
    if shares_data && !new.overlaps() && is_on_same_node {
        draft.remove(&placement.key, Presence::Evacuating);
    }
}

/// Evacuates running instances to the cells that a [rebalance](crate::placement::auction::rebalance()) has chosen.
pub(super) fn rebalance(state: &State, at: Timestamp, moves: &[Placement], draw: u128) -> LrpDecision {
    check_placed_count(moves.len())?;
    let mut draft = LrpDraft::new(state, at);
    for Placement { key, tag, instance } in moves {
        // Skip an index that has changed since the plan.
        let Some(actual) = draft.actual(key, Presence::Ordinary).filter(|actual| actual.tag == *tag) else {
            continue;
        };
        let is_placeable = fits(state, &draft, instance.cell, &actual)
            && is_allowed(state, &draft, key, instance.cell, &actual);
        if is_placeable && draft.lrps.may_rebalance(key) {
            sometimes!("a rebalance moves an instance");
            convergence::evacuate(&mut draft, key, draw);
            draft.claim(key, *instance);
        }
    }
    Ok(draft.into_events())
}

impl Lrps {
    /// Whether an index has one healthy instance that another cell could run, and no update is replacing it.
    pub(crate) fn may_rebalance(&self, key: &ActualKey) -> bool {
        let is_steady = |record: KeyedRecord<'_>| {
            let has_data = record.actual.bindings.as_ref().is_some_and(|bindings| bindings.has_local_data());
            !has_data
                && record.actual.is_running()
                && !record.actual.is_idle()
                && convergence::is_movable(self, &record)
        };
        self.record(key, Presence::Ordinary).is_some_and(is_steady)
            && self.record(key, Presence::Evacuating).is_none()
            && !self.indexes.updates.contains_key(&key.guid)
    }
}

/// The record of a waiting index, unless it has changed since the auction.
fn unclaimed_if_unchanged(
    draft: &LrpDraft,
    key: &ActualKey,
    tag: ModificationTag,
) -> Option<Arc<ActualRecord>> {
    let actual = draft.actual(key, Presence::Ordinary)?;
    let waits = matches!(actual.phase, InstancePhase::Unclaimed { .. });
    mutant!("stale-placement-accepted", return waits.then_some(actual));
    (waits && actual.tag == tag).then_some(actual)
}

/// Whether a cell takes new work and has room for an instance.
fn fits(state: &State, draft: &LrpDraft, cell: Incarnation, actual: &ActualRecord) -> bool {
    let Some(host) = draft.lrps.cell_of(cell).filter(|host| host.is_available()) else { return false };
    mutant!("place-not-checked", return true);
    let mut used = draft.lrps.used(cell) + state.tasks.used(cell);
    used.take(actual.needs);
    used.is_within(host.capacity)
}

/// Whether the constraints of an instance allow a cell. Labels and volumes may have changed since the auction.
fn is_allowed(
    state: &State,
    draft: &LrpDraft,
    key: &ActualKey,
    cell: Incarnation,
    actual: &ActualRecord,
) -> bool {
    let Some(desired) = draft.lrps.desired(key.guid.as_str()) else { return false };
    let definition = draft.lrps.definition_of(desired, actual.version);
    let constraints = Constraints::of_instance(state, key, &definition);
    constraints.allows_node(state, cell.node)
        && constraints.taken_port(draft.lrps.fixed_ports(cell.node)).is_none()
        && constraints
            .per_cell
            .is_none_or(|limit| draft.lrps.other_indexes_on(cell, key) < limit.indexes_max as usize)
}
