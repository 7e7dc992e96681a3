//! An index goes to a cell in the zone with the fewest instances of its LRP, and there to the cell with the
//! fewest. Only cells with room count. While most workers are unreachable at once (the leader's *brake*, ADR 42), only
//! servers count.

use std::collections::BTreeMap;

use capstan_model::{
    ids::Incarnation,
    machine::{event::Event, state::State},
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase, Presence},
        cell::Cell,
        event::LrpEvent,
    },
};

use crate::{Committed, Invariant, satisfies_constraints, used, verdicts::judged};

/// Checks only placements that were planned from the same state in which they are applied: no event of an
/// LRP, cell, label, setting or task lies between the last change of the index and its placement, and the same entry places
/// nothing else.
#[derive(Default)]
pub(crate) struct InstancesAreSpread {
    /// The log index of the last event that matters to an auction.
    changed: u64,
    /// The log index at which each record got its present form.
    record_changed_at: BTreeMap<ActualKey, u64>,
    /// Whether the brake has held in any auction since `changed`. That auction's placement may be committed late.
    was_braked: bool,
}

impl Invariant for InstancesAreSpread {
    fn name(&self) -> &'static str {
        "an index is placed where its LRP has the fewest instances"
    }

    /// Checks the placement in the entry, if any, and then notes what the entry changes for later auctions.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let is_server = |cell: &Cell| !committed.before.is_worker(cell.incarnation.node);
        self.was_braked |= committed.follows_brake;
        let result = match self.check_placement(committed, |_| true) {
            // An auction under the brake considers only servers, so the best server is right too.
            Err(_) if self.was_braked && self.check_placement(committed, is_server).is_ok() => Ok(()),
            result => result,
        };

        for event in &committed.events {
            if let Event::Lrp(
                LrpEvent::ActualCreated { key, presence: Presence::Ordinary, .. }
                | LrpEvent::ActualChanged { key, presence: Presence::Ordinary, .. },
            ) = event
            {
                self.record_changed_at.insert(key.clone(), committed.index);
            }
            if matters_to_auction(event) {
                self.changed = committed.index;
                self.was_braked = false;
            }
        }
        result
    }
}

impl InstancesAreSpread {
    /// Fails if the entry places an index on a cell that is not the best of those for which `is_considered` holds.
    fn check_placement(
        &self,
        committed: &Committed,
        is_considered: impl Fn(&Cell) -> bool,
    ) -> Result<(), String> {
        // Only an entry with a single placement, and nothing else that matters to an auction, can be checked.
        let mut auction_events = committed.events.iter().filter(|event| matters_to_auction(event));
        let (Some(event), None) = (auction_events.next(), auction_events.next()) else { return Ok(()) };
        let Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. }) = event else { return Ok(()) };
        let (InstancePhase::Unclaimed { .. }, InstancePhase::Claimed { instance, .. }) =
            (&before.phase, &after.phase)
        else {
            return Ok(());
        };
        let is_planned_from_this_state = self.record_changed_at.get(key) == Some(&self.changed);
        if !is_planned_from_this_state {
            return Ok(());
        }
        judged();

        let state = &committed.before;
        let siblings = siblings(state, key);
        let siblings_on = |incarnation: Incarnation| siblings.get(&incarnation).copied().unwrap_or(0);
        let candidates: Vec<&Cell> =
            feasible_cells(state, key, before).into_iter().filter(|cell| is_considered(cell)).collect();
        let siblings_in_zone = |zone: &str| {
            let cells = state.lrps.cells().filter(|(_, cell)| {
                !cell.silent && !cell.evacuating && *cell.zone == *zone && is_considered(cell)
            });
            cells.map(|(_, cell)| siblings_on(cell.incarnation)).sum::<usize>()
        };
        let Some(chosen) = candidates.iter().find(|cell| cell.incarnation == instance.cell) else {
            return Err(format!("at {} {key} goes to {instance:?}, which cannot take it", committed.index));
        };
        // The lowest rank is the best.
        let rank = |cell: &Cell| (siblings_in_zone(&cell.zone), siblings_on(cell.incarnation));
        match candidates.iter().find(|cell| rank(cell) < rank(chosen)) {
            Some(better) => Err(format!(
                "at {} {key} goes to {instance:?} of rank {:?}, and {:?} has {:?}",
                committed.index,
                rank(chosen),
                better.incarnation,
                rank(better)
            )),
            None => Ok(()),
        }
    }
}

fn matters_to_auction(event: &Event) -> bool {
    matches!(event, Event::Lrp(_) | Event::Task(_) | Event::LabelsChanged { .. } | Event::SettingChanged(_))
}

/// The number of instances of the same LRP on each cell. The old copies that an update replaces do not count.
fn siblings(state: &State, key: &ActualKey) -> BTreeMap<Incarnation, usize> {
    let mut siblings = BTreeMap::new();
    for (_, group) in state.lrps.groups_of(&key.guid) {
        let is_replaced =
            |old: &ActualRecord| group.instance.as_ref().is_some_and(|new| new.version != old.version);
        let staying = group.records().filter(|(_, actual)| !is_replaced(actual));
        for instance in staying.filter_map(|(_, actual)| actual.instance()) {
            *siblings.entry(instance.cell).or_default() += 1;
        }
    }
    siblings
}

/// The cells that can take an index.
fn feasible_cells<'a>(state: &'a State, key: &ActualKey, actual: &ActualRecord) -> Vec<&'a Cell> {
    let Some(program) = state.lrps.program(&key.guid, actual.version) else { return Vec::new() };
    let cells = state.lrps.cells().map(|(_, cell)| cell).filter(|cell| !cell.silent && !cell.evacuating);
    let can_take = |cell: &&Cell| {
        let mut used = used(state, cell);
        used.take(actual.needs);
        cell.rootfs.provide(&program.definition.rootfs)
            && used.is_within(cell.capacity)
            && satisfies_constraints(state, key, actual, cell)
    };
    cells.filter(can_take).collect()
}
