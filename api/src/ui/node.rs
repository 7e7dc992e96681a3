//! `/ui/nodes/{id}`: one node, its work and its last events.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::{
    auth::Operation,
    history::EventPlace,
    ids::{Incarnation, NodeId},
    machine::rows::LoadError,
    requests::{request::LiveRequest, view::RequestSummary},
};
use capstan_raft_store::handle::View;
use capstan_types::{
    cluster::{CellDetail, ClusterStatus, EventPage, NodeView},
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
use futures::future::join5;

use super::{PageInput, around::others, events::types, listed::RequestCache};
use crate::{
    context::archive,
    http::error::{ApiError, InputError},
    ops::{self, cells, events::filter::EventFilter, machines, nodes, usage_history},
};

/// The events on the page.
const EVENTS_MAX: usize = 10;

/// Renders the page of a node. Reads its status, cell, usage, host and work concurrently.
pub(super) async fn page(input: &PageInput, id: &str) -> Result<Page, ApiError> {
    let state = input.view.state();
    let node = nodes::find(state, id)?;
    let machine = machines::to_wire(state, node).ok_or(InputError::NoSuchNode { id: node.to_string() })?;
    let incarnation = state.record(node).map(|record| record.incarnation);

    let ui = Arc::clone(&input.ui);
    let read_work =
        archive::read(input.view.clone(), move |view| Work::read(&ui.listed, view, node, incarnation));
    let usage = usage_history::of_machine(&input.api, state, node);
    let hosts = input.ui.hosts.of(&input.api, state, [node]);
    let (server, cell, usage, mut hosts, work) =
        join5(server(input, node), cell(input, node), usage, hosts, read_work).await;
    let Work { requests, events, types } = work?;

    let address = others(input, state).into_iter().find(|(other, _)| *other == node.0);
    Ok(ui::page(&Node {
        machine,
        host: hosts.remove(&node.0).unwrap_or_default(),
        usage,
        server,
        address: address.map(|(_, address)| address),
        cell,
        requests,
        events: events.events,
        types,
        refused: input.refusal(Operation::WriteCluster, None, None),
        now: input.now,
    }))
}

/// Returns what a server reports about itself, and the cluster status of the best-informed server, usually the leader.
/// Returns `None` for a worker.
async fn server(input: &PageInput, node: NodeId) -> Option<(NodeView, ClusterStatus)> {
    if input.view.state().is_worker(node) {
        return None;
    }
    let views = nodes::views(&input.api).await;
    let statuses: Vec<&ClusterStatus> = views.iter().filter_map(|view| view.status.as_ref()).collect();
    let best = doctor::best(&statuses)?.clone();
    Some((views.into_iter().find(|view| view.id == node.0)?, best))
}

/// The cell of the node; `None` if it has none.
async fn cell(input: &PageInput, node: NodeId) -> Option<CellDetail> {
    let state = input.view.state();
    let cell = state.lrps.cell_on(node)?;
    Some(cells::detail(&input.api, state, node, cell).await)
}

/// The parts of the page whose data are on disk.
struct Work {
    requests: Vec<ListedRequest>,
    events: EventPage,
    types: Types,
}

impl Work {
    /// Reads the newest events of `node`, and the live requests that it owns or runs jobs for.
    fn read(
        cache: &RequestCache,
        view: &View,
        node: NodeId,
        incarnation: Option<Incarnation>,
    ) -> Result<Self, LoadError> {
        let state = view.state();
        let requests = &view.state().requests;
        let owned = incarnation.into_iter().flat_map(|owner| requests.owned_by(owner)).take(ROWS_MAX);
        let placed = incarnation.into_iter().flat_map(|host| state.placed_under(host));
        let hosted_roots = placed.filter_map(|running| {
            let root = requests.get(&running.id.request)?.root();
            requests.get(&root)
        });
        // Each request is listed once.
        let mut seen = BTreeSet::new();
        let listed = owned.chain(hosted_roots).filter(|live| seen.insert(live.id())).take(ROWS_MAX);
        let listed: Vec<RequestSummary> = listed.map(LiveRequest::summary).collect();

        let filter = EventFilter { node: Some(node), ..EventFilter::default() };
        let events = ops::events::past::past(view, &filter, EventPlace::Newest, EVENTS_MAX)?;
        let types = types(view, &events.events)?;
        Ok(Self { requests: cache.list(view, &listed)?, events, types })
    }
}
