//! The facts behind the messages about instances and updates, for programs.
//!
//! From cluster version 5 on, rows store these types too. So never rename a field or a variant, and skip a new
//! field while it is unset.

use serde::{Deserialize, Serialize};

/// Why no cell takes an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PlacementError {
    /// What rules out the cells.
    pub kind: PlacementErrorKind,
    /// The resources that all suitable cells lack: `containers`, `disk` or `memory`.
    pub lacking: Vec<String>,
}

/// What rules out the cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PlacementErrorKind {
    /// No suitable cell has room.
    Resources,
    /// No machine with an open cell matches `where`, so more room would not help.
    Labels,
    /// Anything else, such as a pin, a port or the rootfs.
    #[serde(other)]
    Other,
}

impl PlacementError {
    /// `lacking` is empty unless the kind is [`PlacementErrorKind::Resources`].
    pub fn new(kind: PlacementErrorKind, lacking: Vec<String>) -> Self {
        Self { kind, lacking }
    }
}

/// The cause of a crash for which the node is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CrashCause {
    /// The node lacks the key of a secret.
    NoKey,
    /// A value that this version of the client does not know.
    #[serde(other)]
    Unknown,
}

/// The instance that has made an update fail, or holds it up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UpdateFailure {
    /// Its index.
    pub index: u32,
    /// Why it has no cell; null if it has crashed or is not healthy.
    pub placement: Option<PlacementError>,
    /// Whether it has no cell, and needs one while its old copy still runs.
    pub beside_old_copy: bool,
}

impl UpdateFailure {
    /// `has_old_copy` matters only with a placement error.
    pub fn new(index: u32, placement: Option<PlacementError>, has_old_copy: bool) -> Self {
        Self { index, beside_old_copy: has_old_copy && placement.is_some(), placement }
    }
}
