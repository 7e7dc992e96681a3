//! Polls the status of the cluster, for commands that change it.

use std::time::Duration;

use capstan_client::{Client, cluster::ClusterStatus};
use tokio::time::Instant;

use crate::{failure::Failure, options::CallOptions};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Gets the leader's status, because it alone receives heartbeats. If the leader responds neither directly nor
/// through another node, returns the status of that other node.
pub(crate) async fn of_leader(options: &CallOptions) -> Result<ClusterStatus, Failure> {
    let reachable = options.client()?;
    let status = reachable.cluster_status().await?;
    if status.leader_id == Some(status.node_id) {
        return Ok(status);
    }

    let leader = status.nodes.iter().find(|node| Some(node.id) == status.leader_id);
    let leader_client = leader.and_then(|leader| options.single_node_client(&leader.http).ok());
    let direct_status = match leader_client {
        Some(client) => client.cluster_status().await.ok(),
        None => None,
    };
    if let Some(direct_status) = direct_status
        && Some(direct_status.node_id) == status.leader_id
    {
        return Ok(direct_status);
    }

    // Ask the reachable node to relay the status of the leader.
    let views = reachable.nodes().await.unwrap_or_default();
    let leader_view = views.into_iter().find(|view| Some(view.id) == status.leader_id);
    Ok(leader_view.and_then(|view| view.status).unwrap_or(status))
}

/// Polls the status until `is_done` returns true or `wait_max` is over. Returns whether it is done.
pub(crate) async fn until(
    options: &CallOptions,
    wait_max: Duration,
    mut is_done: impl FnMut(&ClusterStatus) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
    let client = options.client()?;
    let started = Instant::now();
    let mut fallback_addresses = Vec::new();
    loop {
        if let Some(status) = poll(&client, &fallback_addresses, options).await? {
            if is_done(&status)? {
                return Ok(true);
            }
            fallback_addresses = status.nodes.into_iter().map(|node| node.http).collect();
        }
        if started.elapsed() + POLL_INTERVAL >= wait_max {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gets the status through `client`. If its nodes are unavailable, as after their removal, tries the addresses in
/// `others`. Returns `None` if no node responds.
async fn poll(
    client: &Client,
    others: &[String],
    options: &CallOptions,
) -> Result<Option<ClusterStatus>, Failure> {
    match client.cluster_status().await.map_err(Failure::from) {
        Ok(status) => return Ok(Some(status)),
        Err(failure) if failure.is_unavailable() => {}
        Err(failure) => return Err(failure),
    }
    for address in others {
        let Ok(client) = options.single_node_client(address) else { continue };
        if let Ok(status) = client.cluster_status().await {
            return Ok(Some(status));
        }
    }
    Ok(None)
}
