//! `/ui/nodes/{id}`: one node, its work and its last events.

use std::sync::Arc;

use capstan_model::{
    auth::Operation,
    history::EventPlace,
    ids::{Incarnation, NodeId},
    rows::LoadError,
    workflow::{request::LiveRequest, view::RequestSummary},
};
use capstan_raft_store::handle::View;
use capstan_types::{
    cluster::{CellDetail, ClusterStatus, EventPage},
    doctor,
};
use capstan_ui::{
    page::Page,
    pages::{
        events::Types,
        node::{self as ui, Node, ROWS_MAX},
        requests::ListedRequest,
    },
};
use futures::future::join3;

use super::{Reading, around::others, events::types, listed::Remembered};
use crate::{
    context::archive,
    http::error::{ApiError, InputError},
    ops::{self, cells, events::filter::EventFilter, nodes},
};

/// The events on the page.
const EVENTS_MAX: usize = 10;

pub(super) async fn page(reading: &Reading, id: &str) -> Result<Page, ApiError> {
    let state = reading.view.state();
    let node = nodes::node_id(id)?;
    let incarnation = state.nodes.get(&node).map(|record| record.incarnation);
    let ui = Arc::clone(&reading.ui);
    let of_disk =
        archive::read(reading.view.clone(), move |view| Work::read(&ui.listed, view, node, incarnation));
    let (views, cell, work) = join3(nodes::views(&reading.api), cell(reading, node), of_disk).await;
    let statuses: Vec<&ClusterStatus> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    let best = doctor::best(&statuses).cloned();
    let view = views.into_iter().find(|view| view.id == node.0);
    // This node itself always answers.
    let (Some(view), Some(best)) = (view, best) else {
        return Err(InputError::NoSuchNode { id: node.to_string() }.into());
    };
    let Work { requests, events, types } = work?;
    let address = others(reading, state).into_iter().find(|(other, _)| *other == node.0);
    Ok(ui::page(&Node {
        view,
        best,
        address: address.map(|(_, address)| address),
        cell,
        requests,
        events: events.events,
        types,
        refused: reading.refusal(Operation::WriteCluster, None),
        now: reading.now,
    }))
}

/// The cell of the node; `None` if it has none.
async fn cell(reading: &Reading, node: NodeId) -> Option<CellDetail> {
    let state = reading.view.state();
    let cell = state.lrps.cell_on(node)?;
    Some(cells::detail(&reading.api, state, node, cell).await)
}

/// The parts of the page whose data are on disk.
struct Work {
    requests: Vec<ListedRequest>,
    events: EventPage,
    types: Types,
}

impl Work {
    fn read(
        remembered: &Remembered,
        view: &View,
        node: NodeId,
        incarnation: Option<Incarnation>,
    ) -> Result<Self, LoadError> {
        let owned = incarnation.into_iter().flat_map(|owner| view.state().requests.owned_by(owner));
        let owned: Vec<RequestSummary> = owned.take(ROWS_MAX).map(LiveRequest::summary).collect();
        let filter = EventFilter { node: Some(node), ..EventFilter::default() };
        let events = ops::events::past::past(view, &filter, EventPlace::Newest, EVENTS_MAX)?;
        let types = types(view, &events.events)?;
        Ok(Self { requests: remembered.list(view, &owned)?, events, types })
    }
}
