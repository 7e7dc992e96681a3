//! The surroundings of a node's real keyring: its file, and its calls from other nodes.

use std::{io, sync::Arc};

use capstan_model::{
    auth::token::SecretHash,
    ids::NodeId,
    members::{InvitationId, KeyHash},
    secrets::Key,
};
use capstan_node::{
    keyring::{KeyStore, Keyring},
    peer_calls::{GET_KEY, STORE_KEY},
};
use capstan_raft_store::peer::{
    Introduction, JoinRefusal, JoinRequest, Joined, PeerIdentity, PeerReply, PeerRequest, PeerService,
};
use futures::future::{BoxFuture, FutureExt, ready};

use crate::{net::Place, oracle::Observation, world::Machines};

/// The file with the keys, as one incarnation sees it. A write is atomic and durable.
pub(crate) struct SimKeyFile {
    pub(crate) machines: Arc<Machines>,
    pub(crate) node: Place,
    pub(crate) incarnation_no: u64,
}

impl KeyStore for SimKeyFile {
    fn load(&self) -> io::Result<Vec<Key>> {
        Ok(self.machines.machine(self.node).keys().clone())
    }

    fn save(&self, keys: &[Key]) -> io::Result<()> {
        if !self.machines.is_current(self.node, self.incarnation_no) {
            return Err(io::Error::other("the node has crashed"));
        }
        *self.machines.machine(self.node).keys() = keys.to_vec();
        self.machines.oracle.observe(&Observation::KeysStored { keys });
        Ok(())
    }
}

/// The service of the store, and the calls about keys.
pub(crate) struct WithKeyring {
    pub(crate) store: Arc<dyn PeerService>,
    pub(crate) keyring: Keyring,
}

impl PeerService for WithKeyring {
    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        if let PeerRequest::Application(message) = &request {
            if let Some(id) = GET_KEY.read_request(message) {
                return ready(GET_KEY.reply(&self.keyring.own(id))).boxed();
            }
            if let Some(key) = STORE_KEY.read_request(message) {
                let keyring = self.keyring.clone();
                return async move { STORE_KEY.reply(&keyring.store(key).await) }.boxed();
            }
        }
        self.store.handle(from, request)
    }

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
}
