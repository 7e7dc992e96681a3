//! The events of `GET /cluster/v1/events`. Events about LRPs have the shapes of [`crate::receptor`] and a
//! time.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

/// The subjects of events: the values of the parameter `kind`.
pub const ALL_EVENT_KINDS: &[&str] =
    &["request", "job", "node", "variable", "task", "lrp", "lrp_update", "trigger", "secret"];
/// Those of version 0.2.0.
#[doc(hidden)]
pub const EVENT_KINDS: [&str; 7] = ["request", "job", "node", "variable", "task", "lrp", "lrp_update"];

/// The data of `request_created`, `request_changed`, `request_paused`, `request_resumed`, `request_timed_out`
/// and `request_ended`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RequestEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The request's id.
    pub id: String,
    /// The name of the request's spec; only in `request_created`.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub request_type: Option<String>,
    /// The request's title, if it has one; only in `request_created`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The user who created the request; only in `request_created`, empty without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The request's new state: `PENDING`, `RUNNING`, `SUSPENDED`, `COMPLETE`, `FAIL` or `STOPPED`. Absent
    /// when a request is paused or resumed, or times out, because its state stays the same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The user who paused or resumed the request; empty without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The node that now runs the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// Why the request has failed, such as `dump: exit status 42`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The data of `job_started`, `job_decided` and `job_ended`, each about one try of a job. A `noop` has only
/// `job_ended`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The request's id.
    pub request_id: String,
    /// The job's id.
    pub id: String,
    /// The job's name in its spec.
    pub name: String,
    /// The try, counted from 1.
    #[serde(rename = "try")]
    pub try_no: u32,
    /// `RUNNING`, or the result of the try: `COMPLETE`, `FAIL`, `STOPPED` or `UNKNOWN`.
    pub state: String,
    /// The decision about an approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision: Option<JobDecision>,
    /// Why the try has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A user's decision about an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobDecision {
    /// Whether the jobs after it may run.
    pub approved: bool,
    /// The user who decided; empty without authentication.
    pub by: String,
    /// The user's reason; may be empty.
    pub comment: String,
}

/// The data of `node_joined`, `node_lost`, `node_drained`, `node_undrained`, `node_leaving` and `node_left`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct NodeEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The node's id.
    pub id: u64,
    /// The node's incarnation.
    pub incarnation: u64,
}

/// The data of `variable_set` and `variable_deleted`. It does not have the value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VariableEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The variable's name.
    pub name: String,
    /// The variable's new revision; absent when it is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
}

/// The data of `task_created`, `task_changed` and `task_removed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TaskEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The task's guid.
    pub task_guid: String,
    /// The task's domain.
    pub domain: String,
    /// The task's new state: `PENDING`, `RUNNING`, `COMPLETED` or `RESOLVING`; absent when the task is
    /// removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The cell that runs the task, or ran it; absent before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell_id: Option<String>,
    /// Whether the task has failed.
    #[serde(default)]
    pub failed: bool,
}

/// The data of `lrp_update`: an update of an LRP began, or took a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpUpdateEvent {
    /// When it happened.
    pub at: UtcTime,
    /// The guid of the LRP.
    pub process_guid: String,
    /// The domain of the LRP.
    pub domain: String,
    /// The target version of the update.
    pub version: u32,
    /// The label of that version; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The step.
    pub step: LrpUpdateStep,
    /// The user who began or promoted the update; absent in other steps. It is empty without authentication,
    /// and if the update continued by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Why the version failed; absent in other steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The version to which the LRP returns after a failure; absent if its instances stay as they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub back_to: Option<u32>,
}

/// A step of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum LrpUpdateStep {
    /// A user began it.
    Begun,
    /// The canaries are healthy, and it waits for a promotion.
    Waiting,
    /// It continues after the canaries.
    Promoted,
    /// All instances have the version.
    Complete,
    /// The version has failed.
    Failed,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}
