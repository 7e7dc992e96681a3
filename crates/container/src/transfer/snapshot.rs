//! Copies a volume during a pause of its writers, and writes the copy as an archive afterwards.
//!
//! The copy is one file without a name, so nothing is left of it after any kind of end. It has the entries of the archive,
//! and shares the blocks of large files where the file system has reflinks.
//!
//! A first pass, before the pause, copies the files that have not changed for a while. The second pass copies only those
//! with another `ctime` or inode. A write through `mmap` changes `ctime` only if its page was clean, so the first pass
//! begins with a sync.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::File,
    hash::{DefaultHasher, Hash, Hasher},
    io::{self, Read, Write},
    mem,
    ops::Range,
    os::unix::fs::FileExt,
    path::Path,
    process, thread,
    time::{Duration, SystemTime},
};

use capstan_os::Space;
use rustix::{
    fs::{
        AtFlags, FileType, Mode, OFlags, StatxFlags, copy_file_range, ioctl_ficlone, openat, statx, syncfs,
    },
    io::Errno,
};

use super::{
    Owners, open,
    pack::{ArchiveWriter, Output, copy_range, shortened, write_entries},
};
use crate::EXIT_FAILED;

/// The copy ends when less than so many reserves of its disk are free.
const RESERVES_MIN: u64 = 3;
const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A file counts as settled if it was last changed so long before the sync. That covers coarse clocks and slow writes.
const SETTLED_AFTER: Duration = Duration::from_secs(2);
/// Smaller files are cheaper to copy than to share.
const SHARED_BYTES_MIN: u64 = 64 * 1024;
/// File systems share only whole blocks.
const BLOCK_BYTES: u64 = 4_096;
const BUFFER_BYTES: usize = 256 * 1024;

/// A file that is the same as long as this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct FileVersion {
    path_hash: u64,
    inode: u64,
    changed_at: (i64, u32),
}

struct Snapshot {
    file: File,
    has_reflinks: bool,
    /// The bytes that are not in the file yet. They end at `end`.
    buffer: Vec<u8>,
    end: u64,
    /// The ranges of the file that make up the present entry.
    entry: Vec<Range<u64>>,
    /// The file of that entry, if the second pass may reuse it.
    version: Option<FileVersion>,
    /// The entries of the first pass.
    settled: HashMap<FileVersion, Box<[Range<u64>]>>,
    /// In seconds since 1970, during the first pass.
    settled_before: Option<i64>,
    /// The ranges that make up the archive.
    archive: Vec<Range<u64>>,
}

/// Copies the volume in two passes, and then writes the copy as an archive. After each pass, it writes one byte to
/// `output` and waits for one from `input`, so that the caller can pause the writers for the second pass.
pub(super) fn pack(
    top: &File,
    record: &[u8],
    owners: Owners,
    input: &mut dyn Read,
    output: &mut dyn Write,
) -> io::Result<()> {
    let mut snapshot = Snapshot::new(top)?;
    let watched = snapshot.file.try_clone()?;
    check_space(&watched)?;
    thread::Builder::new().spawn(move || exit_when_disk_is_full(&watched))?;
    let mut report_and_wait = |output: &mut dyn Write| {
        output.write_all(&[0])?;
        output.flush()?;
        input.read_exact(&mut [0])
    };

    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    snapshot.settled_before = Some(now.saturating_sub(SETTLED_AFTER).as_secs().cast_signed());
    syncfs(top)?;
    snapshot.copy_volume(top, record, owners)?;
    report_and_wait(output)?;
    snapshot.settled_before = None;
    snapshot.copy_volume(top, record, owners)?;
    report_and_wait(output)?;

    let mut archive = ArchiveWriter::new(output);
    for range in &snapshot.archive {
        copy_range(&snapshot.file, range.start, range.end - range.start, &mut archive)?;
    }
    archive.finish()
}

/// Whether files in a directory can share blocks.
pub(super) fn has_reflinks(directory: &File) -> bool {
    let cloned =
        || Ok::<_, io::Error>(ioctl_ficlone(create_tmpfile(directory)?, create_tmpfile(directory)?)?);
    cloned().is_ok()
}

fn create_tmpfile(directory: &File) -> io::Result<File> {
    Ok(openat(directory, ".", OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC, Mode::RUSR)?.into())
}

fn check_space(file: &File) -> io::Result<()> {
    let space = Space::of(file)?;
    if space.free < RESERVES_MIN * space.reserve() {
        return Err(io::Error::other(
            "the disk is too full for a copy of the volume, which must leave three reserves free",
        ));
    }
    Ok(())
}

/// Polls the free space, and exits the process when it runs low. This needs its own thread, because the main thread may
/// be blocked on its reader while writes to the volume fill the disk.
fn exit_when_disk_is_full(file: &File) {
    loop {
        thread::sleep(SPACE_POLL_INTERVAL);
        if let Err(error) = check_space(file) {
            crate::failure::report(error);
            process::exit(EXIT_FAILED.into());
        }
    }
}

impl Snapshot {
    fn new(top: &File) -> io::Result<Self> {
        Ok(Self {
            file: create_tmpfile(top)?,
            has_reflinks: has_reflinks(top),
            buffer: Vec::new(),
            end: 0,
            entry: Vec::new(),
            version: None,
            settled: HashMap::new(),
            settled_before: None,
            archive: Vec::new(),
        })
    }

    fn copy_volume(&mut self, top: &File, record: &[u8], owners: Owners) -> io::Result<()> {
        write_entries(top, record, owners, self)?;
        self.end_entry();
        self.flush()
    }

    /// Finishes the current entry. The second pass adds it to the archive. The first pass keeps it for reuse if its
    /// file is settled.
    fn end_entry(&mut self) {
        let entry = mem::take(&mut self.entry);
        let version = self.version.take();
        if !self.is_first_pass() {
            for range in entry {
                append(&mut self.archive, range);
            }
        } else if let Some(version) = version {
            self.settled.insert(version, entry.into());
        }
    }

    fn is_first_pass(&self) -> bool {
        self.settled_before.is_some()
    }

    /// Lets the kernel copy a part of a file, which it does by sharing blocks where it can.
    fn share(&mut self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        self.flush()?;
        // Only whole blocks can be shared, so the copy gets the same offset within its block as the source.
        let start = self.end.next_multiple_of(BLOCK_BYTES) + offset % BLOCK_BYTES;
        let mut read_offset = offset;
        self.end = start;
        while read_offset < offset + bytes {
            let bytes_left = usize::try_from(offset + bytes - read_offset).unwrap_or(usize::MAX);
            match copy_file_range(file, Some(&mut read_offset), &self.file, Some(&mut self.end), bytes_left) {
                Ok(0) => return Err(shortened()),
                Ok(_) => {}
                // Such as a file system that is mounted below the volume.
                Err(Errno::XDEV | Errno::NOSYS | Errno::OPNOTSUPP) if read_offset == offset => {
                    return copy_range(file, offset, bytes, self);
                }
                Err(errno) => return Err(errno.into()),
            }
        }
        append(&mut self.entry, start..self.end);
        Ok(())
    }
}

impl Output for Snapshot {
    fn copy(&mut self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        let copied = if bytes < SHARED_BYTES_MIN {
            copy_range(file, offset, bytes, self)
        } else {
            self.share(file, offset, bytes)
        };
        match copied {
            // The file has changed, so the second pass copies it again.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && self.is_first_pass() => {
                self.version = None;
                Ok(())
            }
            copied => copied,
        }
    }

    /// Returns whether this pass has to copy the entry. Of the regular files, the first pass copies only the settled
    /// ones, and the second pass all that it cannot reuse from the first.
    fn begin_entry(&mut self, parent: &File, name: &OsStr, path: &Path) -> io::Result<bool> {
        self.end_entry();
        let status = statx(parent, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BASIC_STATS)?;
        if FileType::from_raw_mode(status.stx_mode.into()) != FileType::RegularFile {
            return Ok(true);
        }

        let mut hasher = DefaultHasher::new();
        path.hash(&mut hasher);
        let changed_at = (status.stx_ctime.tv_sec, status.stx_ctime.tv_nsec);
        let version = FileVersion { path_hash: hasher.finish(), inode: status.stx_ino, changed_at };
        let Some(settled_before) = self.settled_before else {
            // The second pass reuses the entry of the first if the file has not changed.
            let reusable_ranges = self.settled.remove(&version);
            self.entry.extend_from_slice(reusable_ranges.as_deref().unwrap_or_default());
            return Ok(reusable_ranges.is_none());
        };

        // The entry of a file with several names depends on the other entries.
        let is_settled = status.stx_ctime.tv_sec < settled_before && status.stx_nlink == 1;
        if is_settled {
            self.version = Some(version);
        } else if self.has_reflinks && status.stx_size >= SHARED_BYTES_MIN {
            // Sharing waits until the file's pages are written. Little of that should be left for the pause.
            open(parent, name, OFlags::RDONLY)?.sync_data()?;
        }
        Ok(is_settled)
    }
}

impl Write for Snapshot {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        let start = self.end;
        self.end += bytes.len() as u64;
        append(&mut self.entry, start..self.end);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.buffer, self.end - self.buffer.len() as u64)?;
        self.buffer.clear();
        Ok(())
    }
}

fn append(ranges: &mut Vec<Range<u64>>, next: Range<u64>) {
    match ranges.last_mut() {
        Some(last) if last.end == next.start => last.end = next.end,
        _ => ranges.push(next),
    }
}
