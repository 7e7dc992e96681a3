//! Messages between nodes, and the trait that carries them.
//!
//! The transport encodes calls. openraft's messages travel inside them as bytes, so that its types stay
//! private.

pub(crate) mod incoming_snapshot;
pub(crate) mod late_replies;
pub(crate) mod network;
pub(crate) mod outgoing_snapshot;
pub mod progress;
pub(crate) mod raft_wire;
mod refusal;
pub(crate) mod service;
mod wire;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::{
    auth::token::SecretHash,
    cluster::members::{InvitationId, KeyHash},
    ids::{ClusterId, DiskId, Incarnation, NodeId},
    machine::{
        command::{EncodedCommand, SettledMark},
        versions::{Upgrade, UpgradeReadiness},
    },
    time::Timestamp,
};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

pub use self::refusal::PeerRefusal;

/// One of the connections between two nodes. They are separate so that slow traffic on one does not
/// delay the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Channel {
    /// Raft's appends and votes, handled in the order sent.
    Raft,
    Snapshot,
    /// Commands on their way to the leader, read indexes, and the votes that confirm them.
    Forward,
    /// Heartbeats of nodes, and calls before a cluster is bootstrapped.
    Heartbeat,
    /// The content of blobs. Nodes know it from [`capstan_model::machine::versions::V5`] on.
    Blob,
}

impl Channel {
    pub const ALL: [Self; 5] = [Self::Raft, Self::Snapshot, Self::Forward, Self::Heartbeat, Self::Blob];
}

/// A call from one node to another. `wire.rs` has its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerRequest {
    /// openraft's append-entries.
    Append(Bytes),
    Vote(Bytes),
    PreVote(Bytes),
    TransferLeader(Bytes),
    /// One step of the transfer of a snapshot.
    Snapshot(SnapshotStep),
    /// Commands for the leader.
    Forward(Batch),
    /// Asks the leader for an index that a quorum confirms after the call arrived.
    ReadIndex,
    /// The same call, with the vote of the caller. It may complete the quorum.
    ReadIndexWith(GivenVote),
    /// Asks a voter for its vote.
    GivenVote,
    Heartbeat(Box<Heartbeat>),
    /// Asks a configured voter whether its data directory is empty, before a cluster is bootstrapped.
    IsEmpty,
    /// A call of the application above the store.
    Application(Opaque),
    /// Reports to the leader which versions this node knows, while the cluster may get a newer one.
    Ready(UpgradeReadiness),
    /// Asks for the members of the cluster, after an absence or a change of addresses.
    Members,
    /// Asks the leader to hand its leadership to the given node.
    Lead(NodeId),
    /// Asks any member for a part of its snapshot, because the state of the sender is damaged.
    FetchSnapshot(FetchStep),
}

/// The response to a [`PeerRequest`]. `wire.rs` has its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerReply {
    /// openraft's response to its own message.
    Raft(Bytes),
    /// The response to the last step has openraft's response.
    Snapshot(Option<Bytes>),
    /// The leader has applied the commands, up to this index.
    Forwarded(Result<u64, ForwardError>),
    /// The confirmed read index.
    ReadIndex(Result<u64, ForwardError>),
    /// `None` if the node has never voted.
    GivenVote(Option<GivenVote>),
    Heartbeat(HeartbeatReply),
    /// Whether the directory holds no cluster's data.
    IsEmpty(bool),
    /// The call failed; openraft's errors travel as text.
    Failed(String),
    /// A response of the application above the store.
    Application(Opaque),
    /// The next version of the cluster; `None` if it has the newest that its leader knows.
    Ready(Result<Option<Upgrade>, ForwardError>),
    Members(Vec<KnownPeer>),
    /// Whether the leader has asked the node to lead; otherwise the reason.
    Lead(Result<(), String>),
    /// The part of the snapshot, or the reason why this member has none to give.
    FetchedSnapshot(Result<SnapshotStep, String>),
}

/// The vote of a node in the newest term that it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenVote {
    pub term: u64,
    pub candidate: NodeId,
}

/// A message of the application above the store. The store carries it without reading it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opaque {
    /// The kind of message. The application chooses it among [`Self::REQUESTS`] or [`Self::REPLIES`].
    pub number: u32,
    /// The message, encoded by the application.
    pub content: Bytes,
}

/// A batch of sealed commands from one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The part of its session that the sender has settled.
    pub settled: SettledMark,
    /// Commands that the cluster needs to make progress. They go first.
    pub progress: Vec<EncodedCommand>,
    pub client: Vec<EncodedCommand>,
}

impl Batch {
    /// The size of its commands.
    pub(crate) fn bytes(&self) -> usize {
        self.progress.iter().chain(&self.client).map(|sealed| sealed.bytes.len()).sum()
    }
}

/// The error of a call that only the leader can serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ForwardError {
    /// Nothing was appended.
    #[error("not the leader{}", hint(.leader))]
    NotLeader {
        /// The leader as far as the node knows.
        leader: Option<NodeId>,
    },
    /// Nothing was appended: the leader's client lane is full.
    #[error("the leader's queue is full")]
    QueueFull,
    /// Nothing was appended: the leader is short of disk.
    #[error("the leader's disk is nearly full")]
    DiskNearlyFull,
    /// The commands may have been appended.
    #[error("outcome unknown: {reason}")]
    Unknown { reason: String },
}

fn hint(leader: &Option<NodeId>) -> String {
    leader.map_or_else(String::new, |leader| format!("; node {leader} may be"))
}

/// One step of sending a snapshot to a follower.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotStep {
    /// Opens a transfer; the receiver drops any other.
    Begin {
        transfer: u64,
        /// The snapshot's manifest, encoded.
        manifest: Bytes,
    },
    /// Bytes of one file, in order.
    Chunk {
        transfer: u64,
        /// Its number in the manifest.
        file: u32,
        offset: u64,
        /// At most 1 MiB.
        bytes: Bytes,
    },
    /// All files were sent: check, keep and install the snapshot.
    End {
        transfer: u64,
        /// The leader's vote and the snapshot's metadata, encoded.
        vote_and_meta: Bytes,
    },
}

/// One step of fetching a snapshot. The response is the [`SnapshotStep`] of the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FetchStep {
    /// Opens a transfer; the member drops any other to the same node.
    Begin {
        /// The snapshot must contain this log entry.
        index: u64,
    },
    /// Asks for bytes of one file.
    Chunk {
        transfer: u64,
        /// Its number in the manifest.
        file: u32,
        offset: u64,
    },
}

/// A node's report to the leader, every [`crate::timing::Timing::node_heartbeat`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    pub incarnation: Incarnation,
    pub disk: DiskId,
    pub facts: NodeFacts,
    /// The sender's wall clock.
    pub wall: Timestamp,
    /// The newest checkpoint of its state's checksum: an index divisible by 1,024, and the checksum there.
    pub checksum: Option<(u64, u128)>,
    pub applied: u64,
    /// Such a node must not become the leader.
    pub disk_nearly_full: bool,
    /// Always `None`: nodes of 0.1.0 expect a hash here, which no release uses any more.
    pub unused: Option<u128>,
}

/// The addresses, slots and job types of a node, fixed for one incarnation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// `host:port` for its peers.
    pub peer_address: Arc<str>,
    /// `host:port` of its HTTP API.
    pub http_address: Arc<str>,
    /// Jobs that it runs at the same time.
    pub slots: u32,
    /// Sorted.
    pub job_types: Vec<Arc<str>>,
}

/// The leader's response to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeartbeatReply {
    /// From a leader that its own quorum has acknowledged lately. The lease counts from the moment when the
    /// heartbeat was sent.
    Acknowledged {
        /// The median of the wall clocks that a majority reports; `None` until one has.
        median: Option<Timestamp>,
        /// The majority's checksum at the index that the heartbeat named.
        checksum: Option<(u64, u128)>,
    },
    /// Also from a leader that cannot acknowledge yet: it has no quorum, or the sender is behind.
    NotLeader {
        /// The leader as far as the node knows.
        leader: Option<NodeId>,
    },
    /// The leader refuses the node.
    Refused {
        /// The cause and the remedy.
        reason: String,
    },
    /// As `Acknowledged`, from [`capstan_model::machine::versions::MEMBERS`] on.
    AcknowledgedAt {
        median: Option<Timestamp>,
        checksum: Option<(u64, u128)>,
        /// The last entry that the leader has committed.
        committed: u64,
    },
}

/// The node at the other end of a connection: the content of a hello.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerIdentity {
    /// `None` while its data directory is empty.
    pub cluster: Option<ClusterId>,
    pub node: NodeId,
    pub disk: DiskId,
    pub incarnation: Incarnation,
    /// The version that decides how commands are applied.
    pub cluster_version: u32,
}

impl PeerIdentity {
    /// Fails if this is not the node that was dialled.
    pub fn check_dialled(&self, dialled: NodeId) -> Result<(), PeerRefusal> {
        if self.node == dialled { Ok(()) } else { Err(PeerRefusal::NotDialled { node: self.node, dialled }) }
    }
}

/// The content of a hello, with the facts that the connection itself shows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduction {
    pub identity: PeerIdentity,
    /// The key with which the node has encrypted the connection. `None` on a plain connection, which nodes of
    /// [`capstan_model::machine::versions::FIRST`] use.
    pub key: Option<KeyHash>,
    /// The newest cluster version that its program knows.
    pub newest: u32,
    /// `host:port` at which it listens to its peers; `None` if it did not name one.
    pub address: Option<Arc<str>>,
}

/// A member, as others find it. This is only a hint: State decides who is a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    pub node: NodeId,
    /// `None` before the cluster has members with keys.
    pub key: Option<KeyHash>,
    /// `host:port` for its peers.
    pub address: Arc<str>,
}

/// A machine that asks to become a member. Its connection has shown that it has `key`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinRequest {
    pub invitation: InvitationId,
    /// The hash of the invitation's secret, which the machine has shown.
    pub hash: SecretHash,
    pub key: KeyHash,
    /// `host:port` at which it will listen to its peers.
    pub address: Arc<str>,
    /// The newest cluster version that its program knows.
    pub newest: u32,
}

/// The reason why a machine does not become a member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinRefusal {
    /// The cluster would refuse the same machine again.
    #[error("{0}")]
    Lasting(String),
    /// A later attempt may succeed: the cluster has no leader, or is busy.
    #[error("{0}")]
    Passing(String),
}

/// A new member's place in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinResult {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub peers: Vec<KnownPeer>,
    /// Whether it never votes.
    pub learner: bool,
}

/// A call without a response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The call's bytes were never sent: nothing happened at the other end.
    #[error("node {node} cannot be reached: {reason}")]
    Unreachable { node: NodeId, reason: String },
    /// The call may have been served.
    #[error("the call to node {node} got no response: {reason}")]
    NoAnswer { node: NodeId, reason: String },
}

/// Why the node at an address did not list the members. The transport supplies the reasons.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SeedError {
    /// There was no connection.
    #[error("{0}")]
    Unreachable(String),
    /// The handshake or the call failed.
    #[error("{address}: {reason}")]
    Failed { address: String, reason: String },
}

impl PeerError {
    /// For a message that names the node itself.
    pub fn reason(&self) -> &str {
        let (Self::Unreachable { reason, .. } | Self::NoAnswer { reason, .. }) = self;
        reason
    }
}

/// The RPC transport that carries calls to the other servers of the cluster.
pub trait Transport: Send + Sync + 'static {
    /// Sends a call and waits for its response, until it has made no progress for `deadline`. It makes progress while its
    /// bytes, or those ahead of it, cross a slow link.
    ///
    /// The future does nothing before it is polled, and calls on [`Channel::Raft`] to one node arrive in the order in
    /// which their futures were first polled.
    fn call(
        &self,
        to: NodeId,
        channel: Channel,
        request: PeerRequest,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerReply, PeerError>>;

    /// Starts to open a connection that a later call will need, unless it exists.
    fn connect(&self, _to: NodeId, _channel: Channel) {}

    /// Asks the member at `address`, which may be any, for the members of the cluster.
    fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>>;

    /// Makes calls possible before this node serves its peers: `this` introduces it to them. The connections
    /// end when the result is dropped. `None` if the transport cannot do that.
    fn before_serving(&self, _this: Arc<dyn PeerService>) -> Option<Arc<dyn Transport>> {
        None
    }
}

/// Serves the calls of other nodes.
pub trait PeerService: Send + Sync + 'static {
    /// This node, for hellos.
    fn identity(&self) -> PeerIdentity;

    /// Whether a peer may connect to this node. The peer receives the message of the error.
    fn admit(&self, peer: &Introduction) -> Result<(), PeerRefusal>;

    /// Whether this node knows that the cluster has removed a node, or left it out when it got members with
    /// keys.
    fn has_removed(&self, _node: NodeId) -> bool {
        false
    }

    /// Takes the report of the node with the key `from` that the cluster has removed this node. `reason` is
    /// for the operators of this node.
    fn report_removal(&self, _from: KeyHash, _reason: &str) {}

    /// The newest known `host:port` of a peer; `None` if this node does not know it.
    fn address_of(&self, node: NodeId) -> Option<String>;

    /// Whether connections without encryption are still in use: before
    /// [`capstan_model::machine::versions::MEMBERS`], and for a minute after.
    fn allows_plain(&self) -> bool;

    /// Whether the cluster knows the keys of its members, so that they need no common secret.
    fn knows_keys(&self) -> bool {
        false
    }

    /// The hash of an invitation's secret. A machine that joins checks with it that it talks to a member.
    fn invitation(&self, id: InvitationId) -> Result<SecretHash, JoinRefusal>;

    /// Makes a machine a member. A repeat gets the same response.
    fn join(&self, request: JoinRequest) -> BoxFuture<'static, Result<JoinResult, JoinRefusal>>;

    /// Serves one call. On [`Channel::Raft`] a transport first polls the futures of one peer in the order in
    /// which the calls arrived.
    fn handle(&self, from: NodeId, request: PeerRequest) -> BoxFuture<'static, PeerReply>;
}
