//! Collects the status of all servers.

use std::collections::BTreeSet;

use capstan_model::{
    ids::NodeId,
    machine::{state::State, versions},
    processes::lrp::cell,
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::NodeView;
use futures::future::join_all;

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        query,
        quote::excerpt,
    },
    ops::status,
};

/// All servers by id, each with its own view of the cluster. Asks them at the same time, and waits for about a
/// second at most. Before version 2, other nodes may run a program that cannot respond, so only this node
/// reports its status.
pub(crate) async fn views(api: &Context) -> Vec<NodeView> {
    let me = api.parts.cluster.node_id();
    let view = api.parts.cluster.view();
    let mut nodes = servers(view.state());
    let version = view.state().version();
    nodes.insert(me);
    drop(view);
    let ask = |node: NodeId| async move {
        let response = if node == me {
            Ok(status::local_cluster_status(api))
        } else if version >= versions::MEMBERS {
            api.parts.other_nodes.status(node).await.map_err(|error| error.to_string())
        } else {
            let since = versions::MEMBERS;
            Err(format!("the cluster has version {version}: nodes ask each other from version {since} on"))
        };
        let (status, error) = match response {
            Ok(status) => (Some(status), None),
            Err(reason) => (None, Some(reason)),
        };
        NodeView { id: node.0, status, error }
    };
    join_all(nodes.into_iter().map(ask)).await
}

/// All servers, also new members that have not started yet.
pub(crate) fn servers(state: &State) -> BTreeSet<NodeId> {
    let started = state.nodes.keys().copied().filter(|node| !state.is_gone(*node));
    started.chain(state.members.present().map(|(node, _)| node)).collect()
}

/// The node with this name, id or cell id. A node with that id may not exist. Where a node is expected, a machine
/// that is named `cell-2` wins over node 2.
pub(crate) fn find(state: &State, text: &str) -> Result<NodeId, InputError> {
    let node = state.named(text).or_else(|| cell::resolve(text, |_| None));
    node.ok_or_else(|| InputError::NoSuchNode { id: excerpt(text) })
}

/// As [`find`], for the parameter `node` of a query.
pub(crate) fn in_query(state: &State, text: &str) -> Result<NodeId, InputError> {
    find(state, text).map_err(|_| query::refused("node", text, "is not the name or id of a node"))
}

/// Resolves a path segment, which is a node's id or name. A name is looked up by [`find`] after a linearizable read, so
/// that a new name is known. An id needs no read.
pub(crate) async fn resolve(api: &Context, segment: &str) -> Result<NodeId, ApiError> {
    match segment.parse() {
        Ok(id) => Ok(NodeId(id)),
        Err(_) => Ok(find(api.parts.cluster.read(Consistency::Linearizable).await?.state(), segment)?),
    }
}

/// Rewrites the `cell` field of a request body to a cell id, if it is a node's name or id. Any other value stays
/// unchanged, and validation rejects it later.
pub(crate) async fn resolve_cell(api: &Context, field: &mut String) -> Result<(), ApiError> {
    let mut node = cell::resolve(field, |_| None);
    if node.is_none() && !field.is_empty() {
        node = api.parts.cluster.read(Consistency::Linearizable).await?.state().named(field);
    }
    if let Some(node) = node {
        *field = cell::cell_id(node);
    }
    Ok(())
}
