//! Two nodes with a service for tests.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, JoinToken, KeyHash},
    ids::{ClusterId, DiskId, Incarnation, NodeId},
    machine::versions,
};
use capstan_node::net::{
    peer::{PeerNet, PeerNetOptions},
    resolver::Resolver,
    tls::NodeKey,
};
use capstan_raft_store::peer::{
    Channel, Introduction, JoinRefusal, JoinRequest, JoinResult, KnownPeer, PeerError, PeerIdentity,
    PeerRefusal, PeerReply, PeerRequest, PeerService, Transport,
};
use futures::{FutureExt, future::BoxFuture};
use tokio::{
    net::{TcpListener, TcpSocket},
    sync::{Notify, mpsc},
};

pub(crate) const A: NodeId = NodeId(1);
pub(crate) const B: NodeId = NodeId(2);
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// The calls that a service holds for its test.
const QUEUE: usize = 65_536;

/// Answers appends with their own bytes. It holds back those that start with `h`, and panics at those that
/// start with `p`.
pub(crate) struct Echo {
    pub(crate) node: NodeId,
    pub(crate) enemies: Mutex<Vec<NodeId>>,
    /// The nodes that it has admitted.
    pub(crate) met: Mutex<Vec<Introduction>>,
    /// The addresses of other nodes.
    pub(crate) addresses: Mutex<BTreeMap<NodeId, String>>,
    pub(crate) refuses_plain: AtomicBool,
    /// Whether the cluster has removed its enemies.
    pub(crate) has_removed_enemies: AtomicBool,
    /// The reports that the cluster has removed this node, each with its sender.
    pub(crate) removals: Mutex<Vec<(KeyHash, String)>>,
    /// The machines that have joined.
    pub(crate) joined: Mutex<Vec<JoinRequest>>,
    /// Bounded like the queue of openraft, so that a send may be held back.
    seen: mpsc::Sender<(NodeId, PeerRequest)>,
    /// Holds back the appends that start with `h`.
    pub(crate) held: Arc<Notify>,
    /// Gets a message for each response to such an append.
    released: mpsc::UnboundedSender<()>,
}

pub(crate) fn identity(node: NodeId) -> PeerIdentity {
    PeerIdentity {
        cluster: Some(ClusterId(1)),
        node,
        disk: DiskId(u128::from(node.0)),
        incarnation: Incarnation { node, boot: 1, nonce: 0 },
        cluster_version: 1,
    }
}

/// The only invitation.
pub(crate) fn token(addresses: &[SocketAddr]) -> JoinToken {
    let addresses = addresses.iter().map(ToString::to_string).collect();
    JoinToken { id: InvitationId([1; 8]), secret: [2; 16], addresses, is_worker: false }
}

pub(crate) fn members() -> Vec<KnownPeer> {
    vec![KnownPeer { node: A, key: None, address: "a.example:8741".into() }]
}

impl PeerService for Echo {
    fn identity(&self) -> PeerIdentity {
        identity(self.node)
    }

    fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal> {
        let node = peer.identity.node;
        if self.enemies.lock().unwrap().contains(&node) {
            return Err(PeerRefusal::NoMember { node, me: self.identity().node });
        }
        self.met.lock().unwrap().push(peer.clone());
        Ok(())
    }

    fn has_removed(&self, node: NodeId) -> bool {
        self.has_removed_enemies.load(Ordering::Relaxed) && self.enemies.lock().unwrap().contains(&node)
    }

    fn report_removal(&self, from: KeyHash, reason: &str) {
        self.removals.lock().unwrap().push((from, reason.to_owned()));
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        self.addresses.lock().unwrap().get(&node).cloned()
    }

    fn allows_plain(&self) -> bool {
        !self.refuses_plain.load(Ordering::Relaxed)
    }

    fn invitation(&self, id: InvitationId) -> Result<SecretHash, JoinRefusal> {
        let token = token(&[]);
        let unknown = || JoinRefusal::Lasting("the join token is unknown".to_owned());
        (id == token.id).then(|| token.hash()).ok_or_else(unknown)
    }

    fn join(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>> {
        let node = NodeId(3);
        let response = if self.has_removed(node) {
            Err(JoinRefusal::Lasting("node 3 was removed".to_owned()))
        } else if self.enemies.lock().unwrap().contains(&node) {
            Err(JoinRefusal::Passing("no leader".to_owned()))
        } else {
            self.joined.lock().unwrap().push(request);
            Ok(JoinResult { cluster: ClusterId(1), node, peers: members(), learner: false })
        };
        futures::future::ready(response).boxed()
    }

    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply> {
        let seen = self.seen.clone();
        let held = Arc::clone(&self.held);
        let released = self.released.clone();
        async move {
            let _ = seen.send((from, request.clone())).await;
            match request {
                PeerRequest::Append(bytes) if bytes.starts_with(b"h") => {
                    held.notified().await;
                    let _ = released.send(());
                    PeerReply::Raft(bytes)
                }
                PeerRequest::Append(bytes) if bytes.starts_with(b"p") => panic!("as asked"),
                PeerRequest::Append(bytes) => PeerReply::Raft(bytes),
                PeerRequest::Members => PeerReply::Members(members()),
                other => PeerReply::Failed(format!("{other:?}")),
            }
        }
        .boxed()
    }
}

pub(crate) struct End {
    pub(crate) net: PeerNet,
    pub(crate) key: KeyHash,
    pub(crate) service: Arc<Echo>,
    pub(crate) seen: mpsc::Receiver<(NodeId, PeerRequest)>,
    pub(crate) released: mpsc::UnboundedReceiver<()>,
    pub(crate) address: SocketAddr,
}

impl End {
    /// Starts a node that listens on `listen`, and dials `peers` at these addresses.
    pub(crate) async fn start(node: NodeId, listen: &str, peers: &[(NodeId, SocketAddr)]) -> Self {
        Self::start_with(node, listen, peers, None).await
    }

    /// As [`Self::start`], with `peer.secret`.
    pub(crate) async fn start_with(
        node: NodeId,
        listen: &str,
        peers: &[(NodeId, SocketAddr)],
        secret: Option<&str>,
    ) -> Self {
        Self::start_as(node, listen, peers, secret, None).await
    }

    /// As [`Self::start_with`], with a join token.
    pub(crate) async fn start_as(
        node: NodeId,
        listen: &str,
        peers: &[(NodeId, SocketAddr)],
        secret: Option<&str>,
        invitation: Option<JoinToken>,
    ) -> Self {
        let listener = TcpListener::bind(listen).await.unwrap();
        let address = listener.local_addr().unwrap();
        let (seen, seen_here) = mpsc::channel(QUEUE);
        let (released, released_here) = mpsc::unbounded_channel();
        let service = Arc::new(Echo {
            node,
            enemies: Mutex::default(),
            met: Mutex::default(),
            addresses: Mutex::default(),
            refuses_plain: AtomicBool::new(false),
            has_removed_enemies: AtomicBool::new(false),
            removals: Mutex::default(),
            joined: Mutex::default(),
            seen,
            held: Arc::default(),
            released,
        });
        let key = Arc::new(NodeKey::generate().unwrap());
        let net = PeerNet::new(PeerNetOptions {
            key: Arc::clone(&key),
            dial: peers.iter().map(|(id, address)| (*id, address.to_string())).collect(),
            secret: secret.map(ToOwned::to_owned),
            address: address.to_string().into(),
            newest: versions::NEWEST,
            invitation,
            resolver: Resolver::default(),
        });
        net.serve(listener, Arc::clone(&service) as Arc<dyn PeerService>, None);
        Self { net, key: key.hash(), service, seen: seen_here, released: released_here, address }
    }

    pub(crate) fn append(
        &self,
        to: NodeId,
        bytes: impl Into<Bytes>,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
        self.net.call(to, Channel::Raft, PeerRequest::Append(bytes.into()), PATIENCE)
    }

    /// Waits until this append has arrived.
    pub(crate) async fn see(&mut self, bytes: &'static [u8]) {
        while self.seen.recv().await.unwrap().1 != PeerRequest::Append(bytes.into()) {}
    }

    /// Repeats a call until it is answered.
    pub(crate) async fn append_until_answered(&self, to: NodeId, bytes: &'static [u8]) -> PeerReply {
        let start = Instant::now();
        loop {
            match self.append(to, bytes).await {
                Ok(reply) => return reply,
                Err(error) => assert!(start.elapsed() < PATIENCE, "{error}"),
            }
            tokio::task::yield_now().await;
        }
    }
}

/// A calls B.
pub(crate) async fn pair() -> (End, End) {
    let b = End::start(B, "127.0.0.1:0", &[]).await;
    let a = End::start(A, "127.0.0.1:0", &[(B, b.address)]).await;
    (a, b)
}

pub(crate) fn raft(bytes: &'static [u8]) -> Result<PeerReply, PeerError> {
    Ok(PeerReply::Raft(bytes.into()))
}

pub(crate) fn is_unreachable(response: &Result<PeerReply, PeerError>, part: &str) -> bool {
    matches!(response, Err(PeerError::Unreachable { reason, .. }) if reason.contains(part))
}

pub(crate) fn is_no_response(response: &Result<PeerReply, PeerError>) -> bool {
    matches!(response, Err(PeerError::NoAnswer { .. }))
}

/// An address at which nothing listens, as long as the socket lives.
pub(crate) fn silent() -> (TcpSocket, SocketAddr) {
    let silent = TcpSocket::new_v4().unwrap();
    silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = silent.local_addr().unwrap();
    (silent, address)
}
