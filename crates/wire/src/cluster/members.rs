//! The members of a cluster, invitations for new ones, and the cluster version.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

/// A node that belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MemberStatus {
    /// The node's id.
    pub id: u64,
    /// The address for other nodes, `host:port`.
    pub address: String,
    /// The role that an operator chose for the node.
    pub role: MemberRole,
    /// Whether the node votes.
    pub votes: bool,
    /// Why the node does not vote; null if it votes. Some reasons are known only to the leader, and null on
    /// other nodes.
    pub no_vote_reason: Option<String>,
    /// Whether the cluster needs the vote of the node, but the node has not been fit to vote for minutes.
    /// Only the leader knows this.
    #[serde(default)]
    pub is_blocked: bool,
    /// Why the node's log is seconds or more behind; left out if it is not. Only the leader knows this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_error: Option<String>,
}

/// The role that an operator chose for a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// The node votes if the cluster needs its vote.
    Any,
    /// The node never votes.
    Learner,
    /// The node hands over its work and its vote. Then the cluster removes it.
    Leaving,
    /// A role that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// The version that a cluster gets next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NextVersion {
    /// The number of the version.
    pub to: u32,
    /// When the cluster changes to it; null while a node does not support it, or an operator holds it.
    pub at: Option<UtcTime>,
    /// The ids of the nodes that do not support it yet, ascending.
    pub missing: Vec<u64>,
    /// The ids of the nodes at which an operator holds it, ascending.
    pub held_by: Vec<u64>,
}

/// The body of `POST /cluster/v1/invitations`. All fields may be left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct InvitationCreate {
    /// The number of machines that may join with the token, up to 1,000 servers or 100,000 workers; 1 if left
    /// out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uses: Option<u32>,
    /// The lifetime of the token, from a minute to 365 days; an hour if left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_in_seconds: Option<u64>,
    /// Whether the new nodes never vote.
    pub learner: bool,
    /// The id of the node that the new one replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u64>,
    /// Whether the token admits workers instead of servers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub worker: bool,
    /// The labels that each new worker gets.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Whether the new workers take only work whose `where` names one of their labels.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reserved: bool,
}

/// The body of `PATCH /cluster/v1/nodes/{id}/labels`. What it leaves out stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct LabelsChange {
    /// The labels to set; null removes one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
    /// The new name of the machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether the worker takes only work whose `where` names one of its labels.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved: Option<bool>,
}

/// The response to `POST /cluster/v1/invitations`. No other response has the token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct InvitationCreated {
    /// The id of the invitation, with which it can be withdrawn.
    pub id: String,
    /// The value of `--join` on a new machine.
    pub token: String,
    /// When the token expires.
    pub expires_at: UtcTime,
}

/// Leaves out the token, so that it cannot get into a log.
impl fmt::Debug for InvitationCreated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InvitationCreated").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The response to `DELETE /cluster/v1/nodes/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeRemoval {
    /// The node's id.
    pub id: u64,
    /// Whether the node is removed. Otherwise the cluster removes it once it has handed over its work and its
    /// vote.
    pub removed: bool,
}

/// The response to `POST /cluster/v1/nodes/{id}/lead`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeLead {
    /// The id of the node that is about to lead.
    pub id: u64,
}

/// The body of `PUT /cluster/v1/version`. One of its fields is true.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, default)]
pub struct VersionChange {
    /// Changes to the next version now. No node can go back to its old binary afterwards.
    pub finalize: bool,
    /// Keeps the present version until somebody finalizes the next one.
    pub hold: bool,
    /// The ids of nodes that are lost for good, for `finalize`. Version 2 does not wait for them, and does
    /// not make them members.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub without: Vec<u64>,
}

/// The response to `PUT /cluster/v1/version`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VersionChanged {
    /// The present version of the cluster.
    pub version: u32,
    /// The version that the cluster gets next; the present one if the called node knows no newer one.
    pub to: u32,
    /// Whether the cluster keeps its present version until somebody finalizes the next one.
    pub held: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_sends_only_what_was_chosen() {
        let text = |create: &InvitationCreate| serde_json::to_string(create).expect("plain data");
        assert_eq!(text(&InvitationCreate::default()), r#"{"learner":false}"#);
        let create = InvitationCreate { uses: Some(6), replaces: Some(3), ..InvitationCreate::default() };
        assert_eq!(text(&create), r#"{"uses":6,"learner":false,"replaces":3}"#);
    }

    #[test]
    fn a_join_token_stays_out_of_logs() {
        let created = InvitationCreated {
            id: "00ff".to_owned(),
            token: "cap1-secret@a:1".to_owned(),
            expires_at: UtcTime::from_unix_nanos(0),
        };
        let shown = format!("{created:?}");
        assert!(shown.contains("00ff") && !shown.contains("secret"), "{shown}");
    }
}
