//! The running requests and jobs.

use std::collections::BTreeMap;

use crate::null_is_empty;
use serde::{Deserialize, Serialize};

use super::{Request, State};

/// The body of `GET /api/v1/status/running`. Capstan always sends both lists. Spin Cycle sends nulls when
/// nothing runs, which are read as empty lists.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct RunningStatus {
    /// The running jobs and those that wait between tries, ordered by the time they started.
    #[serde(default, deserialize_with = "null_is_empty")]
    pub jobs: Vec<JobStatus>,
    /// The running requests, by id.
    #[serde(default, deserialize_with = "null_is_empty")]
    pub requests: BTreeMap<String, Request>,
}

/// One running job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JobStatus {
    /// The request's id.
    pub request_id: String,
    /// The job's id.
    pub job_id: String,
    /// The job type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the job's node in the spec.
    pub name: String,
    /// When the job first started in this run of its sequence, in Unix nanoseconds.
    pub started_at: i64,
    /// The job's state, normally running.
    pub state: State,
    /// The status text that the job reports; omitted if it reports none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub status: String,
    /// The try, counted from 1. While the job waits between tries, the next one.
    #[serde(rename = "try")]
    pub try_no: u64,
}
