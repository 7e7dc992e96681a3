//! System LRPs, which have `everywhere`: one instance on each matching cell.
//!
//! The index of an instance is the id of its node. An index is desired from the entry that creates its record to
//! the one that retires it, and [`DesiredRecord::instances`] counts these indexes. Updates, crashes and restarts follow
//! the rules of all LRPs. The selector of the target version applies to the instances of all versions.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    actual::{ActualKey, ActualRecord, Presence, StopCause},
    definition::Update,
    desired::DesiredRecord,
    draft::LrpDraft,
    event::LrpEvent,
    guid::ProcessGuid,
    rollout, stranded,
};
use crate::{ids::NodeId, ingress, machine::state::State};

/// The most system LRPs. Each change of a cell visits all of them.
pub const SYSTEM_LRPS_MAX: usize = 100;

/// Creates and retires the indexes of a system LRP on these nodes, as their cells require.
pub(super) fn reconcile_nodes(
    state: &State,
    draft: &mut LrpDraft,
    guid: &ProcessGuid,
    nodes: impl Iterator<Item = NodeId>,
) {
    let Some(before) = draft.lrps.desired(guid.as_str()).cloned() else { return };
    let mut missing = vec![];
    let mut surplus = vec![];
    for node in nodes {
        let Ok(index) = u32::try_from(node.0) else { continue };
        let key = ActualKey::new(guid, index);
        let is_needed = needs_instance(state, draft, &before, &key);
        let is_desired = draft.lrps.is_desired(&key);
        match (is_needed, is_desired) {
            // A retired instance has to end before its index begins again.
            (true, false) if draft.actual(&key, Presence::Ordinary).is_none() => missing.push(key),
            (false, true) => surplus.push(key),
            _ => {}
        }
    }
    mutant!("system-index-not-retired", surplus.clear());
    if missing.is_empty() && surplus.is_empty() {
        return;
    }

    sometimes!("a system LRP follows a new cell", !missing.is_empty());
    sometimes!("a system LRP leaves a cell", !surplus.is_empty());
    // This stands in for a random number. It is new, because each pass raises the tag.
    let draw = before.tag.epoch.wrapping_add(before.tag.index.into());
    for key in &surplus {
        retire(state, draft, key);
    }
    let instance_count = before.instances() as usize + missing.len() - surplus.len();
    set_instance_count(draft, before.clone(), instance_count);
    rollout::scaled(draft, guid);
    for key in &missing {
        draft.create(key, None, draw);
    }
}

/// Reconciles a system LRP on all nodes, after it was created or its selector has changed. First corrects its
/// instance count, because an earlier LRP with the same guid may have left records that are still stopping.
pub(super) fn reconcile_all_nodes(state: &State, draft: &mut LrpDraft, guid: &ProcessGuid) {
    let Some(desired) = draft.lrps.desired(guid.as_str()).cloned() else { return };
    let indexes: Vec<u32> = draft.lrps.desired_groups(&desired).map(|(key, _)| key.index).collect();
    if indexes.len() != desired.instances() as usize {
        set_instance_count(draft, desired.clone(), indexes.len());
    }
    let mut nodes: BTreeSet<NodeId> = state.matching(desired.definition.selector()).collect();
    nodes.extend(indexes.into_iter().map(|index| NodeId(index.into())));
    reconcile_nodes(state, draft, guid, nodes.into_iter());
}

/// Whether a system LRP should have an instance at `key`, whose index is the id of a node. A drained cell gets no new
/// instance, but keeps an existing one until convergence stops it. An unreachable cell keeps only an ingress proxy.
fn needs_instance(state: &State, draft: &LrpDraft, desired: &DesiredRecord, key: &ActualKey) -> bool {
    let node = NodeId(key.index.into());
    let has_proxy = || {
        let Some(actual) = draft.actual(key, Presence::Ordinary) else { return false };
        draft.lrps.is_hosted(&actual) && actual.bindings.as_ref().is_some_and(|bindings| bindings.is_proxy)
    };
    let Some(cell) = draft.lrps.cell_on(node) else { return false };
    if cell.silent && !has_proxy() {
        return false;
    }
    let has_instance =
        || draft.actual(key, Presence::Ordinary).is_some_and(|actual| actual.instance().is_some());
    state.matches(node, desired.definition.selector()) && (!cell.evacuating || has_instance())
}

/// Creates the index of a stranded ingress proxy again on a drained cell, if the proxy has the current version and
/// the node still matches its selector. The caller then reinstates the instance.
pub(super) fn readmit_proxy(state: &State, draft: &mut LrpDraft, key: &ActualKey, stranded: &ActualRecord) {
    let Some(desired) = draft.lrps.desired(key.guid.as_str()).cloned() else { return };
    let node = NodeId(key.index.into());
    let is_current = rollout::next_version(&draft.lrps, &desired, None) == stranded.version;
    if ingress::is_proxy(state, &key.guid)
        && draft.lrps.group(key).is_none()
        && is_current
        && state.matches(node, desired.definition.selector())
    {
        set_instance_count(draft, desired.clone(), desired.instances() as usize + 1);
        draft.create(key, None, stranded.tag.epoch);
    }
}

/// Stops both copies of an index that is not desired any more. If no cell hosts the ordinary record, it is removed
/// at once, and a healthy instance is remembered as stranded.
fn retire(state: &State, draft: &mut LrpDraft, key: &ActualKey) {
    let presence = Presence::Ordinary;
    let cause = StopCause::Retired;
    // During an update, the old copy may be the only one that serves.
    stranded::remember(state, draft, key, Presence::Evacuating);
    match draft.actual(key, presence).filter(|actual| draft.lrps.is_hosted(actual)) {
        // Replaces the cause of the stop, because with the earlier one the index would get a new record.
        Some(actual) if actual.stopping().is_some() => {
            draft.record(LrpEvent::StopAsked { key: key.clone(), presence, cause });
        }
        Some(_) => draft.stop(key, presence, cause, 0),
        None => {
            stranded::remember(state, draft, key, presence);
            draft.remove(key, presence);
        }
    }
    draft.stop(key, Presence::Evacuating, cause, 0);
}

fn set_instance_count(draft: &mut LrpDraft, before: Arc<DesiredRecord>, instances: usize) {
    let instances = Some(u32::try_from(instances).expect("each index is a different u32"));
    let after = Arc::new(before.updated(&Update { instances, ..Update::default() }));
    draft.record(LrpEvent::DesiredChanged { before, after });
}
