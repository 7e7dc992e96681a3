//! Actions: the tree of steps that an instance or a task runs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::null_is_empty;

/// One action. The field that is set names its kind. If several fields are set, the first counts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Action {
    /// Fetches an archive and unpacks it into the instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub download: Option<Download>,
    /// Sends a file out of the instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload: Option<Upload>,
    /// Runs a process until it exits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<Run>,
    /// Cancels the inner action after a time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Timeout>,
    /// Writes messages to the output when the inner action starts and ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub emit_progress: Option<EmitProgress>,
    /// Succeeds even if the inner action fails.
    #[serde(rename = "try", skip_serializing_if = "Option::is_none")]
    pub try_: Option<Try>,
    /// Runs all actions at once and waits for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parallel: Option<List>,
    /// Runs one action after the other, up to the first that fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<List>,
    /// Runs all actions at once. When one of them ends, it cancels the others and fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub codependent: Option<List>,
}

/// A download of an archive into the instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Download {
    /// The archive's name in the output. If it is empty, the output does not mention the download.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub artifact: String,
    /// The URL of a tgz or zip archive.
    pub from: String,
    /// A directory in the instance.
    pub to: String,
    /// The key under which the node keeps the archive for later downloads. If it is empty, the node keeps
    /// nothing.
    pub cache_key: String,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
    /// The owner of the unpacked files.
    pub user: String,
    /// `sha256:` and the archive's hash in hex. The download fails if the archive has another one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub checksum: String,
    /// Headers of the HTTP request. `${NAME}` in a value stands for the variable `NAME` of `secrets`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_is_empty")]
    pub headers: BTreeMap<String, String>,
}

/// An upload of a file from the instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Upload {
    /// The file's name in the output. If it is empty, the output does not mention the upload.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub artifact: String,
    /// A file in the instance.
    pub from: String,
    /// The URL that receives the file with a POST.
    pub to: String,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
    /// The user who reads the file.
    pub user: String,
}

/// A process that runs until it exits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Run {
    /// The path of the executable.
    pub path: String,
    /// The program's arguments.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub args: Vec<String>,
    /// The working directory. If it is empty, the process starts in the instance's own directory.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub dir: String,
    /// Environment variables, in addition to those of the instance.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub env: Vec<EnvironmentVariable>,
    /// The resource limits of the process. Without them, those of the node apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_limits: Option<ResourceLimits>,
    /// The user who owns the process.
    pub user: String,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
}

/// Resource limits of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ResourceLimits {
    /// The most open files. Without this field, the node's own limit applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nofile: Option<u64>,
}

/// A time limit for an inner action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Timeout {
    /// The inner action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<Box<Action>>,
    /// The time limit in nanoseconds.
    #[serde(rename = "timeout")]
    pub timeout_ns: i64,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
}

/// Messages about the start and the end of an inner action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct EmitProgress {
    /// The inner action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<Box<Action>>,
    /// The message before the inner action starts.
    pub start_message: String,
    /// The message after the inner action has succeeded.
    pub success_message: String,
    /// The message after the inner action has failed. The cause follows it.
    pub failure_message_prefix: String,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
}

/// An inner action whose failure does not matter.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Try {
    /// The inner action.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub action: Option<Box<Action>>,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
}

/// A list of actions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct List {
    /// The actions. Only a list that does not count may hold a null: see [`Action`].
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub actions: Vec<Option<Action>>,
    /// Names the source of the output.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_source: String,
}

/// An environment variable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct EnvironmentVariable {
    /// The name: not empty, and without `=`.
    pub name: String,
    /// The value: any string without a NUL.
    pub value: String,
}
