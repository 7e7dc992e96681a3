//! `/cluster/v1/nodes`: the status of all nodes, and `POST …/{id}/drain`, `/undrain` and `/lead`.

use std::collections::BTreeSet;

use capstan_model::{command::Command, ids::NodeId, state::State, versions};
use capstan_raft_store::handle::{Committed, Consistency};
use capstan_types::cluster::{NodeDrain, NodeLead, NodeView};
use futures::future::join_all;
use http::StatusCode;

use super::status;
use crate::{
    context::auth,
    http::{
        answer::{self, Answer, at_index},
        call::Head,
        error::{ApiError, InputError, members::Refusal},
        quote::excerpt,
    },
    service::Inner,
};

pub(crate) async fn list(api: &Inner) -> Answer {
    answer::json(StatusCode::OK, &views(api).await)
}

/// All nodes by id, each with its own view of the cluster. Asks them at the same time, and waits for about a
/// second at most. Before version 2, other nodes may run a program that cannot answer, so only this node
/// reports its status.
pub(crate) async fn views(api: &Inner) -> Vec<NodeView> {
    let (me, view) = (api.parts.cluster.node_id(), api.parts.cluster.view());
    let (nodes, version) = (nodes(view.state(), me), view.state().version());
    drop(view);
    let ask = |node: NodeId| async move {
        let answer = if node == me {
            Ok(status::seen(api))
        } else if version >= versions::MEMBERS {
            api.parts.other_nodes.status(node).await
        } else {
            let since = versions::MEMBERS;
            Err(format!("the cluster has version {version}: nodes ask each other from version {since} on"))
        };
        let (status, error) = match answer {
            Ok(status) => (Some(status), None),
            Err(reason) => (None, Some(reason)),
        };
        NodeView { id: node.0, status, error }
    };
    join_all(nodes.into_iter().map(ask)).await
}

/// This node and all others, also new members that have not started yet.
fn nodes(state: &State, me: NodeId) -> BTreeSet<NodeId> {
    let started = state.nodes.keys().copied().filter(|node| !state.is_gone(*node));
    started.chain(state.members.present().map(|(node, _)| node)).chain([me]).collect()
}

/// Drains or undrains a node. The node's work moves after the answer.
pub(crate) async fn drain(
    api: &Inner,
    head: &Head<'_>,
    id: &str,
    draining: bool,
) -> Result<Answer, ApiError> {
    let node = node_id(id)?;
    let command = if draining { Command::DrainNode { node } } else { Command::UndrainNode { node } };
    let Committed { reply, index } = api.parts.cluster.propose(command, auth::options(head, b"")?).await?;
    reply?;
    Ok(at_index(answer::json(StatusCode::ACCEPTED, &NodeDrain { id: node.0, draining }), index))
}

/// Asks the leader to hand leadership to a node. The node leads after the answer.
pub(crate) async fn lead(api: &Inner, id: &str) -> Result<Answer, ApiError> {
    let (cluster, node) = (&api.parts.cluster, node_id(id)?);
    let view = cluster.read(Consistency::Linearizable).await?;
    if !view.state().nodes.contains_key(&node) {
        return Err(InputError::NoSuchNode { id: node.to_string() }.into());
    }
    if cluster.status().leader_id != Some(node) {
        cluster.lead(node).await.map_err(|reason| Refusal::NotFit { node, reason })?;
    }
    Ok(answer::json(StatusCode::ACCEPTED, &NodeLead { id: node.0 }))
}

/// The id of a node in a path. A malformed id is an unknown one.
pub(crate) fn node_id(segment: &str) -> Result<NodeId, InputError> {
    segment.parse().map(NodeId).map_err(|_| InputError::NoSuchNode { id: excerpt(segment) })
}
