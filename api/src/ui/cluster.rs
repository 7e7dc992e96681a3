//! `/ui/cluster`: all nodes, and the problems of the cluster. With the parameter `drain`, the page shows what
//! would move if that node were drained.

use std::collections::BTreeMap;

use capstan_model::{
    auction::{Item, after_drain},
    auth::Operation,
    ids::{Incarnation, NodeId},
    lrp::actual::{Actual, ActualKey, Phase, Presence},
    nodes::NodeRecord,
    state::State,
};
use capstan_types::{cluster::ClusterStatus, doctor};
use capstan_ui::{
    page::Page,
    pages::cluster::{
        self as ui, Cluster,
        drain::{Drain, NAMED_MAX, Staying},
    },
};

use super::Reading;
use crate::{
    http::{error::ApiError, query},
    ops::{cells, lrps::shapes::cell_id, nodes, volumes::pinned_to},
};

pub(super) async fn page(reading: &Reading) -> Result<Page, ApiError> {
    let state = reading.view.state();
    let planned = query::first(&reading.query, "drain").filter(|id| !id.is_empty());
    let planned = planned.map(|id| nodes::node_id(&id)).transpose()?;
    let views = nodes::views(&reading.api).await;
    let statuses: Vec<&ClusterStatus> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    let findings = doctor::findings(&statuses, reading.now);
    let records = state.nodes.iter().filter(|(node, record)| {
        !state.is_gone(**node) && !record.lost && (record.draining || planned == Some(**node))
    });
    let drains = records.map(|(node, record)| drain(state, *node, record)).collect();
    Ok(ui::page(&Cluster {
        views,
        cells: cells::statuses(state),
        findings,
        drains,
        refused: reading.refusal(Operation::WriteCluster, None),
        now: reading.now,
    }))
}

/// The work of a drained node, or the plan of its drain.
fn drain(state: &State, node: NodeId, record: &NodeRecord) -> Drain {
    let cell = record.incarnation;
    let is_on = record.draining;
    let places = if is_on { present_places(state, record) } else { planned_places(state, record) };
    let (mut moves, mut staying) = (BTreeMap::<String, u64>::new(), Vec::new());
    for (key, place) in places {
        match place {
            Ok(cell) => *moves.entry(cell).or_default() += 1,
            Err(reason) => {
                staying.push(Staying { process_guid: key.guid.to_string(), index: key.index, reason });
            }
        }
    }
    let staying_count = staying.len() as u64;
    staying.truncate(NAMED_MAX);
    let bound: Vec<String> =
        state.requests.bound_to(&state.nodes, cell).map(|live| live.id().to_string()).collect();
    Drain {
        node: node.0,
        is_on,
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

fn planned_places(state: &State, record: &NodeRecord) -> Vec<(ActualKey, PlannedCell)> {
    let outcomes = after_drain(state, record.incarnation).into_iter();
    let places = outcomes.filter_map(|outcome| match outcome.item {
        Item::Instance { key, .. } => {
            Some((key, outcome.result.map(|cell| cell_id(cell.node)).map_err(|reason| reason.to_string())))
        }
        Item::Task { .. } => None,
    });
    places.collect()
}

/// The places of the instances that a drained node still runs, and that may leave it.
fn present_places(state: &State, record: &NodeRecord) -> Vec<(ActualKey, PlannedCell)> {
    let from = record.incarnation;
    let places = state.lrps.on_cell(from).filter(|record| !record.actual.is_pinned()).map(|record| {
        let group = state.lrps.group(record.key);
        let replacement = group.and_then(|group| group.get(Presence::Ordinary));
        let place = replacement.map_or(Ok(String::new()), |replacement| place_of(replacement, from));
        (record.key.clone(), place)
    });
    places.collect()
}

/// The place of the record that replaces an instance of the cell `from`, unless that is the instance itself.
fn place_of(replacement: &Actual, from: Incarnation) -> PlannedCell {
    match &replacement.phase {
        Phase::Claimed { instance, .. } | Phase::Running { instance, .. } if instance.cell != from => {
            Ok(cell_id(instance.cell.node))
        }
        Phase::Unclaimed { placement_error } if !placement_error.is_empty() => {
            Err(placement_error.to_string())
        }
        Phase::Crashed => Err("its replacement crashes".to_owned()),
        Phase::Claimed { .. } | Phase::Running { .. } | Phase::Unclaimed { .. } => Ok(String::new()),
    }
}
