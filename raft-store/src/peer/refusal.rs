//! The reasons to refuse another node. That node receives only the message.

use capstan_model::{
    cluster::members::KeyHash,
    ids::{ClusterId, DiskId, Incarnation, NodeId},
    machine::versions,
};

/// Why this node, `me`, refuses `node`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    #[error("node {0} is this node: two nodes have the same id, or a configured address leads back here")]
    SameId(NodeId),
    #[error("node {node} responded where node {dialled} was dialled: check the configured addresses")]
    NotDialled { node: NodeId, dialled: NodeId },
    #[error("node {node} belongs to cluster {theirs}, not to {mine}")]
    OtherCluster { node: NodeId, theirs: ClusterId, mine: ClusterId },
    #[error("node {node} has cluster version {theirs}, not {mine}")]
    OtherVersion { node: NodeId, theirs: u32, mine: u32 },
    #[error(
        "the cluster runs at version {version}, and the binary of node {node} supports versions up to \
         {newest}: install a newer one there"
    )]
    OldBinary { node: NodeId, newest: u32, version: u32 },
    #[error("node {node} is no member of the cluster, as far as node {me} knows")]
    NoMember { node: NodeId, me: NodeId },
    #[error(
        "node {node} is not configured here; the voters are {}",
        .voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    NotConfigured { node: NodeId, voters: Vec<NodeId> },
    #[error(
        "node {node} was removed from {} on {date}{}{by}: empty its data directory and join again",
        .cluster.map_or("the cluster".to_owned(), |id| format!("cluster {}", id.short())),
        if .by.is_empty() { "" } else { " by " }
    )]
    Removed { node: NodeId, cluster: Option<ClusterId>, date: String, by: String },
    #[error(
        "node {node} was left out when the cluster got version {}: empty its data directory, and join \
         with a token of capstan node invite",
        versions::MEMBERS
    )]
    LeftOut { node: NodeId },
    #[error(
        "node {node} has the key {key}, but joined with {known}: a wiped data directory needs a new node id"
    )]
    OtherKey { node: NodeId, key: KeyHash, known: KeyHash },
    #[error(
        "node {node} is recorded with disk {known}, not {disk}: a wiped or swapped data directory needs a \
         new node id"
    )]
    OtherDisk { node: NodeId, disk: DiskId, known: DiskId },
    #[error(
        "node {} is recorded as incarnation {known}, not {incarnation}: a restored or copied data directory \
         needs a new node id",
        .incarnation.node
    )]
    OldIncarnation { incarnation: Incarnation, known: Incarnation },
    #[error("node {0} has connected without encryption: install a newer binary there")]
    NoKey(NodeId),
    #[error("node {me} accepts only encrypted connections: install the binary of node {me} on node {node}")]
    Unencrypted { node: NodeId, me: NodeId },
    #[error(
        "node {me} accepts only encrypted connections: leave out its peer.secret until every node has the \
         binary of node {me}"
    )]
    SecretNeedsEncryption { me: NodeId },
    /// A donor is a node that this one asks for a snapshot, because its own state is damaged.
    #[error("the binary of node {0} is too old to send a snapshot on request")]
    OldDonor(NodeId),
    #[error("node {0} belongs to another cluster")]
    ForeignDonor(NodeId),
    #[error("node {0} is no member of the cluster, or has another key")]
    UnknownDonor(NodeId),
}
