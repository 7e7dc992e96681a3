//! Volumes, and the work that is pinned to a cell.

use std::collections::BTreeMap;

use capstan_model::{
    ids::NodeId,
    ingress::is_proxy,
    machine::state::State,
    processes::{
        lrp::{actual::ActualRecord, cell::cell_id, guid::ProcessGuid},
        volumes::{self, Users, Volume, VolumeName, transfer::is_set_aside},
    },
};
use capstan_types::cluster::{VolumeEntry, VolumeState};

use crate::ops::machines;

pub(crate) fn to_wire(state: &State, name: &VolumeName, volume: &Volume) -> VolumeEntry {
    let Users { lrps, tasks, requests } = volumes::users(state, name);
    VolumeEntry {
        name: name.to_string(),
        cell: cell_id(volume.node),
        cell_name: machines::name(state, volume.node),
        state: match volume {
            _ if state.is_gone(volume.node) => VolumeState::Lost,
            Volume { is_removing: true, .. } => VolumeState::Removing,
            Volume { was_used: true, .. } => VolumeState::Used,
            _ => VolumeState::New,
        },
        transfer: volume.transfer.map(|transfer| transfer.revision),
        imported: volume.is_imported.then_some(volume.revision),
        lrps: lrps.iter().map(ToString::to_string).collect(),
        tasks: tasks.iter().map(ToString::to_string).collect(),
        requests: requests.iter().map(ToString::to_string).collect(),
    }
}

/// Returns the sorted guids of the LRPs whose instances stay on a node when it is drained: those that are pinned to it,
/// and the ingress proxy.
pub(crate) fn pinned_to(state: &State, node: NodeId) -> Vec<String> {
    let mut guids: Vec<String> =
        state.lrps.pinned_to(node).map(|record| record.key.guid.to_string()).collect();
    if let Some(cell) = state.lrps.cell_on(node) {
        let on_cell = state.lrps.on_cell(cell.incarnation).map(|record| &record.key.guid);
        guids.extend(on_cell.filter(|guid| is_proxy(state, guid)).map(ToString::to_string));
    }
    guids.sort_unstable();
    guids.dedup();
    guids
}

/// Returns the attached volumes that a drain leaves behind on a node: each belongs to a single instance that is still
/// desired and will move.
pub(crate) fn volumes_left_by_drain(state: &State, node: NodeId) -> Vec<String> {
    let pinned = pinned_to(state, node);
    let owner_moves = |name: &&VolumeName| {
        let Some(key) = volumes::instance::owner(name.as_str()) else { return false };
        let is_pinned = pinned.iter().any(|guid| guid == key.guid.as_str());
        state.lrps.is_desired(&key) && !is_pinned
    };
    let attached = state.volumes.on_node(node).filter(|(_, volume)| volume.is_attached);
    attached.map(|(name, _)| name).filter(owner_moves).map(ToString::to_string).collect()
}

/// The volumes of removed nodes, by name.
pub fn lost_volumes(state: &State) -> impl Iterator<Item = (&VolumeName, &Volume)> {
    let lost = || state.volumes.iter().filter(|(_, volume)| state.is_gone(volume.node));
    // The advice to the operator names the first volume. Those that a restore has set aside matter least, so they
    // come last.
    let others = lost().filter(|(name, _)| !is_set_aside(name.as_str()));
    others.chain(lost().filter(|(name, _)| is_set_aside(name.as_str())))
}

/// Returns the volumes that stayed behind when their instance moved to another node, each with a description. Volumes
/// on removed nodes are left out, because they count as lost.
pub(crate) fn left_volumes(state: &State) -> impl Iterator<Item = (&VolumeName, String)> {
    let left = state
        .volumes
        .iter()
        .filter(|(_, volume)| volume.was_left && !volume.is_removing && !state.is_gone(volume.node));
    left.filter_map(|(name, volume)| {
        let key = volumes::instance::owner(name.as_str()).filter(|key| state.lrps.is_desired(key))?;
        let old_cell = state.names().cell(volume.node);
        Some((name, format!("{} has moved away from {old_cell}, and started empty", key.guid)))
    })
}

/// The LRPs with an instance that is pinned to a cell that takes no work, each with the reason.
pub fn stranded_lrps(state: &State) -> BTreeMap<&ProcessGuid, String> {
    let placed = state.lrps.unschedulable_cells().flat_map(|cell| state.lrps.pinned_to(cell.node));
    let records = placed.chain(state.lrps.unplaced());
    records.filter_map(|record| Some((&record.key.guid, why_stranded(state, record.actual)?))).collect()
}

/// Explains why the cell to which a record is pinned takes no work. `None` if the record is not pinned, or its cell
/// takes work. A node that only restarts does not count.
pub(crate) fn why_stranded(state: &State, actual: &ActualRecord) -> Option<String> {
    let bindings = actual.bindings.as_deref()?;
    let Ok(Some(node)) = volumes::pin(&state.volumes, bindings) else { return None };
    let why = match state.lrps.cell_on(node) {
        _ if state.is_gone(node) => "was removed",
        None => "is down",
        Some(cell) if state.lrps.is_away(cell.incarnation) => return None,
        Some(cell) if cell.silent => "is unreachable",
        Some(_) if state.record(node)?.leaving => "was stopped",
        Some(cell) if cell.evacuating => "is drained",
        Some(_) => return None,
    };
    Some(format!("{} {why}", state.names().cell_without_removed_mark(node)))
}
