//! The capacity of cells, and its use.

use capstan_model::{
    ids::NodeId,
    machine::state::State,
    processes::lrp::{
        actual::{ActualKey, ActualRecord, Presence},
        cell::{Cell, UsedResources},
        convergence::stays_during_drain,
        isolation::Isolation,
        restart::Restart,
    },
};
use capstan_types::{
    cluster::{CellDetail, CellIsolation, CellRestart, CellState, CellStatus, HostedInstance, Unlimited},
    receptor::CellCapacity,
};

use crate::{
    context::Context,
    http::times::{unix_nanos, utc},
    ops::{
        self,
        lrps::shapes::{self, cell_id, placement_error, rootfs_providers},
        machines,
    },
};

/// The status of the cells of these nodes. Skips nodes that have none.
pub(crate) fn statuses(state: &State, nodes: impl IntoIterator<Item = NodeId>) -> Vec<CellStatus> {
    nodes.into_iter().filter_map(|node| Some(status(state, node, state.lrps.cell_on(node)?))).collect()
}

/// A cell with its instances, and the resources that they use now.
pub(crate) async fn detail(api: &Context, state: &State, node: NodeId, cell: &Cell) -> CellDetail {
    let instances = state.lrps.on_cell(cell.incarnation).filter_map(|record| record.actual.instance());
    // Skip the instances of a node that is restarting, because it cannot measure them.
    let instances = instances.filter(|instance| !state.lrps.is_away(instance.cell));
    let measured = ops::lrps::usage::measure(api, state, instances.collect()).await;
    let hosted = state.lrps.on_cell(cell.incarnation).map(|record| {
        let instance = record.actual.instance();
        let usage = instance.and_then(|instance| measured.get(&instance.instance_guid)).copied();
        HostedInstance { usage, ..to_wire(state, record.key, record.presence, record.actual) }
    });
    CellDetail {
        status: status(state, node, cell),
        hosted: hosted.collect(),
        task_guids: state.tasks.on_cell(cell.incarnation).map(|task| task.guid.to_string()).collect(),
    }
}

/// Describes a cell: its state, its capacity and use, and the name and labels of its machine.
fn status(state: &State, node: NodeId, cell: &Cell) -> CellStatus {
    let tasks = u64::from(state.tasks.count_on(cell.incarnation));
    let used = state.used(cell.incarnation);
    let cell_state = match cell {
        _ if state.lrps.is_away(cell.incarnation) => CellState::Away,
        Cell { silent: true, .. } => CellState::Silent,
        Cell { evacuating: true, .. } => CellState::Evacuating,
        _ => CellState::Open,
    };
    CellStatus {
        cell_id: cell_id(node),
        node: node.0,
        zone: cell.zone.to_string(),
        state: cell_state,
        capacity: shapes::capacity(cell.capacity),
        used: taken(used),
        instances: used.containers - tasks,
        tasks,
        rootfs_providers: rootfs_providers(&cell.rootfs),
        isolation: isolation(&cell.isolation),
        restarted: restarted(state, cell),
        name: Some(state.name(node).to_string()),
        kind: Some(machines::kind(state, node)),
        reserved: machines::is_reserved(state, node),
        labels: machines::labels(state, node),
    }
}

/// Returns the restart with which the cell's current incarnation began, or `None` if it did not begin with one.
fn restarted(state: &State, cell: &Cell) -> Option<CellRestart> {
    match state.lrps.restart_of(cell.incarnation.node)? {
        Restart::Over { incarnation, at, kept, lost } if *incarnation == cell.incarnation => {
            Some(CellRestart { at: utc(*at), kept: *kept, lost: *lost })
        }
        Restart::Over { .. } | Restart::Away { .. } => None,
    }
}

pub(crate) fn isolation(cell_isolation: &Isolation) -> CellIsolation {
    let unlimited = cell_isolation.unlimited.iter().map(|unlimited| Unlimited {
        limit: unlimited.limit.name().to_owned(),
        reason: unlimited.reason.to_string(),
    });
    CellIsolation { own_network: cell_isolation.own_network, unlimited: unlimited.collect() }
}

fn taken(used: UsedResources) -> CellCapacity {
    CellCapacity { memory_mb: used.memory_mb, disk_mb: used.disk_mb, containers: used.containers }
}

/// Shows an instance, without the resources that it uses.
pub(crate) fn to_wire(
    state: &State,
    key: &ActualKey,
    presence: Presence,
    actual: &ActualRecord,
) -> HostedInstance {
    let evacuating = presence == Presence::Evacuating;
    // The replacement of an evacuating instance is the ordinary record at the same index.
    let group = if evacuating { state.lrps.group(key) } else { None };
    let replacement = group.and_then(|group| group.get(Presence::Ordinary));
    HostedInstance {
        process_guid: key.guid.to_string(),
        index: key.index,
        state: shapes::state(&actual.phase),
        since: unix_nanos(actual.since),
        evacuating,
        replacement_error: replacement.map(|actual| placement_error(&actual.phase)).unwrap_or_default(),
        stopping: actual.stopping().is_some(),
        usage: None,
        pinned: stays_during_drain(state, key, actual),
    }
}
