//! `capstan __volume`: writes a volume to standard output, or fills a directory from standard input.
//!
//! The archive is tar in the pax format, with the sparse files and attributes of GNU tar. Other programs ignore two
//! additions: a comment on `./` has the record of the volume's `files`, and a checksum follows the end.
//!
//! Neither the volume nor the archive is trusted. Each system call names one entry of an open directory, and follows
//! no symlink.

mod owners;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;

use std::{
    fs::{self, File},
    io::{self, BufWriter, Read, Write},
    os::{
        fd::AsFd,
        unix::fs::{MetadataExt, fchown},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxAttributes, StatxFlags, openat, statx, syncfs};
use serde::{Deserialize, Serialize};

pub use self::{owners::Owners, unpack::unpack};
use crate::{
    failure::Context,
    volume::{record_after_import, record_of},
};

/// Begins the comment.
const MARK: &[u8] = b"capstan volume ";

/// The request to `capstan __volume`, the helper that exports or imports a volume as a tar archive.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransferRequest {
    pub volume: PathBuf,
    /// The empty directory that gets the archive; `None` for an export.
    pub staged: Option<PathBuf>,
    /// Whether the cell renames or deletes the volume afterwards.
    pub replaces: bool,
    pub has_images: bool,
    /// Whether all files of an archive from another program are for host processes.
    pub is_for_host: bool,
}

/// The process must have only one thread.
pub(crate) fn run(request: TransferRequest) -> io::Result<()> {
    let TransferRequest { volume, staged, replaces, has_images, is_for_host } = request;
    let is_mounted = statx(CWD, &volume, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    if replaces && (is_mounted || volume.is_symlink()) {
        let path = volume.display();
        return Err(io::Error::other(format!(
            "{path} is a symlink or a mount point; copy its files yourself"
        )));
    }
    let owners = Owners::assume(&fs::metadata(volume.with_file_name("."))?, has_images)?;
    let path = staged.as_ref().unwrap_or(&volume);
    // Only root could read more through a symlink than the user who made it.
    let top = open(CWD, if owners.is_root { path.clone() } else { path.join(".") }, OFlags::DIRECTORY);
    let top = top.cannot(format_args!("open {}", path.display()))?;
    let mut record = Vec::new();
    match open(CWD, record_of(&volume), OFlags::RDONLY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => _ = opened?.read_to_end(&mut record)?,
    }
    if staged.is_none() {
        let mut output =
            BufWriter::with_capacity(1 << 18, File::from(io::stdout().as_fd().try_clone_to_owned()?));
        return pack::pack(&top, &record, owners, &mut output);
    }
    let record = record_after_import(&unpack(&mut io::stdin(), &top, owners, is_for_host)?, &record);
    let mut file = open(CWD, record_of(path), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
    file.write_all(&record)?;
    fchown(&file, Some(owners.of_record(top.metadata()?.uid())), None)?;
    Ok(syncfs(&top)?)
}

/// Follows no symlink at the end of the path, and waits for no FIFO.
fn open(directory: impl AsFd, path: impl AsRef<Path>, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(openat(directory, path.as_ref(), flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Whether an extended attribute belongs to the data. Labels of SELinux belong to the machine.
fn travels(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_") || name == b"security.capability"
}
