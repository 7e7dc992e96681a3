//! The services of a server for the other servers.

use std::sync::{Arc, OnceLock};

use capstan_api::Api;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::NodeId,
};
use capstan_node::net::{
    blobs::BlobStore,
    calls::{GET_KEY, NODE_STATUS, STORE_KEY},
    gateway::Gateway,
    keyring::Keyring,
};
use capstan_node::{
    rpc::{captures, tries::Tries},
    work::cell::CellTools,
};
use capstan_raft_store::peer::{
    Introduction, JoinRefusal, JoinRequest, JoinResult, PeerIdentity, PeerRefusal, PeerReply, PeerRequest,
    PeerService,
};
use futures::future::{BoxFuture, FutureExt, ready};

use crate::data_load::cell::SimVolumes;

/// The service of the store, and the calls about keys, blobs, output, workers and the status.
pub(super) struct PeerServices {
    pub(super) store: Arc<dyn PeerService>,
    pub(super) keyring: Keyring,
    pub(super) blobs: BlobStore,
    pub(super) gateway: Gateway,
    pub(super) tries: Tries,
    /// Only in runs with backups of volumes.
    pub(super) volumes: Option<(SimVolumes, CellTools)>,
    /// Set before the node serves.
    pub(super) api: Arc<OnceLock<Api>>,
}

impl PeerService for PeerServices {
    /// Offers an application message to each service in turn, until one knows it. The store gets all other requests.
    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        if let PeerRequest::Application(message) = &request {
            if let Some(reply) =
                self.gateway.serve_call(from, message).or_else(|| self.blobs.serve_call(from, message))
            {
                return reply;
            }
            if let Some(reply) = self.tries.serve_output(message) {
                return reply;
            }
            if let Some((volumes, cell)) = &self.volumes
                && let Some(reply) =
                    volumes.serve_call(message).or_else(|| captures::serve_call(Some(cell), message))
            {
                return reply;
            }
            if NODE_STATUS.read_request(message).is_some()
                && let Some(api) = self.api.get()
            {
                return ready(NODE_STATUS.reply_json(&api.status())).boxed();
            }
            if let Some(id) = GET_KEY.read_request(message) {
                return ready(GET_KEY.reply(&self.keyring.own(id))).boxed();
            }
            if let Some(key) = STORE_KEY.read_request(message) {
                let keyring = self.keyring.clone();
                return async move { STORE_KEY.reply_result(keyring.store(key).await) }.boxed();
            }
        }
        self.store.handle(from, request)
    }

    fn identity(&self) -> PeerIdentity {
        self.store.identity()
    }

    fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        self.store.admit(peer)
    }

    fn has_removed(&self, node: NodeId) -> bool {
        self.store.has_removed(node)
    }

    fn report_removal(&self, from: KeyHash, reason: &str) {
        self.store.report_removal(from, reason);
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        self.store.address_of(node)
    }

    fn allows_plain(&self) -> bool {
        self.store.allows_plain()
    }

    fn knows_keys(&self) -> bool {
        self.store.knows_keys()
    }

    fn invitation(&self, id: InvitationId) -> Result<SecretHash, JoinRefusal> {
        self.store.invitation(id)
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>> {
        self.store.join(request)
    }
}
