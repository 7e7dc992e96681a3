//! The output of instances.

use serde::{Deserialize, Serialize};

use crate::{legacy, spin_cycle::UtcTime};

/// One line of `GET /v1/actual_lrps/{process_guid}/index/{index}/logs`: a JSON object on a line of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct OutputLine {
    /// When the line was written, by the clock of the cell.
    pub at: UtcTime,
    /// The stream that the instance wrote to.
    pub stream: OutputStream,
    /// The `log_source` of the action that wrote the line.
    pub source: String,
    /// The line without its end.
    pub text: String,
    /// The version of the LRP that the instance ran; absent for tasks, and before cluster version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// The event that the cell reports with this line. Only lines with a `version` have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<OutputEvent>,
}

/// An event of an instance. The instance itself cannot write one, whatever it prints.
// Cells store this JSON, so released names never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum OutputEvent {
    /// The cell begins to create the instance.
    Creating,
    /// The cell has created it.
    Created,
    /// One of its processes has exited.
    Exited {
        /// The exit code, or 128 plus the number of the signal.
        status: i32,
    },
    /// Its health check keeps failing, and has not passed yet.
    CheckFailed {
        /// The first line of the check's output or error.
        reason: String,
    },
    /// An event of a later release.
    #[serde(other)]
    Unknown,
}

impl OutputLine {
    /// The event of the line. For a line without a version, it is inferred from the text.
    pub fn event_or_inferred(&self) -> Option<OutputEvent> {
        if self.version.is_some() { self.event.clone() } else { legacy::output::event(&self.text) }
    }
}

/// The streams of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum OutputStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl OutputStream {
    /// The name in JSON and in queries.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}
