//! Exports of requests: one JSON object per line.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::{JobLogEntry, Request};

/// A request in an export.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExportedRequest {
    /// The position of this line. An export with this value as `after` continues with the next line.
    pub cursor: String,
    /// The request, with its args and job chain.
    #[serde(flatten)]
    pub request: Request,
    /// The version of the request specs that the request was built from; `None` if the cluster had none yet.
    pub specs: Option<String>,
    /// The job logs by job id, then try; only with `logs=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<Vec<JobLogEntry>>,
}
