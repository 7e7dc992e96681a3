//! Answers the calls of other nodes.

use std::sync::{Arc, OnceLock};

use capstan_api::Api;
use capstan_model::{
    auth::token::SecretHash,
    ids::NodeId,
    members::{InvitationId, KeyHash},
};
use capstan_raft_store::peer::{
    Introduction, JoinRefusal, JoinRequest, Joined, Opaque, PeerIdentity, PeerReply, PeerRequest, PeerService,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tracing::Instrument;

use crate::{
    exec::Sessions,
    image_tags::TagResolver,
    instance_output::Outputs,
    instance_usage::Usages,
    job_output::JobOutputs,
    keyring::Keyring,
    live_status::Statuses,
    node_status,
    peer_calls::{
        CREATE_EXEC, GET_KEY, LIVE_STATUS, MEASURE_INSTANCES, NODE_STATUS, READ_EXEC, READ_JOB_OUTPUT,
        READ_OUTPUT, RESOLVE_IMAGE, STORE_KEY, WRITE_EXEC,
    },
    peer_spans,
};

/// The service of the store, and the calls that the store only passes on.
pub struct PeersAnswered {
    /// Answers all other calls.
    pub store: Arc<dyn PeerService>,
    /// Answers [`LIVE_STATUS`].
    pub statuses: Statuses,
    /// Answers [`READ_OUTPUT`].
    pub outputs: Outputs,
    /// Answers [`READ_JOB_OUTPUT`].
    pub job_outputs: JobOutputs,
    /// Answers [`MEASURE_INSTANCES`].
    pub usages: Usages,
    /// Answers [`GET_KEY`] and [`STORE_KEY`].
    pub keyring: Keyring,
    /// Serves [`RESOLVE_IMAGE`].
    pub image_tags: TagResolver,
    /// Serves [`CREATE_EXEC`], [`WRITE_EXEC`] and [`READ_EXEC`].
    pub sessions: Sessions,
    /// Answers [`NODE_STATUS`], once this node serves callers.
    pub api: Arc<OnceLock<Api>>,
}

impl PeerService for PeersAnswered {
    fn identity(&self) -> PeerIdentity {
        self.store.identity()
    }

    fn admit(&self, peer: &Introduction) -> Result<(), String> {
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

    fn join(&self, request: JoinRequest) -> BoxFuture<'static, Result<Joined, JoinRefusal>> {
        self.store.join(request)
    }

    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        let PeerRequest::Application(message) = request else { return self.store.handle(from, request) };
        let (message, span) = peer_spans::unwrap(from, message);
        tracing::debug!(parent: &span, call = message.number, "serving a call of another node");
        self.serve(&message).instrument(span).boxed()
    }
}

impl PeersAnswered {
    fn serve(&self, message: &Opaque) -> BoxFuture<'static, PeerReply> {
        if let Some(request) = LIVE_STATUS.read_request(message) {
            return self.statuses.of_this_node(request).map(|statuses| LIVE_STATUS.reply(&statuses)).boxed();
        }
        if let Some(query) = READ_OUTPUT.read_request(message) {
            let reply = |page: Result<_, String>| {
                READ_OUTPUT.reply(
                    &page.inspect_err(|error| tracing::warn!(error, "cannot read the output of an instance")),
                )
            };
            return self.outputs.of_this_node(query).map(reply).boxed();
        }
        if let Some(selection) = READ_JOB_OUTPUT.read_request(message) {
            let read = self.job_outputs.of_this_node(&selection);
            return read.map(|read| READ_JOB_OUTPUT.reply(&read)).boxed();
        }
        if let Some(instances) = MEASURE_INSTANCES.read_request(message) {
            let measured = self.usages.of_this_node(instances);
            return measured.map(|measured| MEASURE_INSTANCES.reply(&measured)).boxed();
        }
        if let Some(id) = GET_KEY.read_request(message) {
            return ready(GET_KEY.reply(&self.keyring.own(id))).boxed();
        }
        if let Some(key) = STORE_KEY.read_request(message) {
            let keyring = self.keyring.clone();
            return async move { STORE_KEY.reply(&keyring.store(key).await) }.boxed();
        }
        if let Some(image) = RESOLVE_IMAGE.read_request(message) {
            return self.image_tags.of_this_node(image).map(|digest| RESOLVE_IMAGE.reply(&digest)).boxed();
        }
        if let Some((owner, instance, start)) = CREATE_EXEC.read_request(message) {
            return ready(CREATE_EXEC.reply(&self.sessions.create(owner, instance, start))).boxed();
        }
        if let Some((session, input)) = WRITE_EXEC.read_request(message) {
            return self.sessions.clone().write(session, input).map(|taken| WRITE_EXEC.reply(&taken)).boxed();
        }
        if let Some((session, offset)) = READ_EXEC.read_request(message) {
            return self.sessions.clone().read(session, offset).map(|read| READ_EXEC.reply(&read)).boxed();
        }
        if NODE_STATUS.read_request(message).is_some() {
            return ready(node_status::of_this_node(self.api.get())).boxed();
        }
        let reason = format!("this node does not know call {}: it may run an older release", message.number);
        ready(PeerReply::Failed(reason)).boxed()
    }
}
