//! Finds the handler of a call from another node.

use std::sync::{Arc, OnceLock};

use capstan_api::Api;
use capstan_guardian::client::InstanceClient;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::NodeId,
};
use capstan_raft_store::peer::{
    Introduction, JoinRefusal, JoinRequest, JoinResult, Opaque, PeerIdentity, PeerRefusal, PeerReply,
    PeerRequest, PeerService,
};
use futures::future::{BoxFuture, FutureExt, ready};
use tracing::Instrument;

use super::machine::OwnMachine;
use crate::{
    net::{
        blobs::BlobStore,
        calls::{
            CREATE_EXEC, DISK_USAGE, GET_KEY, HOST_NAME, IMAGE_PULLS, LIVE_STATUS, MACHINE_FACTS,
            MEASURE_INSTANCES, NODE_STATUS, PROXY_COUNTERS, READ_EXEC, READ_OUTPUT, READ_TAGGED_OUTPUT,
            READ_TRENDS, RUNNING_UNITS, SEARCH_OUTPUT, STORE_KEY, USAGE_HISTORY, WRITE_EXEC,
        },
        gateway::Gateway,
        keyring::Keyring,
    },
    rpc::{captures, image_tags, instance_output, node_status, spans, trends, tries::Tries},
    work::{
        cell::{CellTools, Drivers},
        exec::Sessions,
        images::{ImageQuery, Images},
        instance::processes::CellDirectories,
        trends::TrendStore,
        usage_history::{UsageSampler, measure},
    },
};

/// Serves the calls of [`crate::net::calls`], on servers and workers alike.
#[derive(Clone)]
pub struct Dispatcher {
    /// `None` on a worker.
    pub server: Option<ServerHandlers>,
    /// For [`LIVE_STATUS`] and [`Tries::serve_output`].
    pub tries: Tries,
    /// For [`IMAGE_PULLS`].
    pub images: Option<Arc<Images>>,
    /// For [`READ_OUTPUT`], [`READ_TAGGED_OUTPUT`] and [`SEARCH_OUTPUT`].
    pub directories: CellDirectories,
    /// For [`MEASURE_INSTANCES`].
    pub guardian: InstanceClient,
    /// For [`USAGE_HISTORY`].
    pub sampler: UsageSampler,
    /// For [`RUNNING_UNITS`] and each [`ImageQuery`]; `None` if the node is not a cell.
    pub cell: Option<CellTools>,
    /// For [`CREATE_EXEC`], [`WRITE_EXEC`] and [`READ_EXEC`].
    pub sessions: Sessions,
    /// For [`MACHINE_FACTS`] and [`DISK_USAGE`].
    pub machine: OwnMachine,
}

/// The handlers that only a server has.
#[derive(Clone)]
pub struct ServerHandlers {
    /// For [`GET_KEY`] and [`STORE_KEY`].
    pub keyring: Keyring,
    pub blobs: BlobStore,
    /// For the calls of other gateways.
    pub gateway: Gateway,
    /// For [`READ_TRENDS`].
    pub trends: TrendStore,
    /// For [`NODE_STATUS`], once this node serves HTTP.
    pub api: Arc<OnceLock<Api>>,
    /// For the leader, from the same moment on.
    pub backups: Arc<OnceLock<crate::actors::leader::backups::BackupTools>>,
}

/// A server's handler of peer RPCs: those of the Raft store, and those that the store only passes on.
pub struct ServerService {
    pub store: Arc<dyn PeerService>,
    pub dispatcher: Dispatcher,
}

impl PeerService for ServerService {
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

    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        let PeerRequest::Application(message) = request else { return self.store.handle(from, request) };
        self.dispatcher.dispatch(Some(from), message)
    }
}

impl ServerHandlers {
    /// Serves the calls that only servers know. `None` for any other call.
    fn serve(&self, from: NodeId, message: &Opaque) -> Option<BoxFuture<'static, PeerReply>> {
        if let Some(id) = GET_KEY.read_request(message) {
            return Some(ready(GET_KEY.reply(&self.keyring.own(id))).boxed());
        }
        if let Some(key) = STORE_KEY.read_request(message) {
            let keyring = self.keyring.clone();
            return Some(async move { STORE_KEY.reply_result(keyring.store(key).await) }.boxed());
        }
        if NODE_STATUS.read_request(message).is_some() {
            return Some(ready(node_status::of_this_node(self.api.get())).boxed());
        }
        if let Some(query) = READ_TRENDS.read_request(message) {
            return Some(
                trends::own_trends(self.trends.clone(), query)
                    .map(|trends| READ_TRENDS.reply(&trends))
                    .boxed(),
            );
        }
        self.gateway.serve_call(from, message).or_else(|| self.blobs.serve_call(from, message))
    }
}

impl Dispatcher {
    pub(crate) fn drivers(&self) -> Option<Arc<dyn Drivers>> {
        self.cell.as_ref().map(|cell| Arc::clone(&cell.drivers))
    }

    /// Passes a call to its handler. `from` is `None` on a worker, which does not know the calling node.
    pub(crate) fn dispatch(&self, from: Option<NodeId>, message: Opaque) -> BoxFuture<'static, PeerReply> {
        let (message, span) = spans::unwrap(from, message);
        tracing::debug!(parent: &span, call = message.number, "serving a call of another node");
        let reply = self.server.as_ref().and_then(|server| server.serve(from?, &message));
        reply.unwrap_or_else(|| self.serve(&message)).instrument(span).boxed()
    }

    /// Serves the calls that servers and workers share. Fails all others as unknown.
    fn serve(&self, message: &Opaque) -> BoxFuture<'static, PeerReply> {
        if let Some(request) = LIVE_STATUS.read_request(message) {
            return self.tries.statuses(request).map(|statuses| LIVE_STATUS.reply(&statuses)).boxed();
        }
        if let Some(reply) = self.tries.serve_output(message) {
            return reply;
        }
        if let Some(reply) = captures::serve_call(self.cell.as_ref(), message) {
            return reply;
        }
        if IMAGE_PULLS.read_request(message).is_some() {
            return ready(node_status::own_pulls(self.images.as_deref())).boxed();
        }
        if let Some(query) = READ_OUTPUT.read_request(message) {
            let page = instance_output::of_this_node(&self.directories, query);
            return page.map(|page| READ_OUTPUT.reply_result(page)).boxed();
        }
        if let Some(query) = READ_TAGGED_OUTPUT.read_request(message) {
            return instance_output::serve_tagged(&self.directories, query);
        }
        if let Some((mut query, pattern)) = SEARCH_OUTPUT.read_request(message) {
            query.grep = Some(pattern);
            let page = instance_output::of_this_node(&self.directories, query);
            return page.map(|page| SEARCH_OUTPUT.reply_result(page)).boxed();
        }
        if let Some(instances) = MEASURE_INSTANCES.read_request(message) {
            let measured = measure(self.guardian.clone(), instances);
            return measured.map(|measured| MEASURE_INSTANCES.reply(&measured)).boxed();
        }
        if let Some(instance) = USAGE_HISTORY.read_request(message) {
            return ready(USAGE_HISTORY.reply_json(&self.sampler.history(instance))).boxed();
        }
        if RUNNING_UNITS.read_request(message).is_some() {
            let units = self.cell.as_ref().map(CellTools::running).unwrap_or_default();
            return ready(RUNNING_UNITS.reply_json(&units)).boxed();
        }
        if let Some(port) = PROXY_COUNTERS.read_request(message) {
            return trends::counters_reply(port).boxed();
        }
        if MACHINE_FACTS.read_request(message).is_some() {
            return ready(MACHINE_FACTS.reply_json(&self.machine.facts())).boxed();
        }
        if DISK_USAGE.read_request(message).is_some() {
            return self.machine.clone().usage_reply().boxed();
        }
        if HOST_NAME.read_request(message).is_some() {
            return ready(HOST_NAME.reply(&node_status::own_host_name())).boxed();
        }
        for query in [ImageQuery::Digest, ImageQuery::Defaults] {
            if let Some(image) = query.rpc().read_request(message) {
                let found = image_tags::of_this_node(self.drivers().as_deref(), query, image);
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
