//! The types with which openraft is instantiated. They are private to this crate.

use bytes::Bytes;
use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::runtime::NodeRuntime;

openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = EntryData,
        R = AppliedIndex,
        NodeId = u64,
        Node = openraft::EmptyNode,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = NodeRuntime,
);

/// The payload of a log entry: an encoded [`capstan_model::machine::command::Entry`]. Only apply decodes it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug, Display)]
#[debug("EntryData({} bytes)", self.0.len())]
#[display("{} bytes", self.0.len())]
pub(crate) struct EntryData(pub(crate) Bytes);

/// Apply's response to openraft: the index alone. Replies reach their callers through the published view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
pub(crate) struct AppliedIndex(pub(crate) u64);

/// The openraft handle of this node.
pub(crate) type Raft = openraft::Raft<TypeConfig, crate::write::machine::StateMachine>;
/// The id of a Raft log entry, as openraft represents it.
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// A Raft log entry, as openraft represents it.
pub(crate) type RaftEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// A Raft vote, as openraft represents it.
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// A Raft membership with the id of its log entry, as openraft represents it.
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// The metadata of a Raft snapshot, as openraft represents it.
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
