//! The status of a cluster, as one node sees it. The node responds from memory, without a leader.

use std::{fmt, net::SocketAddr};

use serde::{Deserialize, Serialize};

use super::{Diagnosis, MemberStatus, NextVersion};

/// The body of `GET /cluster/v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ClusterStatus {
    /// The cluster's id; null until the first leader has created it.
    pub cluster_id: Option<String>,
    /// The id of the node that responds.
    pub node_id: u64,
    /// The leader's id; null if the node knows none.
    pub leader_id: Option<u64>,
    /// The Raft term.
    pub term: u64,
    /// The node's role in Raft.
    pub state: Role,
    /// The last index of the node's log; 0 if the log is empty.
    pub last_log: u64,
    /// The highest index that the node knows to be committed.
    pub committed: u64,
    /// The highest index that the node has applied.
    pub applied: u64,
    /// The index of the newest durable snapshot; 0 without one.
    pub snapshot: u64,
    /// The ids of the voters, ascending.
    pub voters: Vec<u64>,
    /// The ids of the learners, ascending.
    pub learners: Vec<u64>,
    /// All servers, by id.
    pub nodes: Vec<NodeStatus>,
    /// The number of workers; absent if there are none. `GET /cluster/v1/machines` lists them.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub workers: u64,
    /// The newest checksum of the state; null before index 1,024.
    #[serde(default)]
    pub checksum: Option<StateChecksum>,
    /// Whether `GET /ready` on this node returns 200.
    #[serde(default)]
    pub ready: bool,
    /// Why the node is not ready, one sentence per reason; empty if it is ready.
    #[serde(default)]
    pub not_ready: Vec<String>,
    /// The version of the cluster's request specs, as 64 hexadecimal digits; null before there are any.
    #[serde(default)]
    pub specs: Option<String>,
    /// Problems for an operator, one sentence each, such as a checksum that differs from the majority's.
    #[serde(default)]
    pub alarms: Vec<String>,
    /// The cluster version, which all nodes support; null from nodes of the first release, which know only 1.
    #[serde(default)]
    pub version: Option<u32>,
    /// The version that the cluster gets next; null if the node knows of none.
    #[serde(default)]
    pub next_version: Option<NextVersion>,
    /// The members of the cluster, by id; empty before version 2.
    #[serde(default)]
    pub members: Vec<MemberStatus>,
    /// The revision of the members, for `If-Match` of a removal; null before version 2.
    #[serde(default)]
    pub members_revision: Option<u64>,
    /// Facts for `capstan cluster doctor`; null from nodes of older releases.
    #[serde(default)]
    pub diagnosis: Option<Diagnosis>,
}

impl ClusterStatus {
    /// The name of a server, or else its id.
    pub fn name_of(&self, server: u64) -> String {
        let node = self.nodes.iter().find(|node| node.id == server);
        crate::words::machine(server, node.and_then(|node| node.name.as_deref()))
    }

    /// The names of servers, separated by commas.
    pub fn names_of(&self, servers: &[u64]) -> String {
        servers.iter().map(|id| self.name_of(*id)).collect::<Vec<_>>().join(", ")
    }
}

/// A server, as another server sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// The node's id.
    pub id: u64,
    /// The address for other nodes, `host:port`.
    pub address: String,
    /// The address of the HTTP API, `host:port`.
    pub http: String,
    /// The node's incarnation, which counts its starts; null before its first heartbeat.
    pub incarnation: Option<u64>,
    /// Milliseconds since the node's last heartbeat; null except on the leader, which receives the
    /// heartbeats.
    pub last_seen_ms: Option<u64>,
    /// The lead of the node's clock over the median of a majority, in milliseconds; null if unknown.
    pub clock_skew_ms: Option<i64>,
    /// The version of the request specs that it builds requests from; null before the cluster has any.
    #[serde(default)]
    pub specs: Option<String>,
    /// Whether the node's newest incarnation is lost.
    #[serde(default)]
    pub lost: bool,
    /// Whether the node takes no new work and hands over its requests and instances.
    #[serde(default)]
    pub draining: bool,
    /// The number of unfinished requests that the node runs.
    #[serde(default)]
    pub requests: u64,
    /// The zone of the node; null if it hosts no instances.
    #[serde(default)]
    pub zone: Option<String>,
    /// The machine's name; absent before it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// The response to `POST /cluster/v1/nodes/{id}/drain` and `/undrain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeDrain {
    /// The node's id.
    pub id: u64,
    /// Whether the node is now drained.
    pub draining: bool,
    /// The guids of the LRPs whose instances stay on the drained node, because they are pinned to its cell;
    /// absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pinned: Vec<String>,
    /// The volumes that instances leave behind when they move; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_volumes: Vec<String>,
}

/// The checksum of the state at one index. It is the same on every node that has applied the index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct StateChecksum {
    /// The index, a multiple of 1,024.
    pub index: u64,
    /// The sum of the rows' hashes modulo 2^128, as 32 hexadecimal digits.
    pub value: String,
}

/// A node's role in Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The leader, which orders the writes of its term.
    Leader,
    /// A voter that follows the leader.
    Follower,
    /// A voter in an election.
    Candidate,
    /// A node that receives the log but does not vote.
    Learner,
    /// The node is starting or stopping.
    Stopped,
    /// A role that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// Whether the `host:port` that a node advertises is reachable only from its own machine.
pub fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().to_canonical().is_loopback())
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
            Self::Unknown => "unknown",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_keeps_its_keys_and_nulls() {
        let text = concat!(
            r#"{"cluster_id":null,"node_id":1,"leader_id":null,"term":3,"state":"follower","last_log":9,"#,
            r#""committed":8,"applied":8,"snapshot":0,"voters":[1,2,3],"learners":[],"nodes":[{"id":1,"#,
            r#""address":"127.0.0.1:8741","http":"127.0.0.1:8641","incarnation":null,"last_seen_ms":null,"#,
            r#""clock_skew_ms":-4,"specs":null,"lost":false,"draining":true,"requests":2,"zone":null}],"#,
            r#""checksum":{"index":1024,"value":"00ff"},"ready":false,"not_ready":["no leader is known"],"#,
            r#""specs":"0a","alarms":[]}"#
        );
        // The first release does not send the newer keys.
        let status: ClusterStatus = serde_json::from_str(text).expect("the shape of the page");
        let newer =
            r#","version":null,"next_version":null,"members":[],"members_revision":null,"diagnosis":null}"#;
        let expected = text.strip_suffix('}').expect("an object").to_owned() + newer;
        assert_eq!(serde_json::to_string(&status).expect("plain data"), expected);
    }

    #[test]
    fn members_and_the_next_version_keep_their_keys() {
        let text = concat!(
            r#"{"id":4,"address":"10.0.0.14:8741","role":"learner","votes":false,"#,
            r#""no_vote_reason":"it never votes","is_blocked":false}"#
        );
        let member: MemberStatus = serde_json::from_str(text).expect("a member");
        assert_eq!(serde_json::to_string(&member).expect("plain data"), text);
        let text = r#"{"to":2,"at":"2026-11-21T12:05:00Z","missing":[3],"held_by":[]}"#;
        let next: NextVersion = serde_json::from_str(text).expect("a version");
        assert_eq!(serde_json::to_string(&next).expect("plain data"), text);
    }

    #[test]
    fn a_role_of_a_later_version_is_unknown_rather_than_an_error() {
        let role: Role = serde_json::from_str(r#""observer""#).expect("any word is a role");
        assert_eq!(role, Role::Unknown);
    }
}
