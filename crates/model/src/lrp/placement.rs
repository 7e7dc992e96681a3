//! Applies the result of an auction, and checks it again: State may have changed since the auction.

use std::sync::Arc;

use super::{
    actual::{Actual, ActualKey, Phase, Presence},
    command::{AuctionResults, PLACED_MAX},
    draft::Draft,
    handle::Decision,
    tag::ModificationTag,
};
use crate::{
    auction::Constraints,
    ids::{Incarnation, NodeId},
    rejection::{Rejection, check_size},
    state::State,
    time::Timestamp,
};

/// In bytes. An auction writes about fifty.
const ERROR_BYTES_MAX: usize = 1_024;

/// Leaves out indices that have changed since the auction, and those that no longer fit. The next auction
/// takes them.
pub(super) fn place(state: &State, at: Timestamp, place: &AuctionResults) -> Decision {
    if place.placements.len() + place.failures.len() > PLACED_MAX {
        let what = "placements and failures in one command".to_owned();
        return Err(Rejection::TooMany { what, count_max: PLACED_MAX as u64 });
    }
    for failure in &place.failures {
        check_size("the error of a placement", &failure.error, ERROR_BYTES_MAX)?;
    }
    let mut draft = Draft::new(state, at);
    for placement in &place.placements {
        let Some(actual) = seen(&draft, &placement.key, placement.tag) else {
            sometimes!("a placement comes too late for its index");
            continue;
        };
        let fits = fits(state, &draft, placement.instance.cell, &actual)
            && is_allowed(state, &draft, &placement.key, placement.instance.cell.node, &actual);
        sometimes!("a placement finds its cell full or gone", !fits);
        if fits {
            draft.claim(&placement.key, placement.instance);
        }
    }
    for failure in &place.failures {
        if seen(&draft, &failure.key, failure.tag).is_some() && !failure.error.is_empty() {
            sometimes!("an index finds no cell");
            draft.change(&failure.key, |actual| {
                actual.phase = Phase::Unclaimed { placement_error: failure.error.clone() };
                actual.since = at;
            });
        }
    }
    Ok(draft.into_events())
}

/// The record of a waiting index, unless it has changed since the auction.
fn seen(draft: &Draft, key: &ActualKey, tag: ModificationTag) -> Option<Arc<Actual>> {
    let actual = draft.actual(key, Presence::Ordinary)?;
    let waits = matches!(actual.phase, Phase::Unclaimed { .. });
    if mutant!("stale-placement-accepted") {
        return waits.then_some(actual);
    }
    (waits && actual.tag == tag).then_some(actual)
}

/// Whether a cell takes new work and has room for an instance.
fn fits(state: &State, draft: &Draft, cell: Incarnation, actual: &Actual) -> bool {
    let Some(host) = draft.lrps.cell_of(cell).filter(|host| host.is_available()) else { return false };
    if mutant!("place-not-checked") {
        return true;
    }
    let mut used = draft.lrps.used(cell) + state.tasks.used(cell);
    used.take(actual.needs);
    used.is_within(host.capacity)
}

/// Whether the pins and fixed ports of an instance allow a node. A volume may have moved since the auction.
fn is_allowed(state: &State, draft: &Draft, key: &ActualKey, node: NodeId, actual: &Actual) -> bool {
    let constraints = Constraints::of_instance(state, key, actual.bindings.as_deref());
    constraints.allow(node) && constraints.taken_port(draft.lrps.fixed_ports(node)).is_none()
}
