//! Lets instances follow changes of cells and labels, in the entry of the change. So convergence never has to
//! compare all LRPs with all cells.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Lrps,
    actual::{ActualKey, ActualRecord, Presence},
    convergence,
    draft::LrpDraft,
    event::LrpEvent,
    guid::ProcessGuid,
    system,
};
use crate::{ids::NodeId, machine::state::State, processes::volumes::instance, time::Timestamp};

/// The LRPs, indexes and nodes that need reconciliation after the events of a command.
#[derive(Default, PartialEq)]
struct AffectedPlaces {
    /// System LRPs that are new, or have another selector.
    selectors: BTreeSet<ProcessGuid>,
    /// System LRPs, each with the nodes whose index needs a check.
    indexes: BTreeMap<ProcessGuid, BTreeSet<NodeId>>,
    /// Nodes that may run instances whose selector they do not match.
    unmatched: BTreeSet<NodeId>,
}

/// Returns the events of a command, followed by the events that result from them. `state` does not include the events
/// yet.
pub(super) fn append_to(state: &State, at: Timestamp, events: Vec<LrpEvent>) -> Vec<LrpEvent> {
    let mut affected = AffectedPlaces::default();
    for event in &events {
        affected.add_event(&state.lrps, event);
    }
    if affected == AffectedPlaces::default() {
        return events;
    }
    let mut draft = LrpDraft::new(state, at);
    for event in events {
        draft.record(event);
    }
    affected.reconcile(state, draft)
}

/// The consequences of a node's new labels, which `state` includes.
pub(super) fn of_labels(state: &State, node: NodeId) -> Vec<LrpEvent> {
    let mut affected = AffectedPlaces::default();
    affected.add_node(&state.lrps, node);
    affected.unmatched.insert(node);
    mutant!("relabelled-not-evacuated", affected.unmatched.clear());
    affected.reconcile(state, LrpDraft::new(state, state.log_time()))
}

impl AffectedPlaces {
    /// Notes the system LRPs, indexes and nodes that need reconciliation after an event.
    fn add_event(&mut self, lrps: &Lrps, event: &LrpEvent) {
        match event {
            LrpEvent::DesiredCreated(desired) if desired.is_system() => {
                self.selectors.insert(desired.guid.clone());
            }
            LrpEvent::DesiredChanged { before, after }
                if before.definition.everywhere != after.definition.everywhere =>
            {
                self.selectors.insert(after.guid.clone());
            }
            LrpEvent::CellChanged(cell) => self.add_node(lrps, cell.incarnation.node),
            LrpEvent::CellEnded { incarnation } => self.add_node(lrps, incarnation.node),
            LrpEvent::Restarted { node, .. } => self.add_node(lrps, *node),
            LrpEvent::ActualRemoved { key, presence: Presence::Ordinary, .. } => self.add_index(lrps, key),
            LrpEvent::ActualChanged { key, after, .. } if after.instance().is_none() => {
                self.add_index(lrps, key);
            }
            // An update has taken back an old copy, whose cell may have other labels by now.
            LrpEvent::ActualCreated { presence: Presence::Ordinary, actual, .. } => {
                self.unmatched.extend(actual.instance().map(|instance| instance.cell.node));
            }
            _ => {}
        }
    }

    /// Marks the index that each system LRP has on this node for reconciliation.
    fn add_node(&mut self, lrps: &Lrps, node: NodeId) {
        for guid in &lrps.indexes.system {
            self.indexes.entry(guid.clone()).or_default().insert(node);
        }
    }

    /// Marks an index for reconciliation if it belongs to a system LRP. The index of such an LRP is the id of its
    /// node.
    fn add_index(&mut self, lrps: &Lrps, key: &ActualKey) {
        if lrps.is_system(&key.guid) {
            self.indexes.entry(key.guid.clone()).or_default().insert(NodeId(key.index.into()));
        }
    }

    /// Creates, retires and evacuates instances at the affected places. Returns all events of `draft`.
    fn reconcile(self, state: &State, mut draft: LrpDraft) -> Vec<LrpEvent> {
        for guid in &self.selectors {
            system::reconcile_all_nodes(state, &mut draft, guid);
        }
        for (guid, nodes) in self.indexes {
            system::reconcile_nodes(state, &mut draft, &guid, nodes.into_iter());
        }
        for node in self.unmatched {
            evacuate_unmatched(state, &mut draft, node);
        }
        draft.into_events()
    }
}

/// Evacuates the instances on a node whose selector the node's labels do not match, as a drain would. Pinned and
/// stateful instances stay.
pub(super) fn evacuate_unmatched(state: &State, draft: &mut LrpDraft, node: NodeId) {
    let lrps = draft.lrps.clone();
    let Some(cell) = lrps.cell_on(node) else { return };
    for record in convergence::movable_instances(&lrps, cell.incarnation) {
        let ActualRecord { version, tag, .. } = **record.actual;
        let Some(program) = lrps.program(&record.key.guid, version) else { continue };
        let matches_selector = state.matches(node, program.definition.selector());
        if !matches_selector && !instance::is_at_home(state, record.key, record.actual) {
            sometimes!("an instance leaves a cell whose labels have changed");
            // No random number is at hand, so derive one from the tag. Each evacuation raises the tag, so the
            // number does not repeat.
            let draw = tag.epoch.wrapping_add(tag.index.into());
            convergence::evacuate(draft, record.key, draw);
        }
    }
}
