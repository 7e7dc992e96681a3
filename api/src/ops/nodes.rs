//! Collects the status of all servers.

use std::collections::BTreeSet;

use capstan_model::{
    ids::NodeId,
    machine::{state::State, versions},
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::NodeView;
use futures::future::join_all;

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        quote::excerpt,
    },
    ops::status,
};

/// All servers by id, each with its own view of the cluster. Asks them at the same time, and waits for about a
/// second at most. Before version 2, other nodes may run a program that cannot respond, so only this node
/// reports its status.
pub(crate) async fn views(api: &Context) -> Vec<NodeView> {
    let (me, view) = (api.parts.cluster.node_id(), api.parts.cluster.view());
    let (mut nodes, version) = (servers(view.state()), view.state().version());
    nodes.insert(me);
    drop(view);
    let ask = |node: NodeId| async move {
        let response = if node == me {
            Ok(status::seen(api))
        } else if version >= versions::MEMBERS {
            api.parts.other_nodes.status(node).await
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

/// The id of a node in a path. A malformed id is an unknown one.
pub(crate) fn node_id(segment: &str) -> Result<NodeId, InputError> {
    segment.parse().map(NodeId).map_err(|_| InputError::NoSuchNode { id: excerpt(segment) })
}

/// The node with the id or the name in a path. A node with that id may not exist.
pub(crate) fn find(state: &State, segment: &str) -> Result<NodeId, InputError> {
    node_id(segment).or_else(|unknown| state.named(segment).ok_or(unknown))
}

/// As [`find`], with the newest names. An id needs no read.
pub(crate) async fn resolve(api: &Context, segment: &str) -> Result<NodeId, ApiError> {
    match node_id(segment) {
        Ok(node) => Ok(node),
        Err(_) => Ok(find(api.parts.cluster.read(Consistency::Linearizable).await?.state(), segment)?),
    }
}
