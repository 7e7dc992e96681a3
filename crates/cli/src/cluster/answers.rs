//! The responses of all nodes to the same API call, for commands that compare or collect them.
//!
//! Each node is called separately, so that an operator sees where nodes disagree. Nodes that the first
//! responses name are called too, so one good address is enough.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    CallError, Client,
    cluster::{ClusterStatus, NodeView},
    doctor,
};
use tokio::task::JoinSet;

use crate::{
    failure::{CHECK_NODES, Exit, Failure},
    options::CallOptions,
};

/// The response from one address, or the reason why there is none.
#[derive(Debug)]
pub(super) struct NodeResponse<T = ClusterStatus> {
    pub(super) address: String,
    /// The node at the address. `None` if neither this response nor another names it.
    pub(super) node_id: Option<u64>,
    pub(super) result: Result<T, CallError>,
}

/// A response that has the status of its node.
pub(super) trait HasStatus: Send + 'static {
    fn status(&self) -> &ClusterStatus;
}

impl HasStatus for ClusterStatus {
    fn status(&self) -> &ClusterStatus {
        self
    }
}

/// The status of each node. Nodes that do not respond here are asked through one that does: a firewall, a load
/// balancer or a certificate may let this machine reach only that one.
pub(super) async fn statuses(options: &CallOptions) -> Result<Vec<NodeResponse>, Failure> {
    let mut responses = of_all_nodes(options, |client| async move { client.cluster_status().await }).await?;
    let statuses = statuses_of(&responses);
    let Some(best) = doctor::best(&statuses) else { return Ok(responses) };
    let missing = best.nodes.iter().filter(|node| statuses.iter().all(|status| status.node_id != node.id));
    let missing: BTreeMap<u64, String> = missing.map(|node| (node.id, node.http.clone())).collect();
    if missing.is_empty() {
        return Ok(responses);
    }

    let relay =
        responses.iter().find(|response| response.result.is_ok() && response.node_id == Some(best.node_id));
    let Some(relay) = relay else { return Ok(responses) };
    // The first release lacks this call. After any error the nodes keep the errors of their own calls.
    let views = options.single_node_client(&relay.address)?.nodes().await.unwrap_or_default();
    for NodeView { id, status, .. } in views {
        if let (Some(address), Some(status)) = (missing.get(&id), status) {
            responses.retain(|response| response.node_id != Some(id));
            // Keep the responses in the order of the ids.
            let position = responses.partition_point(|response| response.node_id < Some(id));
            responses.insert(
                position,
                NodeResponse { address: address.clone(), node_id: Some(id), result: Ok(status) },
            );
        }
    }
    Ok(responses)
}

/// Makes an API call to the configured nodes, and then to all others that their responses name. Returns the responses
/// in the order of the node ids.
pub(super) async fn of_all_nodes<T, F>(
    options: &CallOptions,
    call: impl Fn(Client) -> F,
) -> Result<Vec<NodeResponse<T>>, Failure>
where
    T: HasStatus,
    F: Future<Output = Result<T, CallError>> + Send + 'static,
{
    let mut responses = call_all(options, options.nodes(), &call).await?;
    let others = addresses_not_called(&responses);
    responses.extend(call_all(options, others, &call).await?);
    name_unreachable_nodes(&mut responses);
    // A context may have the addresses of nodes that were removed after the login.
    if options.has_stored_nodes() && responses.iter().any(|response| response.result.is_ok()) {
        responses.retain(|response| response.node_id.is_some());
    }
    responses.sort_by(|a, b| (a.node_id, &a.address).cmp(&(b.node_id, &b.address)));
    Ok(responses)
}

/// Makes the API call to all addresses concurrently, and returns the responses in any order.
async fn call_all<T, F>(
    options: &CallOptions,
    addresses: Vec<String>,
    call: &impl Fn(Client) -> F,
) -> Result<Vec<NodeResponse<T>>, Failure>
where
    T: HasStatus,
    F: Future<Output = Result<T, CallError>> + Send + 'static,
{
    let mut calls = JoinSet::new();
    for address in addresses {
        let response = call(options.single_node_client(&address)?);
        calls.spawn(async move {
            let result = response.await;
            let node_id = result.as_ref().ok().map(|response| response.status().node_id);
            NodeResponse { address, node_id, result }
        });
    }
    Ok(calls.join_all().await)
}

/// The addresses of nodes that other nodes name, and that were not called yet.
fn addresses_not_called<T: HasStatus>(responses: &[NodeResponse<T>]) -> Vec<String> {
    let statuses = statuses_of(responses);
    let answered: BTreeSet<u64> = statuses.iter().map(|status| status.node_id).collect();
    let tried: BTreeSet<&str> = responses.iter().map(|response| response.address.as_str()).collect();
    let known = statuses.iter().flat_map(|status| &status.nodes);
    let missing: BTreeSet<&str> = known
        .filter(|node| !answered.contains(&node.id))
        .map(|node| node.http.as_str())
        .filter(|address| !address.is_empty() && !tried.contains(address))
        .collect();
    missing.into_iter().map(str::to_owned).collect()
}

/// Fills in the ids of unreachable nodes from the responses of the others.
fn name_unreachable_nodes<T: HasStatus>(responses: &mut [NodeResponse<T>]) {
    let known: BTreeMap<String, u64> = statuses_of(responses)
        .into_iter()
        .flat_map(|status| &status.nodes)
        .map(|node| (node.http.clone(), node.id))
        .collect();
    for response in responses.iter_mut().filter(|response| response.node_id.is_none()) {
        response.node_id = known.get(&response.address).copied();
    }
}

pub(super) fn statuses_of<T: HasStatus>(responses: &[NodeResponse<T>]) -> Vec<&ClusterStatus> {
    responses.iter().filter_map(|response| Some(response.result.as_ref().ok()?.status())).collect()
}

/// Builds the failure for a command to which no node sent its status. If a node refused the call, it reports that
/// refusal, which is more informative than an unreachable address.
pub(super) fn no_status_failure(responses: Vec<NodeResponse>) -> Failure {
    let mut errors = responses.into_iter().filter_map(|response| response.result.err());
    match errors.find(|error| error.status().is_some()).map(Failure::from) {
        Some(Failure::Message(refusal)) => Failure::new(
            Exit::Unavailable,
            format!("no node sent its status: {}", refusal.text),
            refusal.next,
        ),
        _ => Failure::new(Exit::Unavailable, "no node responded", CHECK_NODES),
    }
}

/// The reason why a node did not respond. Its address is left out, because the same line has it.
pub(super) fn reason(error: &CallError) -> String {
    match error {
        CallError::Unreachable { tried } | CallError::Timeout { tried, .. } => {
            tried.last().map_or_else(|| error.to_string(), |attempt| attempt.failure.clone())
        }
        other => other.to_string(),
    }
}
