//! The findings of the linter.

use std::{fmt, sync::Arc};

use super::Rule;

/// A place in a file, both counted from 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub line: u64,
    /// In characters.
    pub column: u64,
}

impl Position {
    /// Returns the line and the column, both counted from 1, of the position just after `text`.
    pub fn after(text: &str) -> Self {
        let line_start = text.rfind('\n').map_or(0, |end| end + 1);
        let lines_before = text.bytes().filter(|byte| *byte == b'\n').count();
        let columns_before = text[line_start..].chars().count();
        Self { line: lines_before as u64 + 1, column: columns_before as u64 + 1 }
    }
}

/// A problem in a spec file. With an error no spec can be used, with a warning all can.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Finding {
    pub level: Level,
    /// The rule that is broken.
    pub rule: Rule,
    /// The path as the caller gave it.
    pub file: Arc<str>,
    /// `None` if the place is unknown.
    pub at: Option<Position>,
    /// The sequence it concerns, if any.
    pub sequence: Option<Arc<str>>,
    /// The node of the sequence it concerns, if any.
    pub node: Option<Arc<str>>,
    /// The problem and the remedy.
    pub message: String,
}

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Probably a mistake, but the spec can be used.
    Warning,
    Error,
}

impl Finding {
    /// The word for [`Self::node`].
    pub fn kind_of_node(&self) -> &'static str {
        if self.rule >= Rule::P1 { "step" } else { "node" }
    }

    pub fn is_error(&self) -> bool {
        self.level == Level::Error
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if let Some(at) = self.at {
            write!(f, ":{}:{}", at.line, at.column)?;
        }
        if let Some(sequence) = &self.sequence {
            write!(f, ": {sequence}")?;
        }
        if let Some(node) = &self.node {
            write!(f, ": {} {node}", self.kind_of_node())?;
        }
        write!(f, ": {} [{}]", self.message, self.rule)
    }
}
