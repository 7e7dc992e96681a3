//! Requests in the cluster API, which shows more than Spin Cycle's API does.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::spin_cycle::{RequestArg, UtcTime};

/// The response to `GET /cluster/v1/requests/{id}` and to every change of a request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RequestDetail {
    /// The request's id.
    pub id: String,
    /// The name of the request's spec.
    #[serde(rename = "type")]
    pub kind: String,
    /// The `title` of the spec with the request's args; absent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The user who created the request; empty without authentication.
    pub user: String,
    /// `PENDING`, `RUNNING`, `SUSPENDED`, `COMPLETE`, `FAIL` or `STOPPED`. A pause does not change the state.
    pub state: String,
    /// When the request was created.
    pub created_at: UtcTime,
    /// When the first node took the request.
    pub started_at: Option<UtcTime>,
    /// When the request ended.
    pub finished_at: Option<UtcTime>,
    /// The node that runs the request.
    pub node: Option<u64>,
    /// The name of that machine; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The version of the request specs that the request was built from and uses to its end; `None` if the
    /// cluster had none yet.
    pub specs: Option<String>,
    /// The number of jobs.
    pub total_jobs: u32,
    /// The number of complete jobs.
    pub finished_jobs: u32,
    /// The time limit from the request's spec.
    pub timeout: Option<String>,
    /// When the request times out. Time without a node does not count: then this is null, and the time moves.
    pub deadline: Option<UtcTime>,
    /// When the request timed out.
    pub timed_out_at: Option<UtcTime>,
    /// The pause; only while the request is paused.
    pub paused: Option<RequestPause>,
    /// The finished request that this one retries.
    pub retry_of: Option<String>,
    /// The requests that retry this one: the last hundred, by id.
    pub retried_by: Vec<String>,
    /// The later run that has taken its place; absent without one. That run has succeeded after its failure, has stopped
    /// it by `supersede`, or has passed the approval for which it still waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub superseded_by: Option<String>,
    /// The jobs that wait for an approval.
    pub awaiting: Vec<AwaitedApproval>,
    /// The decisions about approvals, by job, then try.
    pub decisions: Vec<ApprovalDecision>,
    /// The jobs, each after all jobs that it depends on.
    pub jobs: Vec<JobState>,
    /// The trigger that started the request, as `REQUEST/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<String>,
    /// From 0 to 9; absent for the default, 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
    /// Why a pending request does not start: its time, or its limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits: Option<super::JobWait>,
    /// Whether the request was stopped, and still runs the steps of `finally`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closing: bool,
}

/// A pause of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RequestPause {
    /// The user who paused the request; empty without authentication.
    pub by: String,
    /// When the request was paused.
    pub since: UtcTime,
}

/// A job that waits for an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AwaitedApproval {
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

/// A decision about an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ApprovalDecision {
    /// The job's id.
    pub job_id: String,
    /// The try, counted from 1.
    #[serde(rename = "try")]
    pub try_no: u32,
    /// Whether the jobs after it may run.
    pub approved: bool,
    /// The user who decided; empty without authentication.
    pub by: String,
    /// The user's reason; may be empty.
    pub comment: String,
    /// When the user decided.
    pub at: UtcTime,
}

/// A job of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct JobState {
    /// The job's id.
    pub id: String,
    /// The name of the job's node in the spec.
    pub name: String,
    /// The job type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The job's state, by its name in Spin Cycle.
    pub state: String,
    /// The newest try; 0 before the first.
    #[serde(rename = "try")]
    pub try_no: u32,
    /// The time limit of each try.
    pub timeout: Option<String>,
    /// Whether the job was complete from the start, because the request retries another one.
    pub kept: bool,
}

/// A plan of a request: the response to a dry run, and to the preview of a retry. Nothing is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RequestPlan {
    /// The name of the request's spec.
    #[serde(rename = "type")]
    pub kind: String,
    /// The args that the request would have.
    pub args: Vec<RequestArg>,
    /// The request's time limit.
    pub timeout: Option<String>,
    /// The finished request that would be retried.
    pub retry_of: Option<String>,
    /// The number of jobs.
    pub total_jobs: u32,
    /// The number of jobs that would be complete from the start.
    pub kept_jobs: u32,
    /// The number of jobs to run, by job type.
    pub types: std::collections::BTreeMap<String, u32>,
    /// The jobs, each after all jobs that it depends on.
    pub jobs: Vec<PlannedJob>,
}

/// A job of a plan.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PlannedJob {
    /// The job's id within this plan.
    pub id: String,
    /// The name of the job's node in the spec.
    pub name: String,
    /// The job type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The args that the job would be created with.
    pub args: Map<String, Value>,
    /// The first job of the job's sequence.
    pub sequence_id: String,
    /// The jobs that this job directly depends on.
    pub after: Vec<String>,
    /// The number of retries after a failed try.
    pub retry: u32,
    /// The wait before the first retry.
    pub retry_wait: Option<String>,
    /// The factor by which the wait grows after each try.
    pub retry_backoff: Option<String>,
    /// The longest wait between tries.
    pub retry_wait_max: Option<String>,
    /// The time limit of each try.
    pub timeout: Option<String>,
    /// Whether the job would be complete from the start.
    pub kept: bool,
    /// Whether the args make the `if` of its step false, or that of a group around it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skipped: bool,
    /// Whether it is a noop that Capstan adds around a sequence or a list; omitted for jobs of the spec.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub added: bool,
    /// The steps of a group, or the jobs of a list or a child request that a retry continues. Their ids are unique only
    /// among them, and the counts of the plan leave them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<PlannedJob>,
}

/// The body of `POST /cluster/v1/requests/{id}/retry`. It may be empty.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RetryRequest {
    /// The args to change. With any, the new request is built from the current specs.
    pub args: Map<String, Value>,
    /// Whether to respond with a plan of the retry, and start nothing.
    pub preview: bool,
}

/// The body of `…/jobs/{job}/approve` and `…/reject`. It may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Decide {
    /// The reason for the decision, at most 4 KiB.
    pub comment: String,
    /// The try that the decision is about. The call is refused if another try waits. Without it, the decision
    /// is about the waiting try.
    #[serde(rename = "try", skip_serializing_if = "Option::is_none")]
    pub try_no: Option<u32>,
}

/// The body of `POST /cluster/v1/runs`: a file in the steps format, to run without a push.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RunFile {
    /// The path of the spec among `files`.
    pub spec: String,
    /// The spec, and the files that it names.
    pub files: Vec<super::SpecText>,
    /// The args by name.
    #[serde(default)]
    pub args: Map<String, Value>,
}

/// The body of `POST /cluster/v1/requests/scheduled`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ScheduleRequest {
    /// The request type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The args by name.
    #[serde(default)]
    pub args: Map<String, Value>,
    /// The request is pending until then. At most ten years ahead.
    pub at: UtcTime,
}
