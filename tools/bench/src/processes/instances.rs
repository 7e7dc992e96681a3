//! Instances of `sleep`: the time until all run, and their memory.

use std::time::Instant;

use http::Method;
use serde_json::json;

use super::memory::{Pss, wait_for_sleeps};
use crate::{cluster::Cluster, http_client::HttpClient, lrps::follower::Follower, process::descendants};

/// The memory that each instance reserves: the least that Nomad allows.
pub(super) const MEMORY_MB: usize = 10;

/// The seconds from the API call until all instances of a new LRP are known to run.
pub(super) async fn time(cluster: &Cluster, count: usize) -> anyhow::Result<f64> {
    let lrp = json!({
        "process_guid": "sleeps", "domain": "bench", "rootfs": "preloaded:host",
        "instances": count, "memory_mb": MEMORY_MB,
        "action": { "run": { "path": "/bin/sleep", "args": ["600"], "user": "nobody" } },
    });
    let mut follower = Follower::start(&cluster.addresses).await?;
    let begun = Instant::now();
    HttpClient::json(cluster.addresses[0])
        .call_expecting_success(Method::POST, "/v1/desired_lrps", lrp.to_string().into())
        .await?;
    for _ in 0..count {
        follower.next_running().await?;
    }
    Ok(begun.elapsed().as_secs_f64())
}

/// Returns how much the PSS of the nodes and their helpers grows for each instance that `start` starts.
pub(super) async fn mib_each(
    nodes: &[String],
    count: usize,
    start: impl Future<Output = anyhow::Result<f64>>,
) -> anyhow::Result<f64> {
    let processes =
        || nodes.iter().flat_map(|node| descendants(node)).chain(nodes.to_vec()).collect::<Vec<_>>();
    let before = Pss::of(&processes())?;
    start.await?;
    wait_for_sleeps(processes, count).await?;
    Ok((Pss::of(&processes())?.helpers_mib - before.helpers_mib) / count as f64)
}
