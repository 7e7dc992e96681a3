//! Carries the id of an HTTP request to the nodes that work on it, so that their logs name it too.

use std::{sync::Arc, time::Duration};

use capstan_api::HttpRequestId;
use capstan_model::{ids::NodeId, machine::versions};
use capstan_raft_store::{
    handle::ClusterHandle,
    peer::{Channel, KnownPeer, Opaque, PeerError, PeerReply, PeerRequest, SeedError, Transport},
};
use futures::future::BoxFuture;
use tracing::{Span, error_span};

use crate::net::calls::FOR_HTTP_REQUEST;

/// The transport of HTTP handlers.
pub(crate) struct WithRequestIds {
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) cluster: ClusterHandle,
}

impl Transport for WithRequestIds {
    /// Makes the call. If it serves an HTTP request, wraps it with the id of that request, so that the other node can
    /// log the id.
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        let peers_know_ids = || self.cluster.view().state().allows(versions::V4);
        let request = match (HttpRequestId::current(), request) {
            (Some(id), PeerRequest::Application(Opaque { number, content })) if peers_know_ids() => {
                FOR_HTTP_REQUEST.request(&(id.as_str().to_owned(), number, content))
            }
            (_, request) => request,
        };
        self.transport.call(to, channel, request, deadline)
    }

    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
        self.transport.members_at(address)
    }
}

/// Unwraps a call that another node made on behalf of an HTTP request, and returns it with a tracing span for that
/// request. Any other message is returned as it is, with an empty span. `from` is `None` on a worker, which does not
/// know the calling node.
pub(crate) fn unwrap(from: Option<NodeId>, message: Opaque) -> (Opaque, Span) {
    let Some((id, number, content)) = FOR_HTTP_REQUEST.read_request(&message) else {
        return (message, Span::none());
    };
    let id = HttpRequestId::parse(id.as_bytes());
    let span = match id {
        Some(id) => error_span!("http", id = %id.as_str(), node = from.map(display)),
        None => Span::none(),
    };
    (Opaque { number, content }, span)
}
