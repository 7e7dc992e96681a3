//! Cells: their capacity, and the instances and tasks that use it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{InstanceUse, MachineKind};
use crate::{
    IMAGE_SCHEME,
    receptor::{ActualLrpState, CellCapacity},
    spin_cycle::UtcTime,
};

/// One element of the body of `GET /cluster/v1/cells`, which is ordered by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CellStatus {
    /// The cell's id, the same as under `/v1`.
    pub cell_id: String,
    /// The cell's node.
    pub node: u64,
    /// The cell's zone. The auction spreads the instances of an LRP over zones.
    pub zone: String,
    /// Whether the cell takes work.
    pub state: CellState,
    /// The cell's whole capacity.
    pub capacity: CellCapacity,
    /// The capacity that instances and tasks have reserved.
    pub used: CellCapacity,
    /// The number of instances.
    pub instances: u64,
    /// The number of tasks.
    pub tasks: u64,
    /// The rootfses that the cell provides, by the scheme of their URL; an empty list stands for all of a
    /// scheme.
    pub rootfs_providers: BTreeMap<String, Vec<String>>,
    /// The isolation of the cell's processes.
    #[serde(flatten)]
    pub isolation: CellIsolation,
    /// The last restart of the cell's node, unless the cluster had replaced the instances by then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted: Option<CellRestart>,
    /// The machine's name; absent from nodes of older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Whether the machine is a server or a worker; absent from nodes of older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<MachineKind>,
    /// Whether the cell takes only work whose `where` names one of its labels; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reserved: bool,
    /// The machine's labels; absent if it has none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl CellStatus {
    /// Whether the cell runs containers from images.
    pub fn runs_images(&self) -> bool {
        self.rootfs_providers.contains_key(IMAGE_SCHEME)
    }
}

/// A restart of a cell's node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CellRestart {
    /// When the cell was back.
    pub at: UtcTime,
    /// The number of instances and tasks that continued.
    pub kept: u32,
    /// The number of instances and tasks that did not continue.
    pub lost: u32,
}

/// The isolation of a cell's processes from the machine, and the limits of their resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CellIsolation {
    /// Whether each instance and task has its own network with nothing but loopback. Otherwise they share the
    /// machine's network.
    pub own_network: bool,
    /// The resources that the cell does not limit, by name.
    pub unlimited: Vec<Unlimited>,
}

/// A resource that a cell does not limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Unlimited {
    /// The resource: `memory` or `cpu`.
    pub limit: String,
    /// Why the cell does not limit it.
    pub reason: String,
}

/// The body of `GET /cluster/v1/cells/{cell_id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CellDetail {
    /// The cell, as in the list.
    #[serde(flatten)]
    pub status: CellStatus,
    /// The cell's instances, by guid and index.
    pub hosted: Vec<HostedInstance>,
    /// The cell's tasks, by guid.
    pub task_guids: Vec<String>,
}

/// An instance on a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct HostedInstance {
    /// The guid of the desired LRP.
    pub process_guid: String,
    /// The instance's index.
    pub index: u32,
    /// The instance's state.
    pub state: ActualLrpState,
    /// When the instance entered this state, in Unix nanoseconds.
    pub since: i64,
    /// Whether the instance stops as soon as its replacement runs.
    pub evacuating: bool,
    /// Why no cell was found for the replacement; empty if one was found or none is needed.
    #[serde(default)]
    pub replacement_error: String,
    /// Whether the cell is stopping the instance.
    pub stopping: bool,
    /// The memory and CPU time that the instance uses; null if the cell did not respond.
    #[serde(default)]
    pub usage: Option<InstanceUse>,
    /// Whether a volume or the field `cell` pins the instance to this cell, so that it stays during a drain;
    /// absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pinned: bool,
}

/// Whether a cell takes work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum CellState {
    /// The cell takes work.
    Open,
    /// The cell sends no heartbeats. Its instances and tasks are placed elsewhere.
    Silent,
    /// The cell's node is drained. Each instance runs until its replacement does.
    Evacuating,
    /// The cell's node restarts, and its instances and tasks continue.
    Away,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

impl CellState {
    /// The word in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Silent => "silent",
            Self::Evacuating => "evacuating",
            Self::Away => "away",
            Self::Unknown => "unknown",
        }
    }
}
