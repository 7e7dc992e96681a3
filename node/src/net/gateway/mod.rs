//! The gateway of a server: it serves the workers that are connected to this server.
//!
//! * [`protocol`]: the messages. [`wire`]: their frames.
//! * `session`: one connection. `requests`: the requests of a worker. `sessions`: all connections.
//! * `follow`: tells sessions that their assignments have changed.
//! * `heartbeats`: takes heartbeats to the leader. `roster`: the leader's table of them.
//! * `calls`: calls to workers and between gateways.
//!
//! A gateway holds nothing that another could not make again from the state, so workers may use any server.
//! The other end is [`crate::net::worker::connection`].

mod calls;
mod follow;
pub mod forwarding;
pub(crate) mod heartbeats;
pub mod protocol;
mod requests;
pub(crate) mod roster;
mod session;
mod sessions;
#[cfg(test)]
mod tests;
pub mod wire;

use std::sync::{Arc, OnceLock};

use capstan_api::{
    Tables,
    ports::{RpcError, SecretKeys},
};
use capstan_model::{
    cluster::members::KeyHash,
    forwarding::{OutputOrigin, ResourceAttributes},
    ids::NodeId,
};
use capstan_raft_store::{
    handle::{ClusterHandle, Consistency},
    peer::Transport,
    ports::{Clock, Entropy},
    runtime,
    timing::Timing,
};
use capstan_types::cluster::WorkerHealth;
use tokio::sync::{Semaphore, watch};

pub use self::{
    calls::{CALL_WORKER, CallError, FIND_WORKER, WORKER_HEARTBEATS},
    heartbeats::{Batch, Verdicts},
    roster::Roster,
    wire::Stream,
};
use self::{
    follow::FollowedState,
    forwarding::ForwardingBoard,
    heartbeats::Queue,
    protocol::{Closure, FROM_WORKER_BYTES_MAX, ToWorker},
    sessions::Sessions,
    wire::Wire,
};
use crate::net::blobs::BlobStore;

/// The most reports of all workers that a gateway proposes at the same time. The others wait in turn.
const REPORTS_MAX: usize = 1_024;

/// Why a gateway cannot relay heartbeats to the leader, or a call to a worker.
#[derive(Debug, thiserror::Error)]
enum RelayError {
    #[error("the cluster has no leader")]
    NoLeader,
    #[error("the leader is changing")]
    LeaderChanging,
    #[error("it does not lead, or has no quorum")]
    NoQuorum,
    #[error("the worker is not connected")]
    NotConnected,
    /// The message of a leader on another server.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Rpc(#[from] RpcError),
}

/// The dependencies of a gateway.
pub struct GatewayParts {
    pub cluster: ClusterHandle,
    /// Reaches the other servers.
    pub transport: Arc<dyn Transport>,
    pub secret_keys: Arc<dyn SecretKeys>,
    pub blobs: BlobStore,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub timing: Timing,
}

/// Serves the workers that are connected to this server. Cheap to clone.
#[derive(Clone)]
pub struct Gateway(Arc<GatewayState>);

struct GatewayState {
    parts: GatewayParts,
    sessions: Sessions,
    /// `None` while no worker is connected.
    followed: watch::Sender<Option<FollowedState>>,
    queue: Queue,
    roster: Roster,
    reports: Semaphore,
    tables: OnceLock<Tables>,
    forwarding: ForwardingBoard,
}

impl Gateway {
    /// Starts the tasks of a gateway. They sleep until a worker connects.
    pub fn start(parts: GatewayParts) -> Self {
        let shared = Arc::new(GatewayState {
            roster: Roster::new(parts.timing.workers()),
            parts,
            sessions: Sessions::default(),
            followed: watch::Sender::new(None),
            queue: Queue::default(),
            reports: Semaphore::new(REPORTS_MAX),
            tables: OnceLock::new(),
            forwarding: ForwardingBoard::default(),
        });
        runtime::spawn(follow::run(Arc::clone(&shared)));
        runtime::spawn(heartbeats::run(Arc::clone(&shared)));
        Self(shared)
    }

    /// Serves a connection until it ends. The other end has proved that it has the key `peer`.
    pub async fn serve(&self, stream: Box<dyn Stream>, peer: KeyHash) {
        let mut wire = Wire::new(stream, FROM_WORKER_BYTES_MAX);
        let closure = match self.0.identify(peer).await {
            Ok(node) => session::run(&self.0, node, &mut wire).await,
            Err(closure) => Some(closure),
        };
        if let Some(closure) = closure {
            // Boxing keeps this rarely used future from enlarging the future of every connection.
            Box::pin(wire.close(&ToWorker::Closed(closure))).await;
        }
    }

    /// Serves the requests of workers for endpoints from these tables. Only the first call counts.
    pub fn set_endpoint_tables(&self, tables: Tables) {
        self.0.tables.get_or_init(|| tables);
    }

    /// The heartbeats that this server receives while it leads.
    pub fn roster(&self) -> Roster {
        self.0.roster.clone()
    }

    /// The problems of workers, at most a second old; `None` unless this server leads.
    pub fn summary(&self) -> Option<WorkerHealth> {
        Some(self.0.roster.table_if_leader(&self.0.parts.cluster)?.summary.clone())
    }

    /// How this server and its workers fare with the log collector.
    pub(crate) fn forwarding(&self) -> &ForwardingBoard {
        &self.0.forwarding
    }

    /// Returns, for each origin, the resource attributes under which its log lines are forwarded.
    pub(crate) fn describe_output(
        &self,
        origins: Vec<OutputOrigin>,
    ) -> impl Future<Output = Result<Vec<ResourceAttributes>, String>> + use<> {
        forwarding::describe(self.0.parts.cluster.view(), origins)
    }

    /// The number of workers that this server serves.
    pub fn connections(&self) -> usize {
        self.0.sessions.count()
    }
}

impl GatewayState {
    /// Returns the worker that has this key. Fails if the key is unknown or revoked, or the state of this server is
    /// stale.
    async fn identify(&self, key: KeyHash) -> Result<NodeId, Closure> {
        self.check_state_is_fresh()?;
        let mut view = self.parts.cluster.view();
        if view.state().workers.by_key(key).is_none() {
            // It may have joined through another server a moment ago.
            let read = Box::pin(self.parts.cluster.read(Consistency::Linearizable)).await;
            view = read.map_err(|error| Closure::Retry(error.to_string()))?;
        }
        match view.state().workers.by_key(key) {
            Some((node, worker)) if !worker.is_revoked => Ok(node),
            _ => Err(Closure::Revoked),
        }
    }

    /// Fails if the state of this server is too old for assignments: a worker would miss stops.
    fn check_state_is_fresh(&self) -> Result<(), Closure> {
        let age_max = self.parts.timing.lag_max().max(self.roster.timing().heartbeat);
        match self.parts.cluster.silence() {
            Some(age) if age <= age_max => Ok(()),
            _ => Err(Closure::Retry("the server has no leader, or lags behind it".to_owned())),
        }
    }

    fn leader(&self) -> Result<NodeId, RelayError> {
        self.parts.cluster.status().leader_id.ok_or(RelayError::NoLeader)
    }
}
