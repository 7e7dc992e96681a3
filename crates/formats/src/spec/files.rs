//! The files of a directory of specs, as they were read.

use crate::text_file::ParseError;

/// The files of a directory of workflow specs, as they were read.
#[derive(Debug, Default)]
pub struct SpecFiles {
    /// The spec files, sorted by path.
    pub files: Vec<SpecFile>,
    /// The paths of all other files, hidden ones apart.
    pub passed_over: Vec<String>,
}

/// The path within the directory, and the text or the reason why it cannot be read.
pub type SpecFile = (String, Result<String, ParseError>);
