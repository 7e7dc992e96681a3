//! The speed of the disk without Capstan, and the commits of its journal.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Context;
use nix::sys::stat::{major, minor};

/// About the size of a small batch in the log.
const APPEND_BYTES: usize = 512;

/// Appends to a file under `directory` and calls `fdatasync`, in a loop. Returns the rounds per second.
pub(crate) fn fsyncs_per_second(directory: &Path, during: Duration) -> anyhow::Result<f64> {
    let path = directory.join("fsync-probe");
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(|| format!("cannot write {}", path.display()))?;
    let begun = Instant::now();
    let mut syncs = 0_u32;
    while begun.elapsed() < during {
        file.write_all(&[b'x'; APPEND_BYTES])?;
        file.sync_data()?;
        syncs += 1;
    }
    let rate = f64::from(syncs) / begun.elapsed().as_secs_f64();
    fs::remove_file(&path)?;
    Ok(rate)
}

/// The statistics file of an ext4 journal.
pub(crate) struct Journal(PathBuf);

impl Journal {
    /// Finds the statistics file of the journal of the file system that holds `directory`. Returns `None` unless that
    /// is ext4 with an internal journal.
    pub(crate) fn of(directory: &Path) -> Option<Self> {
        let device = fs::metadata(directory).ok()?.dev();
        let link = fs::read_link(format!("/sys/dev/block/{}:{}", major(device), minor(device))).ok()?;
        // The kernel names a journal after its device and its inode, which is 8.
        let info = PathBuf::from(format!("/proc/fs/jbd2/{}-8/info", link.file_name()?.display()));
        info.exists().then_some(Self(info))
    }

    /// The commits since the file system was mounted. The file begins with "12 transactions".
    pub(crate) fn commits(&self) -> Option<u64> {
        let info = fs::read_to_string(&self.0).ok()?;
        info.split_whitespace().next()?.parse().ok()
    }
}
