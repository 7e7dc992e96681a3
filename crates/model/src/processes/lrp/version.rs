//! The versions of an LRP.
//!
//! An LRP gets versions when its owner applies a manifest, or updates it. Until then all its instances have
//! [`FIRST`], and no version is stored.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::definition::Definition;
use crate::{machine::encoding::added, time::Timestamp};

/// The number of an LRP's first version. A record without a stored version has it too.
pub const FIRST: u32 = 1;
/// The number of versions that are kept, beside those that still run.
pub const KEPT: usize = 10;
/// From cluster version 6 on, failed versions displace none of so many that were complete.
pub const COMPLETE_KEPT: usize = 3;

/// Everything that a new version can change. The stored form: a released field is never moved, changed or
/// removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LrpVersion {
    pub definition: Arc<Definition>,
    /// Replaces the monitor of the definition.
    pub health: Option<Health>,
    /// The log time of its creation.
    pub at: Timestamp,
    /// The caller that created it; empty without authentication.
    pub by: Arc<str>,
    /// Whether an update to it was ever complete, with at least one instance.
    pub was_complete: bool,
    /// The owner's name for it; may be empty. Another label alone makes no new version.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub label: Arc<str>,
}

/// A check that the cell itself makes. New variants go at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// A GET of this path responds with a status from 200 to 399.
    Http { port: u16, path: Arc<str> },
    /// The port accepts connections.
    Tcp { port: u16 },
    /// A program in the instance exits with 0.
    Command {
        /// Empty if there is no check at all, not even that of the image.
        command: Vec<Arc<str>>,
        every_ms: u64,
        timeout_ms: u64,
        /// The failed runs in a row after which a healthy instance counts as crashed; at least 1.
        retries: u32,
    },
}

impl Health {
    /// The defaults of [`Health::Command`].
    pub const EVERY_MS: u64 = 10_000;
    pub const TIMEOUT_MS: u64 = 30_000;
    pub const RETRIES: u32 = 3;
}

/// The parts of a version that a cell needs to run an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub definition: Arc<Definition>,
    pub health: Option<Health>,
}

impl Program {
    /// Sorts the environment by name. The sort is stable, because the last value of a repeated name counts.
    pub(super) fn with_sorted_env(mut self) -> Self {
        Arc::make_mut(&mut self.definition).env.sort_by(|a, b| a.name.cmp(&b.name));
        self
    }
}
