//! The members in State, with their rows.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Authority, Invitation, InvitationId, KeyHash};
use crate::{
    auth::token::SecretHash,
    ids::NodeId,
    machine::{
        rejection::Rejection,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
    time::Timestamp,
};

/// The role that an operator wants for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It votes if the cluster needs its vote.
    Any,
    /// It never votes.
    Learner,
    /// It gives up its work and its vote. Then it is removed.
    Leaving,
}

/// The row of a member. Rows of removed nodes stay, so that no id and no key is used again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Member {
    Present(PresentMember),
    Removed(RemovedMember),
}

/// The record of a server that is a member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresentMember {
    pub key: KeyHash,
    /// `host:port` for its peers when it joined. [`crate::cluster::nodes::NodeRecord`] has the newest one.
    pub address: Arc<str>,
    pub role: Role,
    pub since: Timestamp,
    /// The node whose vote it takes.
    pub replaces: Option<NodeId>,
    /// The log index of the last change.
    pub changed: u64,
}

/// The tombstone of a server that was removed from the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedMember {
    pub key: KeyHash,
    pub at: Timestamp,
    /// The caller who removed it; empty for one without a name.
    pub by: Arc<str>,
    /// The log index of the removal.
    pub changed: u64,
}

impl Member {
    pub fn key(&self) -> KeyHash {
        match self {
            Self::Present(present) => present.key,
            Self::Removed(removed) => removed.key,
        }
    }

    /// The log index of the last change.
    pub fn changed(&self) -> u64 {
        match self {
            Self::Present(present) => present.changed,
            Self::Removed(removed) => removed.changed,
        }
    }
}

/// All members, invitations and the authority.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Members {
    pub(super) members: imbl::OrdMap<NodeId, Arc<Member>>,
    pub(super) invitations: imbl::OrdMap<InvitationId, Arc<Invitation>>,
    pub(super) authority: Option<Arc<Authority>>,
}

/// A change of the cluster's members, invitations or certificate authority.
#[derive(Debug, Clone, PartialEq)]
pub enum MembersEvent {
    /// A member was added or changed.
    Changed {
        node: NodeId,
        member: Arc<Member>,
    },
    InvitationChanged(Arc<Invitation>),
    InvitationEnded {
        id: InvitationId,
    },
    AuthorityReplaced(Arc<Authority>),
}

impl Members {
    /// Whether a node has the role [`Role::Leaving`].
    pub fn is_leaving(&self, node: NodeId) -> bool {
        matches!(self.get(node), Some(Member::Present(present)) if present.role == Role::Leaving)
    }

    /// Whether the cluster has members, which it has from [`crate::machine::versions::MEMBERS`] on.
    pub fn are_known(&self) -> bool {
        !self.members.is_empty()
    }

    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node).map(|member| &**member)
    }

    /// The members that were not removed, by id.
    pub fn present(&self) -> impl Iterator<Item = (NodeId, &PresentMember)> {
        self.members.iter().filter_map(|(node, member)| match &**member {
            Member::Present(present) => Some((*node, present)),
            Member::Removed(_) => None,
        })
    }

    /// Those that were removed, by id.
    pub fn removed(&self) -> impl Iterator<Item = (NodeId, &RemovedMember)> {
        self.members.iter().filter_map(|(node, member)| match &**member {
            Member::Removed(removed) => Some((*node, removed)),
            Member::Present(_) => None,
        })
    }

    /// The log index of the last change of any member.
    pub fn revision(&self) -> u64 {
        self.members.values().map(|member| member.changed()).max().unwrap_or(0)
    }

    /// Whether no member has joined, left or changed since the cluster got its first members.
    pub(super) fn are_unchanged(&self) -> bool {
        let revision = self.revision();
        self.members.values().all(|member| member.changed() == revision)
    }

    /// The member with this key, removed or not. A key belongs to the same member for ever.
    pub fn with_key(&self, key: KeyHash) -> Option<(NodeId, &Member)> {
        let member = self.members.iter().find(|(_, member)| member.key() == key);
        member.map(|(node, member)| (*node, &**member))
    }

    pub fn invitation(&self, id: InvitationId) -> Option<&Invitation> {
        self.invitations.get(&id).map(|invitation| &**invitation)
    }

    /// The invitation, if another machine may join with a secret of this hash.
    pub(crate) fn admitting(
        &self,
        id: InvitationId,
        hash: SecretHash,
        now: Timestamp,
    ) -> Result<&Invitation, Rejection> {
        self.invitation(id).filter(|known| known.admits(hash, now)).ok_or(Rejection::NotInvited)
    }

    pub fn authority(&self) -> Option<&Arc<Authority>> {
        self.authority.as_ref()
    }

    pub(crate) fn evolve(&mut self, event: &MembersEvent, sink: &mut RowSink) {
        match event {
            MembersEvent::Changed { node, member } => {
                let before = self.members.insert(*node, Arc::clone(member));
                sink.replace(&member_key(*node), before.as_ref(), Some(member));
            }
            MembersEvent::InvitationChanged(invitation) => {
                let before = self.invitations.insert(invitation.id, Arc::clone(invitation));
                sink.replace(&invitation_key(invitation.id), before.as_ref(), Some(invitation));
            }
            MembersEvent::InvitationEnded { id } => {
                let before = self.invitations.remove(id).expect("only an invitation that exists ends");
                sink.replace(&invitation_key(*id), Some(&before), None);
            }
            MembersEvent::AuthorityReplaced(authority) => {
                let before = self.authority.replace(Arc::clone(authority));
                sink.replace(&Key::new(Table::Authority), before.as_ref(), Some(authority));
            }
        }
    }

    pub(crate) fn load_row(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        match table {
            Table::Member => {
                let node = NodeId(KeyReader::only_u64(key)?);
                self.members.insert(node, Arc::new(rows::decode(key, value)?));
            }
            Table::Invitation => {
                let id = InvitationId(KeyReader::only_fixed(key)?);
                let invitation: Invitation = rows::decode(key, value)?;
                if invitation.id != id {
                    return Err(LoadError::unknown_key(key));
                }
                self.invitations.insert(id, Arc::new(invitation));
            }
            Table::Authority => self.authority = Some(Arc::new(rows::decode(key, value)?)),
            _ => return Err(LoadError::unknown_key(key)),
        }
        Ok(())
    }

    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (node, member) in &self.members {
            sink.replace(&member_key(*node), None, Some(member));
        }
        for (id, invitation) in &self.invitations {
            sink.replace(&invitation_key(*id), None, Some(invitation));
        }
        sink.replace(&Key::new(Table::Authority), None, self.authority.as_ref());
    }
}

fn member_key(node: NodeId) -> Key {
    Key::new(Table::Member).u64(node.0)
}

fn invitation_key(id: InvitationId) -> Key {
    Key::new(Table::Invitation).fixed(&id.0)
}
