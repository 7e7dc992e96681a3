//! The counters of a proxy on any node, and the trends of all servers together.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use capstan_api::ports::{TrendQuery, Trends, minute_of};
use capstan_model::{ids::NodeId, machine::versions};
use capstan_raft_store::{
    handle::ClusterHandle,
    peer::{PeerReply, Transport},
    ports::Clock,
};
use futures::future::join_all;
use tokio::{task::spawn_blocking, time::Instant};

use crate::{
    net::calls::{PROXY_COUNTERS, READ_TRENDS},
    os::clock::SystemClock,
    work::trends::{
        TrendStore,
        proxy::{self, MEASURED_SITES_MAX, ProxyCounters},
    },
};

const COUNTERS_CALL_MAX: Duration = Duration::from_secs(4);
const TRENDS_CALL_MAX: Duration = Duration::from_secs(1);
/// An open page asks every few seconds, and a reply may have a mebibyte. This server has the newest minutes itself.
const CACHE_AGE_MAX: Duration = Duration::from_secs(60);
const CACHED_MAX: usize = 8;
/// Two other servers are enough to fill the gaps of this one.
const OTHERS_MAX: usize = 2;

/// Reads trends from this server's store, and fills their gaps from other servers. Cheap to clone.
#[derive(Clone)]
pub struct TrendReader {
    cluster: ClusterHandle,
    transport: Arc<dyn Transport>,
    store: TrendStore,
    /// The replies of the others, the oldest first.
    cache: Arc<Mutex<VecDeque<(TrendQuery, Instant, Trends)>>>,
}

impl TrendReader {
    pub(crate) fn new(cluster: ClusterHandle, transport: Arc<dyn Transport>, store: TrendStore) -> Self {
        Self { cluster, transport, store, cache: Arc::default() }
    }

    pub(super) async fn read(self, query: TrendQuery) -> Trends {
        let mut trends = own_trends(self.store.clone(), query.clone()).await;
        let of_others = match self.cached(&query) {
            Some(cached) => cached,
            None => self.ask_others(query).await,
        };
        trends.merge(of_others);
        trends
    }

    fn cached(&self, query: &TrendQuery) -> Option<Trends> {
        let mut cache = self.cache.lock().expect("no holder of this lock panics");
        cache.retain(|(_, fetched_at, _)| fetched_at.elapsed() < CACHE_AGE_MAX);
        let (_, _, trends) = cache.iter().find(|(cached_query, _, _)| cached_query == query)?;
        Some(trends.clone())
    }

    /// Asks a few other servers for their trends, merges the replies that arrive, and caches the result.
    async fn ask_others(&self, query: TrendQuery) -> Trends {
        let calls = self
            .other_servers()
            .into_iter()
            .map(|node| READ_TRENDS.call(&*self.transport, node, &query, TRENDS_CALL_MAX));
        let mut merged = Trends::default();
        for trends in join_all(calls).await.into_iter().flatten() {
            merged.merge(trends);
        }
        let mut cache = self.cache.lock().expect("no holder of this lock panics");
        cache.push_back((query, Instant::now(), merged.clone()));
        if cache.len() > CACHED_MAX {
            cache.pop_front();
        }
        merged
    }

    /// The other servers to ask: those that have been members for longest.
    fn other_servers(&self) -> Vec<NodeId> {
        let view = self.cluster.view();
        let state = view.state();
        let is_asked = |node: NodeId| {
            node != self.cluster.node_id() && state.is_known(node) && state.allows(versions::V7)
        };
        let others = state.nodes.iter().filter(|(node, record)| is_asked(**node) && !record.lost);
        others.map(|(node, _)| *node).take(OTHERS_MAX).collect()
    }
}

pub(super) async fn own_trends(store: TrendStore, query: TrendQuery) -> Trends {
    spawn_blocking(move || store.read(&query, minute_of(SystemClock.wall()))).await.unwrap_or_default()
}

/// Serves [`PROXY_COUNTERS`].
pub(super) async fn counters_reply(port: u16) -> PeerReply {
    match own_counters(port).await {
        Ok(counters) => PROXY_COUNTERS.reply_json(&counters),
        Err(reason) => PeerReply::Failed(reason),
    }
}

async fn own_counters(port: u16) -> Result<ProxyCounters, String> {
    let scraped = spawn_blocking(move || proxy::scrape(port)).await;
    scraped.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}

/// The counters of the proxy with this port on `node`; `None` if it does not respond.
pub(crate) async fn proxy_counters(
    transport: &dyn Transport,
    me: NodeId,
    node: NodeId,
    port: u16,
) -> Option<ProxyCounters> {
    if node == me {
        return own_counters(port).await.ok();
    }
    let json = PROXY_COUNTERS.call(transport, node, &port, COUNTERS_CALL_MAX).await.ok()?;
    // A worker may send anything.
    serde_json::from_slice(&json).ok().filter(|counters: &ProxyCounters| counters.len() <= MEASURED_SITES_MAX)
}
