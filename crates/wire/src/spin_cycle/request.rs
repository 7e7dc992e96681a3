//! Requests and their args.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{JobChain, State, UtcTime};

/// The body of `POST /api/v1/requests`. Unknown fields, such as `user`, are ignored.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CreateRequest {
    /// The name of a spec's sequence that is marked as a request.
    #[serde(rename = "type", alias = "Type", default)]
    pub kind: String,
    /// The args by name. A null counts as no value.
    #[serde(alias = "Args", default, skip_serializing_if = "Option::is_none")]
    pub args: Option<Map<String, Value>>,
}

/// A request: one run of a workflow that the specs define. Which of its optional fields are present depends on the
/// call.
///
/// A GET of one request has all fields, the response to a POST has no job chain, and a list has neither args
/// nor job chain.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Request {
    /// The request's id: twenty characters of `[0-9a-v]`.
    pub id: String,
    /// The name of the request's sequence in the spec.
    #[serde(rename = "type")]
    pub kind: String,
    /// The `title` of the spec with the request's args; absent without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    /// The request's state.
    pub state: State,
    /// The user who created the request; empty without authentication.
    pub user: String,
    /// The resolved args; not in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<RequestArg>,
    /// When the request was created.
    #[serde(rename = "createdAt")]
    pub created_at: UtcTime,
    /// When the request started to run; null before.
    #[serde(rename = "startedAt")]
    pub started_at: Option<UtcTime>,
    /// When the request ended; null before.
    #[serde(rename = "finishedAt")]
    pub finished_at: Option<UtcTime>,
    /// The job chain; not in lists or in the response to a POST.
    #[serde(rename = "JobChain", default, skip_serializing_if = "Option::is_none")]
    pub job_chain: Option<Box<JobChain>>,
    /// The number of jobs.
    #[serde(rename = "totalJobs")]
    pub total_jobs: u64,
    /// The number of complete jobs.
    #[serde(rename = "finishedJobs")]
    pub finished_jobs: u64,
    /// The URL of the node that runs the request; omitted while none does.
    #[serde(rename = "jrURL", default, skip_serializing_if = "String::is_empty")]
    pub jr_url: String,
}

/// One arg of a request. Field names are capitalised, and all fields are always present.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "PascalCase")]
pub struct RequestArg {
    /// The position among the args of the same kind, counted from 0; always 0 in the request list.
    pub pos: u64,
    /// The arg's name.
    pub name: String,
    /// The description from the spec.
    pub desc: String,
    /// Whether callers must, may or cannot set the arg.
    #[serde(rename = "Type")]
    pub kind: ArgKind,
    /// Whether the caller set the arg.
    pub given: bool,
    /// The default from the spec: a string for optional args, null for others.
    pub default: Value,
    /// The value that the jobs receive; null in the request list.
    pub value: Value,
}

/// Whether callers must, may or cannot set an arg.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ArgKind {
    /// Callers must set the arg.
    Required,
    /// Callers may set the arg. Otherwise it has its default.
    Optional,
    /// The spec sets the arg. Callers cannot.
    Static,
}

impl fmt::Display for ArgKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Required => "required",
            Self::Optional => "optional",
            Self::Static => "static",
        })
    }
}
