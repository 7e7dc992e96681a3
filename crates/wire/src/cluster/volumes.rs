//! Volumes: directories on one cell that outlive instances.

use serde::{Deserialize, Serialize};

/// The body of `GET /cluster/v1/volumes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VolumeList {
    /// All volumes, by name.
    pub volumes: Vec<VolumeEntry>,
}

/// A volume, and the work that mounts it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct VolumeEntry {
    /// The volume's name.
    pub name: String,
    /// The id of the cell that has its directory, such as `cell-2`.
    pub cell: String,
    /// The name of the cell's machine; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell_name: Option<String>,
    /// The volume's state.
    pub state: VolumeState,
    /// The guids of the LRPs that mount it, in order.
    pub lrps: Vec<String>,
    /// The guids of the unfinished tasks that mount it, in order.
    pub tasks: Vec<String>,
    /// The ids of the requests with a running step or a workspace that mounts it, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub requests: Vec<String>,
}

/// The state of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum VolumeState {
    /// Nothing has mounted it yet. The cell creates the directory at the first use.
    New,
    /// It has been mounted. From now on, a missing directory is an error.
    Used,
    /// Its cell has not deleted the directory yet.
    Removing,
    /// Its node was removed from the cluster. The volume can only be moved or removed.
    Lost,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

impl VolumeState {
    /// The word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Used => "used",
            Self::Removing => "removing",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }
}

/// The body of `PUT /cluster/v1/volumes/{name}` and of `POST /cluster/v1/volumes/{name}/move`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct VolumeLocation {
    /// The id of a cell, such as `cell-2`.
    pub cell: String,
}
