//! Turns the model's LRPs, cells and tasks into Diego's JSON.

mod task;

use std::collections::BTreeMap;

use capstan_model::{
    ids::NodeId,
    processes::lrp::{
        actual::{ActualKey, ActualRecord, InstancePhase, NetInfo, Presence},
        cell::{Capacity, Cell, RootfsProviders},
        desired::DesiredRecord,
    },
};
use capstan_types::receptor as wire;

use crate::{http::times::unix_nanos, ops::lrps::tag};

pub(crate) use capstan_model::processes::lrp::cell::cell_id;

pub(crate) use self::task::{task, task_state};

pub(crate) fn desired(desired: &DesiredRecord) -> wire::DesiredLrp {
    wire::DesiredLrp {
        manifest: desired.manifest(),
        extras: desired.definition.sandbox.to_extras(),
        modification_tag: tag::to_wire(desired.tag),
    }
}

/// Converts one record of an instance to Diego's format. During an evacuation an index has two records, which
/// `presence` tells apart.
pub(crate) fn actual(key: &ActualKey, presence: Presence, actual: &ActualRecord) -> wire::ActualLrp {
    let net = match &actual.phase {
        InstancePhase::Running { net, .. } => Some(&**net),
        InstancePhase::Unclaimed { .. } | InstancePhase::Claimed { .. } | InstancePhase::Crashed => None,
    };
    let instance = actual.instance();
    wire::ActualLrp {
        process_guid: key.guid.to_string(),
        instance_guid: instance.map(|instance| tag::uuid(instance.instance_guid)).unwrap_or_default(),
        cell_id: instance.map(|instance| cell_id(instance.cell.node)).unwrap_or_default(),
        domain: actual.domain.to_string(),
        index: key.index,
        address: net.map(|net| net.address.to_string()).unwrap_or_default(),
        ports: net.map(ports).unwrap_or_default(),
        state: state(&actual.phase),
        crash_count: actual.crash_count,
        crash_reason: actual.crash_reason.to_string(),
        placement_error: placement_error(&actual.phase),
        since: unix_nanos(actual.since),
        evacuating: presence == Presence::Evacuating,
        modification_tag: tag::to_wire(actual.tag),
    }
}

pub(crate) fn cell(node: NodeId, cell: &Cell) -> wire::Cell {
    wire::Cell {
        cell_id: cell_id(node),
        zone: cell.zone.to_string(),
        capacity: capacity(cell.capacity),
        rootfs_providers: rootfs_providers(&cell.rootfs),
    }
}

pub(crate) fn state(phase: &InstancePhase) -> wire::ActualLrpState {
    match phase {
        InstancePhase::Unclaimed { .. } => wire::ActualLrpState::Unclaimed,
        InstancePhase::Claimed { .. } => wire::ActualLrpState::Claimed,
        InstancePhase::Running { .. } => wire::ActualLrpState::Running,
        InstancePhase::Crashed => wire::ActualLrpState::Crashed,
    }
}

/// Why the last auction found no cell; empty unless the record waits for one.
pub(crate) fn placement_error(phase: &InstancePhase) -> String {
    match phase {
        InstancePhase::Unclaimed { placement_error } => placement_error.to_string(),
        InstancePhase::Claimed { .. } | InstancePhase::Running { .. } | InstancePhase::Crashed => {
            String::new()
        }
    }
}

pub(crate) fn capacity(total: Capacity) -> wire::CellCapacity {
    wire::CellCapacity {
        memory_mb: total.memory_mb.into(),
        disk_mb: total.disk_mb.into(),
        containers: total.containers.into(),
    }
}

/// Maps each rootfs scheme that a cell supports to the names of its root filesystems. Only the scheme `preloaded` has
/// names; the lists of the others are empty.
pub(crate) fn rootfs_providers(providers: &RootfsProviders) -> BTreeMap<String, Vec<String>> {
    let preloaded = providers.preloaded.iter().map(ToString::to_string).collect();
    let schemes = providers.schemes.iter().map(|scheme| (scheme.to_string(), Vec::new()));
    schemes.chain([("preloaded".to_owned(), preloaded)]).collect()
}

fn ports(net: &NetInfo) -> Vec<wire::PortMapping> {
    let shown = net
        .ports
        .iter()
        .map(|port| wire::PortMapping { container_port: port.container_port, host_port: port.host_port });
    shown.collect()
}
