//! Commands about members. The log stores them, so a released version must never change.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Authority, InvitationId, KeyHash, live::Role};
use crate::{
    auth::token::SecretHash,
    cluster::settings::PlainHttp,
    ids::NodeId,
    machine::{encoding::added, versions},
};

/// New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembersCommand {
    Invite(Invite),
    /// Withdraws an invitation.
    Withdraw {
        id: InvitationId,
    },
    /// Makes a node a member. Its natural key is the node's key: a repeat gets the same node id.
    Admit(Box<Admit>),
    /// Changes the role that the operators want for a member.
    SetRole {
        node: NodeId,
        role: Role,
        /// The revision of the members that the caller has seen; `None` for any.
        seen: Option<u64>,
        /// Whether a node with volumes may get the role [`Role::Leaving`].
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        lose_volumes: bool,
    },
    /// Removes a node, and refuses its id and its key for ever. Clients propose it for lost nodes, and the
    /// leader's steward for nodes that have left or were silent for too long. Apply refuses it for an active
    /// node, unless that node is leaving and has no work.
    Remove {
        node: NodeId,
        /// As for `SetRole`.
        seen: Option<u64>,
        /// The caller's name, for the message that the node gets.
        by: Arc<str>,
        /// Whether a node with volumes may be removed. A node that is leaving always may.
        #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
        lose_volumes: bool,
    },
    /// Replaces the certificate authority. [`Authority::former`] names the one that the caller has seen.
    ReplaceAuthority(Box<Authority>),
}

impl MembersCommand {
    /// Whether it has a natural key that makes repeats harmless, so that it needs no session.
    pub fn has_natural_key(&self) -> bool {
        match self {
            Self::Admit(_) => true,
            Self::Invite(_)
            | Self::Withdraw { .. }
            | Self::SetRole { .. }
            | Self::Remove { .. }
            | Self::ReplaceAuthority(_) => false,
        }
    }

    /// See [`crate::machine::command::Command::since`].
    pub(crate) fn since(&self) -> u32 {
        match self {
            Self::Invite(_)
            | Self::Withdraw { .. }
            | Self::Admit(_)
            | Self::SetRole { .. }
            | Self::Remove { .. }
            | Self::ReplaceAuthority(_) => versions::MEMBERS,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    /// Drawn by the node that was called.
    pub id: InvitationId,
    pub hash: SecretHash,
    /// In seconds of log time.
    pub lifetime_secs: u64,
    pub uses: u32,
    pub learner: bool,
    pub replaces: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admit {
    pub invitation: InvitationId,
    /// The hash of the secret that the node has shown.
    pub hash: SecretHash,
    pub key: KeyHash,
    /// `host:port` for its peers.
    pub address: Arc<str>,
}

/// Raises the cluster version. It travels in an entry of its own, which older programs cannot read, so they
/// stop instead of diverging.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Raise {
    pub to: u32,
    /// The nodes of the cluster with their keys; for [`crate::machine::versions::MEMBERS`].
    pub keys: Vec<(NodeId, KeyHash)>,
    pub authority: Option<Box<Authority>>,
    /// The callers that may use plain HTTP from then on.
    pub plain_http: PlainHttp,
}
