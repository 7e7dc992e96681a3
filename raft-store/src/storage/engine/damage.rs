//! A marker file in the directory of a state engine, which says that a part of its data is damaged.
//!
//! The node stops then. Its next start finds the marker and replaces the state (`heal.rs`). The marker vanishes
//! with the directory.

use std::io;

use super::{Disk, join, read_file, replace_file};

/// The file with the reason. RocksDB ignores files with such names.
const FILE: &str = "DAMAGED";

/// Whether the error means that the disk returned other data than the node wrote. Any other failure may pass
/// by itself.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

pub(super) fn write_marker(disk: &dyn Disk, directory: &str, reason: &str) -> io::Result<()> {
    replace_file(disk, directory, FILE, reason.as_bytes())
}

/// The reason in the marker file; `None` if there is no such file.
pub(crate) fn read_damage_marker(disk: &dyn Disk, directory: &str) -> io::Result<Option<String>> {
    let path = join(directory, FILE);
    if !disk.exists(&path)? {
        return Ok(None);
    }
    let reason = read_file(disk, &path)?;
    Ok(Some(String::from_utf8_lossy(&reason).into_owned()))
}
