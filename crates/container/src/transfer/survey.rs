//! Finds what a backup or a restore needs to know about the directory of a volume.

use std::{ffi::OsStr, fs::File, io, os::unix::ffi::OsStrExt};

use rustix::fs::{AtFlags, Dir, FileType, OFlags, StatxFlags, statx};
use serde::{Deserialize, Serialize};

use super::open;

/// A file counts with at least this size, because its copy takes as long as that of so many bytes.
const FILE_BYTES_MIN: u64 = 4_096;

/// The output of [`super::TransferMode::Survey`], in JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSurvey {
    pub has_reflinks: bool,
    pub is_small: bool,
    pub is_mount_point: bool,
    /// The free space beside the volumes, above the reserve.
    pub room_bytes: u64,
}

/// Whether the files below a directory take at most so many bytes. It ends as soon as they take more.
pub(super) fn is_within(top: &File, bytes_max: u64) -> io::Result<bool> {
    let mut bytes = 0;
    let mut stack = vec![(top.try_clone()?, Dir::read_from(top)?)];
    while bytes <= bytes_max
        && let Some((directory, entries)) = stack.last_mut()
    {
        let Some(entry) = entries.next().transpose()? else {
            stack.pop();
            continue;
        };
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        // Programs may delete files meanwhile.
        let Ok(status) = statx(&*directory, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS) else {
            continue;
        };
        if name == "." || name == ".." {
            continue;
        }
        bytes += (status.stx_blocks * 512).max(FILE_BYTES_MIN);
        if FileType::from_raw_mode(status.stx_mode.into()) == FileType::Directory
            && let Ok(below) = open(&*directory, name, OFlags::DIRECTORY)
        {
            let entries = Dir::read_from(&below)?;
            stack.push((below, entries));
        }
    }
    Ok(bytes <= bytes_max)
}
