//! Tasks: their manifests and states.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Action, Container, EgressRule, EnvironmentVariable, Extras, File, Mount, Network, Selector, null_is_empty,
};

/// The manifest of a task, which is also the body of `POST /v1/tasks`.
///
/// Numbers are as wide as a caller may send them. The cluster refuses those that it cannot store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TaskCreate {
    /// The action that the task runs.
    pub action: Option<Action>,
    /// Any string of the caller, at most 10,240 bytes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub annotation: String,
    /// The URL that the cluster calls when the task has ended; empty for none.
    pub completion_callback_url: String,
    /// The task's CPU share when tasks and instances compete for CPU, from 0 to 100.
    pub cpu_weight: u64,
    /// The disk space to reserve at placement, in MiB. With the setting `diego_fields`, it is also a limit.
    pub disk_mb: i64,
    /// The domain that the task belongs to.
    pub domain: String,
    /// Diego's name for the stream of output. It has no effect: Capstan records output also without it.
    pub log_guid: String,
    /// The source that lines of output name; empty stands for `LOG`.
    pub log_source: String,
    /// Diego's name for the metrics. It has no effect.
    pub metrics_guid: String,
    /// In MiB; 0 is unlimited.
    pub memory_mb: i64,
    /// The file whose content becomes the result; empty for no result.
    pub result_file: String,
    /// Unique among the tasks of all domains.
    pub task_guid: String,
    /// The URL of the root file system: `preloaded:NAME`, or another scheme that a node offers.
    pub rootfs: String,
    /// Diego's flag for containers without a user namespace. It has no effect.
    pub privileged: bool,
    /// Environment variables of every process of the task.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub env: Vec<EnvironmentVariable>,
    /// Names of secrets by environment variable. Every process of the task gets their values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// Names of secrets by file name. The files are in memory, under `$CAPSTAN_SECRETS`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "null_is_empty")]
    pub secret_files: BTreeMap<String, String>,
    /// Diego's rules for outgoing connections. They need the setting `diego_fields`, unlike `egress`.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub egress_rules: Vec<EgressRule>,
    /// Overrides the defaults of the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
    /// The network that the container joins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// Directories of the node that keep their content.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub volumes: Vec<Mount>,
    /// Files that the node writes before each start.
    #[serde(skip_serializing_if = "Vec::is_empty", deserialize_with = "null_is_empty")]
    pub files: Vec<File>,
    /// Diego's name for `node`. Responses have this field, with an id such as `cell-2`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cell: String,
    /// The labels that a node must have, such as `{role: db}`. A list means any of its values.
    #[serde(
        rename = "where",
        skip_serializing_if = "Selector::is_empty",
        deserialize_with = "null_is_empty"
    )]
    pub selector: Selector,
}

/// A task in a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Task {
    /// The manifest without its egress rules, which come last in a response.
    #[serde(flatten)]
    pub manifest: TaskCreate,
    /// Its further fields.
    #[serde(flatten)]
    pub extras: Extras,
    /// The cell that runs the task; empty unless the task runs.
    pub cell_id: String,
    /// When the task was created, in Unix nanoseconds.
    pub created_at: i64,
    /// Whether the task has failed.
    pub failed: bool,
    /// Why the task has failed; empty if it has not.
    pub failure_reason: String,
    /// The content of the result file.
    pub result: String,
    /// The task's state.
    pub state: TaskState,
    /// The egress rules of the manifest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub egress_rules: Vec<EgressRule>,
}

/// The state of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "UPPERCASE")]
pub enum TaskState {
    /// The task waits for a cell.
    Pending,
    /// A cell runs the task.
    Running,
    /// The task has ended, and its result can be read.
    Completed,
    /// The cluster calls the task's callback.
    Resolving,
    /// A state that this version of the binary does not know.
    #[serde(other)]
    Invalid,
}
