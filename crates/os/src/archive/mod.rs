//! The archives of artifacts: tar with gzip, which every desktop opens.
//!
//! An archive has files, directories, and symlinks that stay inside it. It keeps modes and the times of files, but no
//! owners. Neither the directory nor the archive is trusted: each system call names one entry of an open directory and
//! follows no symlink. So nothing outside is read or changed, even while another step changes the tree.

mod pack;
#[cfg(test)]
mod tests;
mod unpack;

use std::{
    ffi::OsStr,
    fs::File,
    io,
    path::{Component, Path, PathBuf},
};

use rustix::fs::{Mode, OFlags, openat};

pub use self::{pack::Packer, unpack::Unpacker};
use crate::Space;

/// The most files, directories and links of an archive.
pub const ENTRIES_MAX: u32 = 1_000_000;
/// The total size of its files.
pub const CONTENT_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;
/// The most names in a path.
pub const PATH_DEPTH_MAX: usize = 128;
/// Only the owner may write, and no program is set-id.
const MODE_MASK: u32 = 0o755;

/// Why the archive of an artifact cannot be packed or unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("{}: {}", .0.display(), .1)]
    Entry(PathBuf, EntryError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("an artifact has at most {ENTRIES_MAX} files and {gib} GiB; list fewer", gib = CONTENT_BYTES_MAX >> 30)]
    TooLarge,
    #[error("the disk is too full; free some space")]
    NoRoom,
}

/// Why one entry of an artifact's archive cannot be packed or unpacked.
#[derive(Debug, thiserror::Error)]
pub enum EntryError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the path leaves the directory")]
    PathLeaves,
    #[error("the link to {} leaves the directory; copy its target, or exclude it with '!'", .0.display())]
    LinkLeaves(PathBuf),
    #[error("it is not a file, a directory or a link; exclude it with '!'")]
    Special,
    #[error("it is more than {PATH_DEPTH_MAX} directories deep")]
    TooDeep,
    #[error("the file became shorter while it was read")]
    Truncated,
    #[error("a file or a link is in the place of its directory")]
    NoDirectory,
    #[error("two items have different files at this path; put the item into the path")]
    Conflict,
}

impl From<rustix::io::Errno> for EntryError {
    fn from(errno: rustix::io::Errno) -> Self {
        Self::Io(errno.into())
    }
}

#[derive(Default)]
struct Totals {
    entries: u32,
    bytes: u64,
}

impl Totals {
    /// Counts an entry of this size before it is written. Fails if the archive exceeds its limits, or if the disk of
    /// `directory` has no room for the entry.
    fn add(&mut self, bytes: u64, directory: &File) -> Result<(), ArchiveError> {
        self.entries += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        if self.entries > ENTRIES_MAX || self.bytes > CONTENT_BYTES_MAX {
            return Err(ArchiveError::TooLarge);
        }
        if !Space::of(directory)?.fits(bytes) {
            return Err(ArchiveError::NoRoom);
        }
        Ok(())
    }
}

/// The header of an entry that root owns. `modified` is in Unix seconds.
pub fn header(mode: u32, bytes: u64, modified: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_mode(mode);
    header.set_size(bytes);
    header.set_mtime(modified);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Opens an entry of a directory. Follows no symlink, and waits for no FIFO.
fn open(directory: &File, name: &OsStr, flags: OFlags) -> rustix::io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    openat(directory, name, flags, Mode::RUSR | Mode::WUSR).map(File::from)
}

/// Rejects a symlink whose target may be outside the archive. `..` is only allowed at the start of the target: after a
/// name, which may be another symlink, it could lead anywhere.
fn check_link(link: &Path, target: &Path) -> Result<(), EntryError> {
    let parts = || target.components().filter(|part| *part != Component::CurDir);
    let levels_up = parts().take_while(|part| *part == Component::ParentDir).count();
    if levels_up < link.iter().count() && parts().skip(levels_up).all(is_name) {
        return Ok(());
    }
    Err(EntryError::LinkLeaves(target.to_owned()))
}

fn is_name(part: Component<'_>) -> bool {
    matches!(part, Component::Normal(_))
}
