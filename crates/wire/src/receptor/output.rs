//! The output of instances.

use serde::{Deserialize, Serialize};

use crate::spin_cycle::UtcTime;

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
