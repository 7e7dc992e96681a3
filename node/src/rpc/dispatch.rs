//! Answers the calls of other nodes.

use std::sync::{Arc, OnceLock};

use capstan_api::Api;
use capstan_guardian::client::InstanceClient;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::NodeId,
};
use capstan_raft_store::peer::{
    Introduction, JoinRefusal, JoinRequest, Joined, Opaque, PeerIdentity, PeerReply, PeerRequest, PeerService,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tracing::Instrument;

use crate::{
    net::{
        calls::{
            CREATE_EXEC, GET_KEY, HOST_NAME, LIVE_STATUS, MEASURE_INSTANCES, NODE_STATUS, READ_EXEC,
            READ_JOB_OUTPUT, READ_OUTPUT, SEARCH_OUTPUT, STORE_KEY, USAGE_HISTORY, WRITE_EXEC,
        },
        gateway::Gateway,
        keyring::Keyring,
    },
    rpc::{
        image_tags::{self, ImageQuery},
        instance_output, instance_usage,
        job_output::JobOutputs,
        live_status::Statuses,
        node_status, spans,
    },
    work::{cell::Drivers, exec::Sessions, instance::processes::Folders, usage_history::UsageSampler},
};

/// Serves the calls about the machine, its instances and its tasks, on servers and workers alike.
#[derive(Clone)]
pub struct CellCalls {
    /// For [`READ_OUTPUT`] and [`SEARCH_OUTPUT`].
    pub folders: Folders,
    /// For [`MEASURE_INSTANCES`].
    pub guardian: InstanceClient,
    /// For [`USAGE_HISTORY`].
    pub sampler: UsageSampler,
    /// For each [`ImageQuery`]; `None` if the node is no cell.
    pub drivers: Option<Arc<dyn Drivers>>,
    /// For [`CREATE_EXEC`], [`WRITE_EXEC`] and [`READ_EXEC`].
    pub sessions: Sessions,
}

/// The service of the store, and the calls that the store only passes on.
pub struct PeersAnswered {
    /// Answers all other calls.
    pub store: Arc<dyn PeerService>,
    /// Answers [`LIVE_STATUS`].
    pub statuses: Statuses,
    /// Answers [`READ_JOB_OUTPUT`].
    pub job_outputs: JobOutputs,
    /// Answers [`GET_KEY`] and [`STORE_KEY`].
    pub keyring: Keyring,
    pub cell: CellCalls,
    /// Serves the calls of other gateways.
    pub gateway: Gateway,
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
        let (message, span) = spans::unwrap(Some(from), message);
        tracing::debug!(parent: &span, call = message.number, "serving a call of another node");
        self.serve(from, &message).instrument(span).boxed()
    }
}

impl PeersAnswered {
    fn serve(&self, from: NodeId, message: &Opaque) -> BoxFuture<'static, PeerReply> {
        if let Some(reply) = self.gateway.serve_call(from, message) {
            return reply;
        }
        if let Some(request) = LIVE_STATUS.read_request(message) {
            return self.statuses.of_this_node(request).map(|statuses| LIVE_STATUS.reply(&statuses)).boxed();
        }
        if let Some(selection) = READ_JOB_OUTPUT.read_request(message) {
            let read = self.job_outputs.of_this_node(&selection);
            return read.map(|read| READ_JOB_OUTPUT.reply(&read)).boxed();
        }
        if let Some(id) = GET_KEY.read_request(message) {
            return ready(GET_KEY.reply(&self.keyring.own(id))).boxed();
        }
        if let Some(key) = STORE_KEY.read_request(message) {
            let keyring = self.keyring.clone();
            return async move { STORE_KEY.reply(&keyring.store(key).await) }.boxed();
        }
        if NODE_STATUS.read_request(message).is_some() {
            return ready(node_status::of_this_node(self.api.get())).boxed();
        }
        self.cell.serve(message)
    }
}

impl CellCalls {
    /// Fails all other calls as unknown.
    pub(crate) fn serve(&self, message: &Opaque) -> BoxFuture<'static, PeerReply> {
        if let Some(query) = READ_OUTPUT.read_request(message) {
            let reply = |page: Result<_, String>| {
                READ_OUTPUT.reply(
                    &page.inspect_err(|error| tracing::warn!(error, "cannot read the output of an instance")),
                )
            };
            return instance_output::of_this_node(&self.folders, query).map(reply).boxed();
        }
        if let Some((mut query, pattern)) = SEARCH_OUTPUT.read_request(message) {
            query.grep = Some(pattern);
            let page = instance_output::of_this_node(&self.folders, query);
            return page.map(|page| SEARCH_OUTPUT.reply(&page)).boxed();
        }
        if let Some(instances) = MEASURE_INSTANCES.read_request(message) {
            let measured = instance_usage::of_this_node(self.guardian.clone(), instances);
            return measured.map(|measured| MEASURE_INSTANCES.reply(&measured)).boxed();
        }
        if let Some(instance) = USAGE_HISTORY.read_request(message) {
            return ready(instance_usage::history_reply(&self.sampler.history(instance))).boxed();
        }
        if HOST_NAME.read_request(message).is_some() {
            return ready(HOST_NAME.reply(&node_status::own_host_name())).boxed();
        }
        for query in [ImageQuery::Digest, ImageQuery::Defaults] {
            if let Some(image) = query.rpc().read_request(message) {
                let found = image_tags::of_this_node(self.drivers.as_deref(), query, image);
                return found.map(move |found| query.rpc().reply(&found)).boxed();
            }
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
        let reason = format!("this node does not know call {}: it may run an older release", message.number);
        ready(PeerReply::Failed(reason)).boxed()
    }
}
