//! Reads the configuration file, in TOML. Errors name the place in the file.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use capstan_formats::text_file::{self, ParseError};

use super::{parse_message, place::SourceLocation, settings::Settings};

/// Why the node's TOML configuration file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// Some of its bytes are not text.
    #[error("{}: {malformed}", path.display())]
    NoText { path: PathBuf, malformed: ParseError },
    /// It is not TOML, or has an unknown setting.
    #[error("{}:{place} {message}", path.display())]
    Parse { path: PathBuf, place: SourceLocation, message: String },
}

impl Settings {
    /// Reads and parses a file.
    pub fn read(path: &Path) -> Result<Self, FileError> {
        Self::parse(&Self::text_of(path)?, path)
    }

    /// The text of a file, in any encoding that [`text_file::decode`] knows.
    pub fn text_of(path: &Path) -> Result<String, FileError> {
        let bytes = fs::read(path).map_err(|source| FileError::Read { path: path.to_owned(), source })?;
        text_file::decode(&bytes).map_err(|malformed| FileError::NoText { path: path.to_owned(), malformed })
    }

    /// Parses the text of a file; `path` is for messages.
    pub fn parse(text: &str, path: &Path) -> Result<Self, FileError> {
        toml::from_str(text).map_err(|error| FileError::Parse {
            path: path.to_owned(),
            place: SourceLocation::of(text, error.span().map_or(0, |span| span.start)),
            message: parse_message::plain(error.message()),
        })
    }
}
