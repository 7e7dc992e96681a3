//! Cells: the nodes that host instances and tasks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A cell that the cluster can reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Cell {
    /// The cell's id, such as `cell-1` for node 1.
    pub cell_id: String,
    /// The cell's zone. The auction spreads the instances of an LRP over zones.
    pub zone: String,
    /// The cell's whole capacity, used or not.
    pub capacity: CellCapacity,
    /// The rootfses that the cell provides, by the scheme of their URL; an empty list stands for all of a
    /// scheme.
    pub rootfs_providers: BTreeMap<String, Vec<String>>,
}

/// The size of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CellCapacity {
    /// Memory in MiB.
    pub memory_mb: u64,
    /// Disk in MiB.
    pub disk_mb: u64,
    /// The most instances and tasks at a time.
    pub containers: u64,
}
