//! Removes instances one after the other, and waits until no node lists them.

use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use capstan_client::{
    Client,
    cluster::{Endpoint, EndpointList},
};
use futures::future::{try_join, try_join_all};
use hdrhistogram::Histogram;
use http::Method;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tokio::time::{sleep, timeout};

use crate::{
    guarded::GuardedCluster,
    http_client::HttpClient,
    load,
    web::{self, GUID},
};

/// Shorter than the time limit of a call.
const WAIT: &str = "5s";
/// The time limit of each round.
const ROUND_MAX: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Removal {
    /// Kills the process. The node has to notice that.
    Kill,
    /// Asks the cluster for another instance.
    Retire,
}

impl Removal {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kill => "instance killed → on no list",
            Self::Retire => "instance retired → on no list",
        }
    }
}

/// Returns the times in microseconds from each removal until the last node no longer listed the instance.
pub(super) async fn measure(
    cluster: &GuardedCluster,
    client: &Client,
    removal: Removal,
    rounds: usize,
    instances: usize,
) -> anyhow::Result<Histogram<u64>> {
    let mut nodes: Vec<Node> = cluster
        .addresses()
        .iter()
        .map(|address| Node { http: HttpClient::new(*address), list_version: 0 })
        .collect();
    let mut times = load::histogram();
    for round in 0..rounds {
        let index = u32::try_from(round % instances)?;
        let took = timeout(ROUND_MAX, time_removal(&mut nodes, client, removal, index)).await;
        let took =
            took.with_context(|| format!("index {index} did not leave all lists within {ROUND_MAX:?}"))??;
        times.saturating_record(u64::try_from(took.as_micros())?);
    }
    Ok(times)
}

/// Removes the instance of an index, and returns the time until the last node no longer lists it.
async fn time_removal(
    nodes: &mut [Node],
    client: &Client,
    removal: Removal,
    index: u32,
) -> anyhow::Result<Duration> {
    let endpoint = wait_until_listed(nodes, index).await?;
    let pid = i32::try_from(web::query_instance(&endpoint.authority()).await?.pid)?;
    let removed = async {
        let begun = Instant::now();
        match removal {
            Removal::Kill => kill(Pid::from_raw(pid), Signal::SIGKILL)?,
            Removal::Retire => client.kill_instance(GUID, index).await?,
        }
        anyhow::Ok(begun)
    };
    // The calls to the nodes start before the removal, so each node responds as soon as its list changes.
    let unlisted = try_join_all(nodes.iter_mut().map(|node| node.wait_until_unlisted(&endpoint)));
    let (unlisted_times, begun) = try_join(unlisted, removed).await?;
    let last = unlisted_times.into_iter().max().context("the cluster has no nodes")?;
    Ok(last - begun)
}

/// Waits until all nodes list the same instance of an index.
async fn wait_until_listed(nodes: &mut [Node], index: u32) -> anyhow::Result<Endpoint> {
    loop {
        let lists = try_join_all(nodes.iter_mut().map(|node| node.list(None))).await?;
        let has_index = |endpoint: &Endpoint| endpoint.instance == index;
        let mut endpoints = lists.into_iter().map(|list| list.into_iter().find(has_index));
        if let Some(Some(first)) = endpoints.next()
            && endpoints.all(|other| other.as_ref() == Some(&first))
        {
            return Ok(first);
        }
        sleep(POLL_EVERY).await;
    }
}

struct Node {
    http: HttpClient,
    /// The version of its last list.
    list_version: u64,
}

impl Node {
    /// Fetches this node's list of endpoints, and remembers its version. With `after`, the node waits up to `WAIT` for
    /// a later version before it responds.
    async fn list(&mut self, after: Option<u64>) -> anyhow::Result<Vec<Endpoint>> {
        let query = after.map(|after| format!("?after={after}&wait={WAIT}")).unwrap_or_default();
        let path = format!("/cluster/v1/endpoints/{GUID}{query}");
        let response = self.http.call_expecting_success(Method::GET, &path, Bytes::new()).await?;
        let list: EndpointList = serde_json::from_slice(&response)?;
        self.list_version = list.index;
        Ok(list.endpoints)
    }

    /// Waits until the node does not list an endpoint any more.
    async fn wait_until_unlisted(&mut self, endpoint: &Endpoint) -> anyhow::Result<Instant> {
        while self.list(Some(self.list_version)).await?.contains(endpoint) {}
        Ok(Instant::now())
    }
}
