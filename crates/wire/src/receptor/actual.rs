//! Actual LRPs: the instances of desired ones.

use crate::null_is_empty;
use serde::{Deserialize, Serialize};

use super::ModificationTag;

/// One instance, or an index that waits for one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ActualLrp {
    /// The guid of the desired LRP.
    pub process_guid: String,
    /// The instance's guid. Each start of the index gets a new one; empty unless claimed or running.
    pub instance_guid: String,
    /// The cell that runs the instance; empty unless claimed or running.
    pub cell_id: String,
    /// The domain of the desired LRP.
    pub domain: String,
    /// The instance's index, counted from 0.
    pub index: u32,
    /// The host under which callers reach the instance; empty unless running.
    pub address: String,
    /// The instance's ports; null without any.
    #[serde(deserialize_with = "null_is_empty", serialize_with = "empty_is_null")]
    #[cfg_attr(feature = "schemas", schemars(with = "Option<Vec<PortMapping>>"))]
    pub ports: Vec<PortMapping>,
    /// The instance's state.
    pub state: ActualLrpState,
    /// Crashes in a row. Five minutes of running reset the count.
    pub crash_count: u32,
    /// The reason of the last crash.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub crash_reason: String,
    /// Why the index has no cell.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub placement_error: String,
    /// When the state began, in Unix nanoseconds.
    pub since: i64,
    /// Whether the instance stops as soon as its replacement runs, because its cell is drained.
    pub evacuating: bool,
    /// Shows which of two copies is newer.
    pub modification_tag: ModificationTag,
}

/// A port of an instance, and the port that leads to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct PortMapping {
    /// The port that the manifest names.
    pub container_port: u16,
    /// The port of the cell, for callers.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub host_port: u16,
}

/// The state of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "UPPERCASE")]
pub enum ActualLrpState {
    /// The index waits for a cell.
    Unclaimed,
    /// A cell starts the instance.
    Claimed,
    /// The instance runs and is healthy.
    Running,
    /// The instance has crashed and waits for its restart.
    Crashed,
    /// A state that this version of the client does not know.
    #[serde(other)]
    Invalid,
}

fn empty_is_null<S: serde::Serializer>(ports: &[PortMapping], serializer: S) -> Result<S::Ok, S::Error> {
    if ports.is_empty() { serializer.serialize_none() } else { ports.serialize(serializer) }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature serde asks for")]
fn is_zero(port: &u16) -> bool {
    *port == 0
}
