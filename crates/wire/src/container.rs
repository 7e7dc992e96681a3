//! The fields of a manifest that describe a container, its network, its volumes and its files.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Overrides the defaults of an image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Container {
    /// Replaces the image's `ENTRYPOINT`. The image's `CMD` is not used then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's `CMD`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub args: Option<Vec<String>>,
    /// `USER` or `USER:GROUP`, by name or id. The default is the image's user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// The working directory. The default is that of the image.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub dir: String,
    /// The host name. The default is the name of the LRP or task.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub hostname: String,
    /// Whether a small init process runs as process 1, forwards signals and reaps orphans.
    #[serde(skip_serializing_if = "is_false")]
    pub init: bool,
    /// Whether the root file system is read-only.
    #[serde(skip_serializing_if = "is_false")]
    pub read_only: bool,
    /// Directories in memory, each `PATH` or `PATH:OPTIONS`, such as `/tmp:size=64m,mode=1777`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tmpfs: Vec<String>,
    /// The size of `/dev/shm` in MiB. The default is 64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shm_mb: Option<u32>,
    /// Resource limits by name, such as `nofile`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Capabilities beside the usual ones, such as `NET_ADMIN`. They apply only inside the container.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_add: Vec<String>,
    /// Capabilities to remove, or `ALL`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cap_drop: Vec<String>,
    /// Whether setuid programs and file capabilities have no effect.
    #[serde(skip_serializing_if = "is_false")]
    pub no_new_privileges: bool,
    /// The signal that stops the container, such as `SIGINT`. The default is that of the image, or `SIGTERM`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    /// Whether standard input stays open, so that a shell does not exit.
    #[serde(skip_serializing_if = "is_false")]
    pub stdin: bool,
}

/// A resource limit. -1 is unlimited. The node lowers a value that is above its own limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    /// The limit that applies.
    pub soft: i64,
    /// The value up to which a process may raise it.
    pub hard: i64,
}

/// Membership in a network. Its containers reach each other by name, on any port and across nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Network {
    /// The name of the network. It exists as long as it has members.
    pub name: String,
    /// Host names of the LRP in this network, beside its `process_guid`. A task has none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// A directory of the node that outlives the instance: exactly one of `name` and `host`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Mount {
    /// The name of a volume. It pins the LRP or task to the volume's node.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// A path of the node, at or below one in its setting `cell.folders`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// An absolute path in the container. For a host process, a symlink relative to its working directory.
    pub path: String,
    /// Whether the container may only read it.
    #[serde(skip_serializing_if = "is_false")]
    pub read_only: bool,
}

/// A file that the node writes before each start. At or below the path of a volume it is copied into the
/// volume, unless the volume already got this content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct File {
    /// An absolute path in the container. For a host process, a path relative to its working directory.
    pub path: String,
    /// The content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The content in base64, instead of `text`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// The permissions in octal, such as `"0755"`. The default is `"0644"`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mode: String,
}

fn is_false(value: &bool) -> bool {
    !value
}
