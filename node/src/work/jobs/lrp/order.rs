//! The order of an `lrp/…` job, as stored with the job.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The operation of an LRP job. Bodies are stored as the text to send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum LrpOrder {
    /// Creates an LRP. If the same one exists, changes its instances, routes and annotation.
    Desire {
        /// The JSON of the body.
        lrp: String,
    },
    /// Changes an LRP.
    Update {
        process_guid: String,
        /// The JSON of the body.
        update: String,
    },
    /// Waits until all instances of an LRP run.
    WaitRunning {
        process_guid: String,
        timeout_ms: u64,
        /// The time for which the same instances must run; `None` is the default.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stable_ms: Option<u64>,
        on_failure: OnFailure,
    },
    /// Removes an LRP, and waits until its instances have stopped.
    Delete { process_guid: String, timeout_ms: u64 },
    /// Creates an LRP, or updates it to a new version, and waits for the end of the update.
    Apply {
        /// The JSON of the body.
        lrp: String,
        timeout_ms: u64,
    },
}

/// The fate of an LRP whose instances do not run in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OnFailure {
    /// The LRP stays.
    Keep,
    /// The job removes the LRP.
    Delete,
}

impl LrpOrder {
    pub(super) fn wait_max(&self) -> Duration {
        match self {
            Self::Desire { .. } | Self::Update { .. } => Duration::ZERO,
            Self::WaitRunning { timeout_ms, .. }
            | Self::Delete { timeout_ms, .. }
            | Self::Apply { timeout_ms, .. } => Duration::from_millis(*timeout_ms),
        }
    }
}
