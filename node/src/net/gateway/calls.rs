//! Takes the calls of [`crate::net::calls`] to workers, and serves the calls between gateways.
//!
//! A server that does not have the worker asks the leader which gateway relayed its last heartbeat.

use std::{sync::Arc, time::Duration};

use capstan_model::ids::NodeId;
use capstan_raft_store::peer::{
    Channel, KnownPeer, Opaque, PeerError, PeerReply, PeerRequest, SeedError, Transport,
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Deserialize, Serialize};
use tokio::{sync::oneshot, time::timeout};

use super::{Batch, Gateway, GatewayState, RelayError, Verdicts, protocol::NumberedPayload, sessions::Call};
use crate::net::calls::PeerCall;

/// Takes the heartbeats of workers from a gateway to the leader. Nodes know this call and the next two from
/// [`capstan_model::machine::versions::V4`] on.
pub const WORKER_HEARTBEATS: PeerCall<Batch, Result<Verdicts, String>> = PeerCall::new(22, 20);
/// Asks the leader for the gateway of a worker.
pub const FIND_WORKER: PeerCall<NodeId, Result<NodeId, String>> = PeerCall::new(23, 21);
/// Passes another call to a worker of this gateway, with the time for which its caller waits.
pub const CALL_WORKER: PeerCall<(NodeId, NumberedPayload, Duration), Result<NumberedPayload, CallError>> =
    PeerCall::new(24, 22);

/// Why a call to a worker has no reply. Nodes exchange it, so new variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallError {
    /// The call was not sent.
    Unreachable(String),
    /// The worker may have served it.
    NoResponse(String),
    /// The worker could not serve it.
    Failed(String),
}

struct WithWorkers {
    shared: Arc<GatewayState>,
    servers: Arc<dyn Transport>,
}

impl Gateway {
    /// A transport that reaches workers too, with [`PeerRequest::Application`].
    pub fn transport(&self, servers: Arc<dyn Transport>) -> Arc<dyn Transport> {
        Arc::new(WithWorkers { shared: Arc::clone(&self.0), servers })
    }

    /// Serves a call of the server `from`; `None` if it is not for the gateway.
    pub fn serve_call(&self, from: NodeId, message: &Opaque) -> Option<BoxFuture<'static, PeerReply>> {
        if let Some(batch) = WORKER_HEARTBEATS.read_request(message) {
            return Some(ready(WORKER_HEARTBEATS.reply_result(self.0.acknowledge(from, batch))).boxed());
        }
        if let Some(worker) = FIND_WORKER.read_request(message) {
            return Some(ready(FIND_WORKER.reply_result(self.0.gateway_of(worker))).boxed());
        }
        let (worker, request, time_max) = CALL_WORKER.read_request(message)?;
        let shared = Arc::clone(&self.0);
        Some(
            async move { CALL_WORKER.reply(&shared.call_connected(worker, request, time_max).await) }.boxed(),
        )
    }
}

impl Transport for WithWorkers {
    fn call(
        &self,
        node: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        if self.shared.parts.cluster.view().state().is_gone(node) {
            // Another machine may have its address now.
            return ready(Err(PeerError::Unreachable { node, reason: "it was removed".to_owned() })).boxed();
        }
        // Only application calls to workers go through a gateway. All others use the transport between servers.
        let request = match request {
            PeerRequest::Application(message) if self.shared.parts.cluster.view().state().is_worker(node) => {
                message
            }
            request => return self.servers.call(node, channel, request, deadline),
        };
        let shared = Arc::clone(&self.shared);
        async move {
            let reply =
                timeout(deadline, shared.call(node, (request.number, request.content), deadline)).await;
            match reply.unwrap_or_else(|_| Err(timed_out(deadline))) {
                Ok((number, content)) => Ok(PeerReply::Application(Opaque { number, content })),
                Err(CallError::Failed(reason)) => Ok(PeerReply::Failed(reason)),
                Err(CallError::Unreachable(reason)) => Err(PeerError::Unreachable { node, reason }),
                Err(CallError::NoResponse(reason)) => Err(PeerError::NoAnswer { node, reason }),
            }
        }
        .boxed()
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        self.servers.members_at(address)
    }
}

impl GatewayState {
    async fn call(
        &self,
        worker: NodeId,
        request: NumberedPayload,
        time_max: Duration,
    ) -> Result<NumberedPayload, CallError> {
        let gateway = self.find_gateway(worker, time_max).await?;
        if gateway == self.parts.cluster.node_id() {
            return self.call_connected(worker, request, time_max).await;
        }
        let reply = CALL_WORKER.call(&*self.parts.transport, gateway, &(worker, request, time_max), time_max);
        reply.await.map_err(|reason| CallError::NoResponse(format!("its server fails: {reason}")))?
    }

    /// Returns the server to which a worker is connected: this one, or the one that the leader names.
    async fn find_gateway(&self, worker: NodeId, time_max: Duration) -> Result<NodeId, RelayError> {
        let me = self.parts.cluster.node_id();
        if self.sessions.get(worker).is_some() {
            return Ok(me);
        }
        match self.leader()? {
            leader if leader == me => self.gateway_of(worker),
            leader => FIND_WORKER
                .call(&*self.parts.transport, leader, &worker, time_max)
                .await?
                .map_err(RelayError::Refused),
        }
    }

    /// On the leader: the gateway that relayed the last heartbeat of a worker.
    fn gateway_of(&self, worker: NodeId) -> Result<NodeId, RelayError> {
        let table = self.roster.table_if_leader(&self.parts.cluster).ok_or(RelayError::LeaderChanging)?;
        table.heard(worker).map(|heard| heard.gateway).ok_or(RelayError::NotConnected)
    }

    /// Calls a worker of this gateway.
    async fn call_connected(
        &self,
        worker: NodeId,
        request: NumberedPayload,
        time_max: Duration,
    ) -> Result<NumberedPayload, CallError> {
        let (reply, replied) = oneshot::channel();
        let session = self.sessions.get(worker).ok_or(RelayError::NotConnected)?;
        session.post(|mail| mail.calls.push(Call { request, time_max, reply }));
        drop(session);
        match timeout(time_max, replied).await.map_err(|_| timed_out(time_max))? {
            Ok(reply) => reply.map_err(CallError::Failed),
            Err(_dropped) => Err(CallError::NoResponse("its connection has ended".to_owned())),
        }
    }
}

impl From<RelayError> for CallError {
    fn from(error: RelayError) -> Self {
        Self::Unreachable(error.to_string())
    }
}

fn timed_out(time_max: Duration) -> CallError {
    CallError::NoResponse(format!("no reply within {:.1} s", time_max.as_secs_f64()))
}
