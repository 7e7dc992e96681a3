//! Why an LRP's instances run where they do, and which cells could take one more.

use serde::{Deserialize, Serialize};

use super::{CellIsolation, ImagePull, InstanceUse, LrpUpdate};
use crate::{Mount, Network, Selector, receptor::ActualLrpState};

/// The body of `GET /cluster/v1/lrps/{process_guid}/explain`. All but `usage` and `pull` is from one state.
/// The call changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct LrpExplanation {
    /// The guid of the desired LRP.
    pub process_guid: String,
    /// The desired LRP's requirements; null after its deletion, while its last instances stop.
    pub desired: Option<ExplainedDesire>,
    /// All records of instances, by index. If an index has two, the evacuating one comes last.
    pub records: Vec<ExplainedRecord>,
    /// The placement of one more instance by an auction held now; null after the LRP's deletion, and with
    /// `everywhere`.
    pub one_more: Option<OneMore>,
    /// The last update; null if the LRP has no versions, because no manifest was applied to it.
    #[serde(default)]
    pub update: Option<LrpUpdate>,
    /// The names of its endpoints that work only over HTTP, because DNS cannot express them; absent if there
    /// are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub only_http: Vec<String>,
    /// Its routes in the ingress; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<super::IngressRoute>,
    /// The time of the node that responds, to compare with `since`; absent unless an instance has crashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub now: Option<crate::spin_cycle::UtcTime>,
    /// The fields that have no effect; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<super::UnenforcedField>,
}

/// The requirements of an LRP.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExplainedDesire {
    /// The desired number of instances.
    pub instances: u32,
    /// The rootfs that cells must provide.
    pub rootfs: String,
    /// The memory that each instance reserves, in MiB; 0 reserves none.
    pub memory_mb: u32,
    /// The disk space that each instance reserves, in MiB; 0 reserves none.
    pub disk_mb: u32,
    /// The only cell that may run it, because of a volume or the field `cell`; absent if any may.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinned_to: Option<String>,
    /// The volumes and paths of the cell that it mounts; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Mount>,
    /// The fixed ports that must be free on a cell, as in the manifest; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<String>,
    /// The network that its containers join; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// The labels that a cell must have, from `where` or `everywhere`; absent if there are none.
    #[serde(default, rename = "where", skip_serializing_if = "Selector::is_empty")]
    pub selector: Selector,
    /// Says that no machine has these labels, and lists those that exist; absent if one has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unmatched: Option<String>,
    /// The most instances on one cell; absent without a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_cell: Option<u32>,
    /// Whether it runs one instance on each matching cell; absent if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub everywhere: bool,
}

/// One record of an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ExplainedRecord {
    /// The instance's index.
    pub index: u32,
    /// The version of the LRP that the instance runs or will run; 1 for an LRP without versions.
    #[serde(default = "first_version")]
    pub version: u32,
    /// The instance's state.
    pub state: ActualLrpState,
    /// The instance's cell; null unless it is claimed or running.
    pub cell_id: Option<String>,
    /// The name of the cell's machine; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell_name: Option<String>,
    /// The cell's zone; null also if the cell no longer exists.
    pub zone: Option<String>,
    /// When the instance entered this state, in Unix nanoseconds.
    pub since: i64,
    /// The number of crashes in a row.
    pub crash_count: u32,
    /// The reason of the last crash; empty if there was none or it had no reason.
    pub crash_reason: String,
    /// The cause of that crash; absent unless the node was at fault.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash_cause: Option<super::CrashCause>,
    /// Why the last auction found no cell; empty unless the instance waits for one.
    pub placement_error: String,
    /// The same for programs; absent without an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement_cause: Option<super::PlacementError>,
    /// When the instance will be restarted, in Unix nanoseconds; null unless a crashed instance waits for it.
    pub restart_at: Option<i64>,
    /// Whether the instance stops as soon as its replacement runs.
    pub evacuating: bool,
    /// Whether the cell is stopping the instance.
    pub stopping: bool,
    /// Whether the instance has exited with 0 and is not restarted, because of `restart: on-failure`; absent if
    /// not. Its state stays `RUNNING`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub idle: bool,
    /// The memory and CPU time that the instance uses; null if it does not run, or its cell did not
    /// respond. If the index has two records, only the evacuating one has it. Only the first 100 cells are
    /// asked.
    #[serde(default)]
    pub usage: Option<InstanceUse>,
    /// The pull of the image that the instance waits for; absent if there is none, or its cell did not
    /// respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<ImagePull>,
}

/// The default for responses of older nodes, which know no versions.
fn first_version() -> u32 {
    1
}

/// Where the scheduler (the auction) would place one more instance of a long-running process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OneMore {
    /// The cell that would get the instance; null if none can take it.
    pub cell_id: Option<String>,
    /// Why no cell can take the instance, as in `placement_error`; empty if one can.
    pub placement_error: String,
    /// The verdict of each cell, by node. Of more than 100 cells, those that fit best, the best first.
    pub cells: Vec<CellVerdict>,
    /// The number of cells that `cells` leaves out; absent if it has all.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub more_cells: u64,
}

/// Whether one cell can take one more instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CellVerdict {
    /// The cell's id.
    pub cell_id: String,
    /// The name of the cell's machine; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell_name: Option<String>,
    /// The cell's zone.
    pub zone: String,
    /// The number of the LRP's instances in the zone.
    pub zone_instances: u32,
    /// The number of the LRP's instances on the cell.
    pub instances: u32,
    /// Whether the cell can take the instance.
    pub verdict: Verdict,
    /// The cell's score, lower is better; null if it cannot take the instance. The auction first prefers
    /// zones with fewer instances.
    pub score: Option<u64>,
    /// The resources that are short: `containers`, `disk`, `memory`, or a fixed port such as `port 5432`;
    /// empty unless the verdict is `full` or `port`.
    pub lacks: Vec<String>,
    /// The isolation that the cell offers to the instance.
    #[serde(flatten)]
    pub isolation: CellIsolation,
}

/// Whether a cell can take one more instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The cell can take it.
    Fits,
    /// The cell has too little capacity left.
    Full,
    /// The cell does not provide the rootfs.
    Rootfs,
    /// The cell sends no heartbeats.
    Silent,
    /// The cell's node is drained.
    Evacuating,
    /// The LRP is pinned to another cell.
    Pinned,
    /// Other work on the cell has one of the LRP's fixed ports.
    Port,
    /// The cell lacks a label that the LRP requires, or is reserved for other work.
    Labels,
    /// The cell has as many instances as `per_cell` allows.
    #[serde(rename = "per_cell")]
    PerCell,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}
