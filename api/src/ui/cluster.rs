//! `/ui/cluster`: all servers, a page of all machines, and the problems of the cluster. The parameters `where`,
//! `state` and `after` select the machines. With `drain`, the page shows what would move if that node were
//! drained.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    auth::Operation,
    cluster::nodes::NodeRecord,
    ids::{Incarnation, NodeId},
    machine::state::State,
    placement::auction::{Item, after_drain},
    processes::lrp::actual::{ActualKey, ActualRecord, InstancePhase, Presence},
};
use capstan_types::{
    cluster::{ClusterStatus, MachineList},
    doctor,
};
use capstan_ui::{
    page::Page,
    pages::cluster::{
        self as ui, Cluster,
        drain::{Drain, NAMED_MAX, StuckInstance},
        machines::{Machines, ROWS_MAX},
    },
};
use futures::future::join;

use super::PageInput;
use crate::{
    http::{error::ApiError, query},
    ops::{
        cells,
        machines::{self, MachineFilter},
        nodes,
        volumes::pinned_to,
    },
};

/// Builds the cluster page: the servers, the selected machines, the doctor's findings, and the drains in progress. With
/// `?drain=NODE` it also previews the drain of that node.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let state = input.view.state();
    let node_to_preview = query::non_empty(&input.query, "drain");
    let node_to_preview = node_to_preview.map(|id| nodes::find(state, &id)).transpose()?;

    let servers = nodes::servers(state);
    let machines = selected(state, &input.query);
    let listed = machines.list.machines.iter().map(|machine| NodeId(machine.id));
    let shown_nodes: BTreeSet<NodeId> = servers.iter().copied().chain(listed).collect();
    let hosts = input.ui.hosts.of(&input.api, state, shown_nodes.clone());
    let (views, hosts) = join(nodes::views(&input.api), hosts).await;
    let statuses: Vec<&ClusterStatus> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    let findings = doctor::fold(doctor::findings(&statuses, input.now));

    // Drained workers may be many, so the page shows only the one that the reader asks for.
    let worker_to_preview = node_to_preview.filter(|node| state.is_worker(*node));
    let mut drains = Vec::new();
    for node in servers.iter().copied().chain(worker_to_preview) {
        let Some(record) = state.record(node) else { continue };
        let has_drain = record.draining || node_to_preview == Some(node);
        if has_drain && !record.lost {
            drains.push(drain(state, node, record));
        }
    }
    Ok(ui::page(&Cluster {
        views,
        cells: cells::statuses(state, shown_nodes),
        hosts,
        machines,
        findings,
        drains,
        refused: input.refusal(Operation::WriteCluster, None, None),
        now: input.now,
    }))
}

/// Lists the machines that the query selects. A wrong filter gives an empty list with its error, because a typo
/// must not replace the page that has the field.
fn selected(state: &State, query: &str) -> Machines {
    let list = match MachineFilter::of(state, query) {
        Ok(filter) => machines::list(state, &filter, ROWS_MAX),
        Err(error) => MachineList { unmatched: Some(error.to_string()), ..MachineList::default() },
    };
    let states = query::parameters(query).filter(|(name, _)| name == "state");
    Machines {
        selector: query::first(query, "where").unwrap_or_default().into_owned(),
        states: states.map(|(_, state)| state.into_owned()).collect(),
        list,
    }
}

/// Describes the drain of a node, in progress or only planned: how many instances move to each cell, which cannot move
/// and why, and the other work on the node.
fn drain(state: &State, node: NodeId, record: &NodeRecord) -> Drain {
    let cell = record.incarnation;
    let is_draining = record.draining;
    let destinations =
        if is_draining { current_destinations(state, record) } else { planned_destinations(state, record) };
    let mut moves = BTreeMap::<String, u64>::new();
    let mut staying = Vec::new();
    for (key, destination) in destinations {
        match destination {
            Ok(new_cell) => *moves.entry(new_cell).or_default() += 1,
            Err(reason) => {
                staying.push(StuckInstance { process_guid: key.guid.to_string(), index: key.index, reason });
            }
        }
    }
    let staying_count = staying.len() as u64;
    staying.truncate(NAMED_MAX);
    let bound: Vec<String> = state.requests.bound_to(state, cell).map(|live| live.id().to_string()).collect();
    Drain {
        node: node.0,
        name: machines::name(state, node),
        jobs: machines::jobs(state, cell),
        is_on: is_draining,
        requests: state.requests.owned_count(cell).into(),
        bound_count: bound.len() as u64,
        bound: bound.into_iter().take(NAMED_MAX).collect(),
        moves,
        staying,
        staying_count,
        pinned: pinned_to(state, node),
        tasks: state.tasks.count_on(cell).into(),
    }
}

/// The new cell of an instance, or the reason why there is none. The text is empty while the cell is unknown.
type PlannedCell = Result<String, String>;

fn cell_name(state: &State, cell: Incarnation) -> String {
    state.names().cell(cell.node)
}

/// The places that the instances of a node would get if it were drained.
fn planned_destinations(state: &State, record: &NodeRecord) -> Vec<(ActualKey, PlannedCell)> {
    let outcomes = after_drain(state, record.incarnation).into_iter();
    let places = outcomes.filter_map(|outcome| match outcome.item {
        Item::Instance { key, .. } => {
            let place =
                outcome.result.map(|cell| cell_name(state, cell)).map_err(|reason| reason.to_string());
            Some((key, place))
        }
        Item::Task { .. } => None,
    });
    places.collect()
}

/// Returns the destination of each movable instance that a draining node still runs. It is an empty string while the
/// replacement has no cell.
fn current_destinations(state: &State, record: &NodeRecord) -> Vec<(ActualKey, PlannedCell)> {
    let from = record.incarnation;
    let places = state
        .lrps
        .on_cell(from)
        .filter(|record| !record.actual.is_pinned() && !state.lrps.is_system(&record.key.guid))
        .map(|record| {
            let group = state.lrps.group(record.key);
            let replacement = group.and_then(|group| group.get(Presence::Ordinary));
            let place = replacement
                .map_or(Ok(String::new()), |replacement| replacement_cell(state, replacement, from));
            (record.key.clone(), place)
        });
    places.collect()
}

/// Returns the name of the cell on which `replacement` runs or starts, or why it cannot. The name is empty while it
/// waits for a cell, or is still the old instance on `from`.
fn replacement_cell(state: &State, replacement: &ActualRecord, from: Incarnation) -> PlannedCell {
    match &replacement.phase {
        InstancePhase::Claimed { instance, .. } | InstancePhase::Running { instance, .. }
            if instance.cell != from =>
        {
            Ok(cell_name(state, instance.cell))
        }
        InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            Err(placement_error.to_string())
        }
        InstancePhase::Crashed => Err("its replacement crashes".to_owned()),
        InstancePhase::Claimed { .. } | InstancePhase::Running { .. } | InstancePhase::Unclaimed { .. } => {
            Ok(String::new())
        }
    }
}
