//! The output of instances, as nodes exchange it. Nodes of all releases read these types, so released fields
//! and variants never change.

use capstan_model::{
    processes::lrp::{actual::ActualKey, guid::Guid},
    time::Timestamp,
};
use capstan_types::receptor as wire;
use capstan_ui::parts::plain;
use regex_lite::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

/// The longest pattern of a search.
const PATTERN_BYTES_MAX: usize = 256;
/// The largest compiled pattern. Matching takes time in proportion to this size and that of the line.
const COMPILED_BYTES_MAX: usize = 64 * 1024;

/// Selects lines that the instances of one index of an LRP, or a task, wrote on a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadOutput {
    pub key: ActualKey,
    pub from: OutputFrom,
    /// `None` selects both.
    pub stream: Option<OutputStream>,
    /// Only lines that match this [`OutputPattern`]; `tail` counts these. It travels beside the released fields,
    /// in an RPC of its own, so that an older node refuses it instead of ignoring it.
    #[serde(skip)]
    pub grep: Option<String>,
    /// Leaves out the lines of other versions. It also travels beside the released fields.
    #[serde(skip)]
    pub version: Option<u32>,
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

/// A regular expression that selects lines.
#[derive(Debug)]
pub enum OutputPattern {
    /// A pattern without special characters, which is found many times faster.
    Literal(String),
    Regex(Regex),
}

/// An invalid search pattern. The message completes a sentence that begins with the pattern.
#[derive(Debug, thiserror::Error)]
pub enum PatternError {
    #[error("is longer than {PATTERN_BYTES_MAX} bytes")]
    TooLong,
    #[error("is not a valid regular expression: {0}")]
    Invalid(regex_lite::Error),
}

impl OutputPattern {
    /// # Errors
    /// The pattern is invalid or too large.
    pub fn new(pattern: &str) -> Result<Self, PatternError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(PatternError::TooLong);
        }
        if !pattern.contains(|c| r"\.+*?()|[]{}^$".contains(c)) {
            return Ok(Self::Literal(pattern.to_owned()));
        }
        let built = RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build();
        built.map(Self::Regex).map_err(PatternError::Invalid)
    }

    /// Whether a line matches, either as it is or without its colour codes.
    pub fn is_match(&self, line: &str) -> bool {
        if self.is_in(line) {
            return true;
        }
        let has_escapes = line.contains('\x1b');
        has_escapes && self.is_in(&plain(line))
    }

    fn is_in(&self, line: &str) -> bool {
        match self {
            Self::Literal(literal) => line.contains(literal.as_str()),
            Self::Regex(regex) => regex.is_match(line),
        }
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

/// A position between two lines of an instance's output, valid only on the node that stores them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputPlace {
    /// The number of the file.
    pub file: u64,
    /// In bytes, from the beginning of the file.
    pub offset: u64,
}

/// One page of the output of an instance or a task.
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

/// One line of the output of an instance or a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLine {
    /// By the clock of the cell.
    pub at: Timestamp,
    pub stream: OutputStream,
    /// The part of the instance that wrote the line, such as `APP`.
    pub source: String,
    /// The line without its end.
    pub text: String,
    /// As in [`wire::OutputLine`]. This field and the next travel beside the released ones.
    #[serde(skip)]
    pub version: Option<u32>,
    #[serde(skip)]
    pub event: Option<wire::OutputEvent>,
}

/// The standard stream to which a process wrote.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_across_colours() {
        let line = "\x1b[1;31m\x1b[Kerror\x1b(B\x1b[0m: boom";
        let matches = ["error: boom", "^error", "31m", "errorm"]
            .map(|text| OutputPattern::new(text).unwrap().is_match(line));
        assert_eq!(matches, [true, true, true, false]);
    }
}
