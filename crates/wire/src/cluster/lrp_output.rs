//! The merged output of the instances of an LRP.

use serde::{Deserialize, Serialize};

use crate::receptor::OutputLine;

/// One record of `GET /cluster/v1/lrps/{process_guid}/output`: a JSON object on a line of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum LrpOutputRecord {
    /// A line that an instance wrote.
    Line(InstanceLine),
    /// Lines of an index are missing, because one of its cells cannot be read.
    Unreadable {
        /// The index of the instance.
        index: u32,
        /// The node with the output.
        node: u64,
        /// The reason, which names the node.
        message: String,
    },
    /// A cell that was unreadable responds again.
    Readable {
        /// The index of the instance.
        index: u32,
        /// The node with the output.
        node: u64,
    },
    /// The LRP has more instances than one response merges.
    Truncated {
        /// The lowest index that is left out.
        next_index: u32,
    },
    /// With `follow`: the position after all records so far.
    Cursor {
        /// Resumes the stream at any server, as the parameter `cursor`.
        cursor: String,
    },
    /// A record of a later release, which readers skip.
    #[serde(other)]
    Unknown,
}

/// A line of output with its instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct InstanceLine {
    /// The index of the instance.
    pub index: u32,
    /// The node on which it wrote the line.
    pub node: u64,
    /// The line.
    #[serde(flatten)]
    pub line: OutputLine,
}
