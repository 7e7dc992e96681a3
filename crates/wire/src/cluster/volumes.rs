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
    /// The revision of the transfer that runs now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfer: Option<u64>,
    /// The revision of the transfer that has brought the data to this cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub imported: Option<u64>,
}

impl VolumeEntry {
    /// The state in lists.
    pub fn activity(&self) -> &'static str {
        if self.transfer.is_some() { "copying" } else { self.state.name() }
    }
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

/// The body of `POST /cluster/v1/volumes/{name}/transfer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(deny_unknown_fields)]
pub struct VolumeTransferStart {
    /// The direction of the data.
    pub kind: VolumeTransferKind,
    /// The new cell: for `move` and `create`, and for the import of a lost volume.
    pub cell: Option<String>,
    /// A random number, which keeps other callers from the sessions.
    pub ticket: u64,
    /// Gives the files of an archive from another program to the user of host processes. That is the default if only
    /// LRPs without an image mount the volume.
    #[serde(default)]
    pub for_host: bool,
}

impl VolumeTransferStart {
    /// A body without further options.
    pub fn new(kind: VolumeTransferKind, cell: Option<String>, ticket: u64) -> Self {
        Self { kind, cell, ticket, for_host: false }
    }
}

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[serde(rename_all = "snake_case")]
pub enum VolumeTransferKind {
    /// From the volume to the caller.
    Export,
    /// The same, while work may use the volume.
    LiveExport,
    /// From the caller to the volume, whose data it replaces.
    Import,
    /// Through the caller to another cell.
    Move,
    /// An import that creates the volume. A failure leaves none, unless another caller has asked for it meanwhile.
    Create,
}

/// The exec sessions of a transfer. Each responds with 404 until its cell has opened it. The end of either cancels the
/// transfer, unless `imported` of the volume has its revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct VolumeTransferStarted {
    /// Identifies the transfer.
    pub revision: u64,
    /// The session whose output is a tar archive.
    pub sender: Option<String>,
    /// The session whose input is a tar archive.
    pub receiver: Option<String>,
}

/// The data of `lrp_volume_left`: a single instance has moved, and starts without the data in its own volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeLeftEvent {
    /// When it moved.
    pub at: Option<crate::spin_cycle::UtcTime>,
    /// The guid of its LRP.
    pub process_guid: String,
    /// The volume, which stays until somebody removes it.
    pub volume: String,
    /// The cell that has the volume.
    pub cell_id: String,
}
