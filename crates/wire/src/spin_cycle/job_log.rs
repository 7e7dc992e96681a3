//! The result of one try of a job.

use serde::{Deserialize, Serialize};

use super::State;

/// The record of one try of a job. Every field but `truncated` and `cause` is always present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobLogEntry {
    /// The request's id.
    pub request_id: String,
    /// The job's id.
    pub job_id: String,
    /// The try, counted from 1.
    #[serde(rename = "try")]
    pub try_no: u64,
    /// The name of the job's node in the spec.
    pub name: String,
    /// The job type.
    #[serde(rename = "type")]
    pub kind: String,
    /// When the try started, by its node's clock, in Unix nanoseconds; 0 if it could not start.
    pub started_at: i64,
    /// When the try ended, by its node's clock, in Unix nanoseconds.
    pub finished_at: i64,
    /// The result of the try: complete, fail, stopped or unknown.
    pub state: State,
    /// The exit status.
    pub exit: i64,
    /// Why the try failed; empty if it did not.
    pub error: String,
    /// The last 64 KiB of standard output, with a mark if the beginning is missing.
    pub stdout: String,
    /// The last 64 KiB of standard error, with a mark if the beginning is missing.
    pub stderr: String,
    /// Whether the beginning of a stream is missing; absent if not. The job's `output` under `/cluster/v1` has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Why the try failed, if the job itself is not the reason. Absent otherwise, and before cluster version 6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<TryCause>,
}

/// A reason for the failure of a try that lies outside its job.
// The archive stores this, so released names never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TryCause {
    /// Its node was lost while it ran, so the end of its output may be missing.
    NodeLost,
    /// It is a group, a list or a `request` step, and repeats the error of a step inside it.
    InnerStep,
    /// A cause of a later release.
    #[serde(other)]
    Unknown,
}
