//! Instances that were healthy when their cell became unreachable, and that nothing has replaced (ADR 71).
//!
//! The cluster cannot tell an unreachable node from a dead one. So it gives the index a new record, as Diego does, and
//! keeps the last one aside. Callers reach a *stranded* instance while no other instance of its LRP serves. If its node
//! returns and still runs it, the record returns too.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    KeyedRecord, Lrps,
    actual::{ActualKey, ActualRecord, InstanceKey, InstancePhase, Presence},
    cell::Cell,
    command::LrpCommand,
    consequences, convergence,
    draft::LrpDraft,
    event::LrpEvent,
    guid::ProcessGuid,
    system,
};
use crate::{
    ids::{Incarnation, NodeId},
    machine::{state::State, versions},
    time::Timestamp,
};

impl Lrps {
    /// The last record of an index's stranded instance.
    pub fn stranded(&self, key: &ActualKey) -> Option<&Arc<ActualRecord>> {
        self.stranded.get(key)
    }

    /// Returns the stranded instances of an LRP, ordered by index.
    pub(super) fn stranded_of(
        &self,
        guid: &ProcessGuid,
    ) -> impl Iterator<Item = (&ActualKey, &Arc<ActualRecord>)> {
        self.stranded.range(ActualKey::new(guid, 0)..=ActualKey::new(guid, u32::MAX))
    }

    /// Returns the stranded instances on any incarnation of a node.
    pub(crate) fn stranded_on(&self, node: NodeId) -> impl Iterator<Item = KeyedRecord<'_>> {
        let from = self.indexes.stranded.range((node, ActualKey::new(&ProcessGuid::lowest(), 0))..);
        let keys = from.take_while(move |(on, _)| *on == node);
        keys.map(|(_, key)| KeyedRecord { key, presence: Presence::Ordinary, actual: &self.stranded[key] })
    }

    /// Returns the stranded instances of an LRP, or nothing if the LRP has another instance that serves.
    pub fn last_resorts(&self, guid: &ProcessGuid) -> impl Iterator<Item = (&ActualKey, &Arc<ActualRecord>)> {
        let mut records = self.groups_of(guid).flat_map(|(_, group)| group.records());
        let mut are_needed =
            self.stranded_of(guid).next().is_some() && !records.any(|(_, actual)| actual.is_serving());
        mutant!("stranded-always-listed", are_needed = true);
        self.stranded_of(guid).take_while(move |_| are_needed)
    }

    /// Whether a record has the address in its networks that this stranded instance has too.
    pub(super) fn is_address_taken(&self, stranded: &ActualRecord) -> bool {
        stranded.attachment.as_ref().is_some_and(|attachment| self.has_address(attachment.address))
    }
}

/// Saves a healthy instance as stranded, before its record is removed because its cell is unreachable or gone.
pub(super) fn remember(state: &State, draft: &mut LrpDraft, key: &ActualKey, presence: Presence) {
    let lrps = &draft.lrps;
    let Some(actual) = draft.actual(key, presence).filter(|actual| actual.is_serving()) else { return };
    let Some(InstanceKey { cell, .. }) = actual.instance() else { return };
    let may_return = !state.is_gone(cell.node)
        && lrps.cells.get(&cell.node).is_none_or(|current_cell| current_cell.incarnation == cell);
    let is_replaced = lrps
        .group(key)
        .is_some_and(|group| group.records().any(|(_, copy)| copy.is_running() && lrps.is_hosted(copy)));
    if draft.allows(versions::V6) && may_return && !is_replaced {
        draft.record(LrpEvent::Stranded { key: key.clone(), new_value: Some(actual) });
    }
}

/// Gives up the stranded instance of an index, if it has one. Its cell stops it.
pub(super) fn forget(draft: &mut LrpDraft, key: &ActualKey) {
    if draft.lrps.stranded.contains_key(key) {
        draft.record(LrpEvent::Stranded { key: key.clone(), new_value: None });
    }
}

/// Gives up the stranded instances of a node that never returns.
pub(super) fn forget_on(lrps: &Lrps, node: NodeId) -> impl Iterator<Item = LrpEvent> {
    lrps.stranded_on(node).map(|record| LrpEvent::Stranded { key: record.key.clone(), new_value: None })
}

/// If a command brings a cell back, appends the return of its stranded instances to the command's events.
pub(super) fn restore_if_cell_returns(
    state: &State,
    at: Timestamp,
    command: &LrpCommand,
    events: Vec<LrpEvent>,
) -> Vec<LrpEvent> {
    let (returned_cell, kept_instances) = match command {
        _ if events.is_empty() || !state.allows(versions::V6) => return events,
        LrpCommand::CellHeard { incarnation } => (*incarnation, BTreeSet::new()),
        LrpCommand::AnnounceCell(announcement) => (announcement.incarnation, BTreeSet::new()),
        LrpCommand::AnnounceKept { announcement, kept } => {
            (announcement.incarnation, kept.iter().copied().collect())
        }
        _ => return events,
    };
    let mut draft = LrpDraft::new(state, at);
    for event in events {
        draft.record(event);
    }

    let Some(cell) = draft.lrps.cell_of(returned_cell).filter(|cell| !cell.silent).cloned() else {
        return draft.into_events();
    };

    let still_runs = |actual: &ActualRecord| {
        actual.instance().is_some_and(|instance| {
            instance.cell == returned_cell || kept_instances.contains(&instance.instance_guid)
        })
    };
    for (key, actual) in take_stranded(state, &mut draft, returned_cell, still_runs) {
        mutant!("stranded-not-restored", continue);
        if still_runs(&actual) {
            restore(state, &mut draft, &cell, &key, &actual);
        }
    }
    consequences::evacuate_unmatched(state, &mut draft, returned_cell.node);
    draft.into_events()
}

/// Removes and returns the stranded instances of the node that has returned. Also takes those that convergence would
/// strand next: the serving instances of its earlier incarnations for which `still_runs` is true.
fn take_stranded(
    state: &State,
    draft: &mut LrpDraft,
    returned: Incarnation,
    still_runs: impl Fn(&ActualRecord) -> bool,
) -> Vec<(ActualKey, Arc<ActualRecord>)> {
    let lrps = draft.lrps.clone();
    let earlier_incarnations =
        lrps.unschedulable_cells().filter(|cell| cell.node == returned.node && *cell != returned);
    let lost_records = earlier_incarnations.flat_map(|cell| lrps.on_cell(cell));
    let survivors = lost_records.filter(|record| record.actual.is_serving() && still_runs(record.actual));
    let mut taken = Vec::new();
    for KeyedRecord { key, presence, actual } in survivors {
        // The command has no random number, so the inverted epoch stands in for one.
        let draw = !actual.tag.epoch;
        convergence::replace_lost(state, draft, key, presence, draw);
        taken.push((key.clone(), actual.clone()));
    }
    for KeyedRecord { key, actual, .. } in lrps.stranded_on(returned.node) {
        forget(draft, key);
        taken.push((key.clone(), actual.clone()));
    }
    taken
}

/// Gives an instance its record back. If its replacement is on its way, it serves as an evacuating copy until then.
fn restore(state: &State, draft: &mut LrpDraft, cell: &Cell, key: &ActualKey, actual: &ActualRecord) {
    let mut used = draft.lrps.used(cell.incarnation);
    for task in state.tasks.on_node(cell.incarnation.node) {
        used.take(task.definition.needs());
    }
    used.take(actual.needs);
    if draft.actual(key, Presence::Evacuating).is_some() || !used.is_within(cell.capacity) {
        return;
    }

    system::readmit_proxy(state, draft, key, actual);
    let is_pending_replacement = |replacement: &Arc<ActualRecord>| {
        replacement.version == actual.version && replacement.stopping().is_none() && !replacement.is_running()
    };
    let Some(replacement) = draft.actual(key, Presence::Ordinary).filter(is_pending_replacement) else {
        return;
    };
    // The record of the index is new, and each of its changes raises the tag. So this number is new too.
    let draw = replacement.tag.epoch.wrapping_add(replacement.tag.index.into()) ^ actual.tag.epoch;
    let is_address_free = !draft.lrps.is_address_taken(actual);
    let mut actual = actual.adopted_by(cell.incarnation);
    // Its replacement usually gets the same address. Callers still reach it by the name of its LRP.
    if !is_address_free {
        actual.attachment = None;
    }

    if matches!(replacement.phase, InstancePhase::Claimed { .. }) {
        if !actual.has_data_or_pin() {
            draft.keep_evacuating(key, &actual, actual.since, draw);
        }
    } else if is_address_free {
        sometimes!("a node returns, and keeps an instance that nothing has replaced");
        draft.reinstate(key, &actual, draw);
    }
}
