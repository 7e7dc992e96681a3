//! The output of instances, as nodes exchange it. Nodes of all releases read these types, so released fields
//! and variants never change.

use capstan_model::{
    lrp::{actual::ActualKey, guid::Guid},
    time::Timestamp,
};
use capstan_types::receptor as wire;
use serde::{Deserialize, Serialize};

/// Selects lines that the instances of one index of an LRP, or a task, wrote on a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutput {
    pub key: ActualKey,
    pub from: OutputFrom,
    /// `None` selects both.
    pub stream: Option<OutputStream>,
}

impl ReadOutput {
    /// Stands for the task with the guid of the key. No LRP has this index, so nodes of releases without the
    /// output of tasks respond that they have none.
    pub const TASK_INDEX: u32 = u32::MAX;

    /// The guid, if this selects the output of a task.
    pub fn task(&self) -> Option<&Guid> {
        (self.key.index == Self::TASK_INDEX).then_some(&self.key.guid)
    }
}

/// The start of a page of output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputFrom {
    /// The first line that fits both bounds.
    Lines {
        /// The earliest time of a line, by the clock of the cell.
        since: Option<Timestamp>,
        /// Only this many of the last lines.
        tail: Option<u64>,
    },
    /// The end of the page before.
    Place(OutputPlace),
}

/// A place between two lines, valid only on the cell that has them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPlace {
    /// The number of the file.
    pub file: u64,
    /// In bytes, from the beginning of the file.
    pub offset: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPage {
    /// The oldest first.
    pub lines: Vec<OutputLine>,
    /// The start of the next page.
    pub next: OutputPlace,
    /// Whether no line followed when the page was read.
    pub is_last: bool,
    /// Whether the cell has any output of the index.
    pub is_known: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLine {
    /// By the clock of the cell.
    pub at: Timestamp,
    pub stream: OutputStream,
    /// The part of the instance that wrote the line, such as `APP`.
    pub source: String,
    /// The line without its end.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

impl From<OutputStream> for wire::OutputStream {
    fn from(stream: OutputStream) -> Self {
        match stream {
            OutputStream::Stdout => Self::Stdout,
            OutputStream::Stderr => Self::Stderr,
        }
    }
}
