//! Lists over the whole cluster: approvals, events, nodes and LRPs with problems.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{ClusterStatus, LrpUpdate};
use crate::spin_cycle::UtcTime;

/// The body of `GET /cluster/v1/approvals`: the jobs of all requests that wait for an approval, the oldest
/// first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ApprovalList {
    /// One page of them.
    pub approvals: Vec<PendingApproval>,
    /// The value of `after` for the next page; null on the last page.
    pub next: Option<String>,
}

/// A job that waits for an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PendingApproval {
    /// The request's id.
    pub request_id: String,
    /// The name of the request's spec.
    #[serde(rename = "type")]
    pub request_type: String,
    /// The user who created the request; empty without authentication.
    pub user: String,
    /// The job's id.
    pub job_id: String,
    /// The job's name in the spec.
    pub name: String,
    /// The try, counted from 1.
    #[serde(rename = "try")]
    pub try_no: u32,
    /// The question from the spec; empty if the spec has none.
    pub message: String,
    /// When the job began to wait.
    pub since: UtcTime,
    /// When the try fails without a decision.
    pub deadline: Option<UtcTime>,
}

/// The body of `GET /cluster/v1/events` with `Accept: application/json`: past events, the newest first. There
/// may be fewer than wanted, or none, although others follow.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct EventPage {
    /// One page of them.
    pub events: Vec<PastEvent>,
    /// The value of `before` for older events; null if there are none.
    pub next: Option<String>,
    /// The value of `after` for newer events; null if there are none yet.
    #[serde(default)]
    pub newer: Option<String>,
}

/// An event that was recorded.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PastEvent {
    /// The event's id, as in the stream of events.
    pub id: String,
    /// The event's name, as in the stream of events.
    pub event: String,
    /// The event's data, as in the stream of events.
    pub data: Value,
    /// The user who caused the event; null if the cluster did, or if the user is not known.
    #[serde(default)]
    pub by: Option<String>,
    /// The present name of the node or cell in the event; absent if it has none, or was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
}

/// One element of the body of `GET /cluster/v1/nodes`, which is ordered by id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeView {
    /// The node's id.
    pub id: u64,
    /// The node's own status; null if it did not respond.
    pub status: Option<ClusterStatus>,
    /// Why the node did not respond; null if it did.
    pub error: Option<String>,
}

/// The body of `GET /cluster/v1/updates`: the updates that wait for a promotion, have stopped, or were
/// reverted after a failure within the last day.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OpenUpdateList {
    /// The first 1,000, by guid.
    pub updates: Vec<OpenUpdate>,
    /// Whether there are more.
    pub has_more: bool,
}

/// An update that needs a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OpenUpdate {
    /// The guid of the LRP.
    pub process_guid: String,
    /// The state of its last update.
    pub update: LrpUpdate,
}

/// One element of the body of `GET /cluster/v1/lrps`, which is ordered by guid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpSummary {
    /// The guid of the desired LRP.
    pub process_guid: String,
    /// The LRP's domain.
    pub domain: String,
    /// The number of instances that are wanted.
    pub wanted: u32,
    /// The number of instances that run.
    pub running: u32,
    /// The number of instances that have crashed and start again later.
    pub crashed: u32,
    /// The number of instances for which no cell was found.
    pub unplaced: u32,
    /// The worst problem, with the index of its instance; empty if there is none.
    pub problem: String,
    /// That index; absent without a problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem_index: Option<u32>,
}

/// The use of a cell's resources by one instance, as the cell measured it for this response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct InstanceUse {
    /// The memory that the instance uses, in bytes. If the cell limits memory, it is the amount that counts
    /// towards the limit.
    pub memory_bytes: u64,
    /// The CPU time that the instance has used since it started, in milliseconds.
    pub cpu_ms: u64,
}

/// The body of `POST /cluster/v1/auth/sessions/codes`: a code that a browser exchanges for a session, once,
/// within a minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SessionCode {
    /// The code.
    pub code: String,
    /// When the code becomes invalid.
    pub expires_at: UtcTime,
}

/// The body of `POST /cluster/v1/auth/sessions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SessionCreate {
    /// The code from `capstan ui`.
    pub code: String,
}

/// The response to `POST /cluster/v1/auth/sessions`: a token for a browser, with the rights of the token that
/// the code belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct SessionCreated {
    /// The token, as `Authorization: Bearer` takes it.
    pub token: String,
    /// When the token expires.
    pub expires_at: UtcTime,
}
