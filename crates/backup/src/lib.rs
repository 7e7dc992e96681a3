//! Backups: one file with the rows of a cluster at one index.
//!
//! ```text
//! CAPSTAN BACKUP 1
//! {"cluster": …}                  a line of JSON, see Header
//! u32 length, u32 crc32c, zstd    frames, each with at most 1 MiB of content
//! …
//! ```
//!
//! The content of a frame begins with a byte for its kind:
//!
//! | kind | content |
//! |---|---|
//! | 1 | rows: `u32` length of the key, `u32` length of the value, key, value |
//! | 2 | the last frame: a [`Summary`] in postcard |
//! | 3 | the keys of secrets, in postcard; the first frame, unless the backup has no keys |
//!
//! A row may continue in the next frame. Numbers are little-endian. Each checksum continues that of the frame
//! before, and the first one that of the two lines.
//!
//! The last frame has the number of rows and their hash, so readers detect an interrupted transfer. The rows
//! have their stored form, so every later version of the binary can read them.
//!
//! In a restic repository, such a file is one part of a backup, beside images and volumes. [`index`] has that format.

#[cfg(feature = "fuzzing")]
pub mod fuzzing;

pub mod archive_check;
mod frame;
pub mod index;
mod read;
mod rows;
mod verify;
mod write;

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::{
    read::BackupReader,
    verify::{VerifiedBackup, verify},
    write::Writer,
};

/// The first line of a file.
pub const FIRST_LINE: &str = "CAPSTAN BACKUP 1";

/// Key and value, as the state engine stores them.
pub type Row = (Bytes, Bytes);

/// The facts about a backup that are known before its rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The id of the cluster, as 32 hexadecimal digits.
    pub cluster: String,
    /// The index of the last log entry in the backup.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Log time, in RFC 3339.
    pub time: String,
    /// The cluster version.
    pub version: u32,
    /// The version of the binary that wrote the backup, such as `0.2.0`.
    pub program: String,
    /// The node that wrote the backup.
    pub node: u64,
    /// The checksum of the live rows, as 32 hexadecimal digits.
    pub checksum: String,
}

/// The trailer of a backup file: the counts and the hash of its rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of rows of each table, by the first byte of their keys.
    pub rows: BTreeMap<u8, u64>,
    /// The XXH3-128 of all rows, with their lengths.
    pub hash: u128,
}

/// The bytes are not a complete backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("it is not a backup of Capstan")]
    NotABackup,
    /// A file of another tool, which may contain a backup.
    #[error("it is {form}: extract the backup first, with {command}")]
    Wrapped { form: &'static str, command: &'static str },
    #[error("it has format {found}, and this binary reads format 1: use a newer binary")]
    NewerFormat { found: String },
    #[error("it is incomplete: it ends after {rows} rows")]
    Incomplete { rows: u64 },
    #[error("it is damaged: {reason}")]
    Damaged { reason: String },
    #[error("its cluster had version {found}; this binary knows versions up to {known}: use a newer one")]
    NewerVersion { found: u32, known: u32 },
    /// The rows are intact, but are not a state that this binary can load.
    #[error("its rows are not a valid state: {reason}")]
    Invalid { reason: String },
    #[error("cannot read it: {0}")]
    Io(#[from] io::Error),
}

#[cfg(test)]
mod tests;
