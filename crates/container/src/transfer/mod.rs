//! `capstan __volume`: writes a volume to standard output, or fills a directory from standard input.
//!
//! The archive is tar in the pax format, with the sparse files and attributes of GNU tar. Other programs ignore two
//! additions: a comment on `./` has the record of the volume's `files`, and a checksum follows the end.
//!
//! Neither the volume nor the archive is trusted. Each system call names one entry of an open directory, and follows
//! no symlink.

mod owners;
mod pack;
mod snapshot;
mod survey;
#[cfg(test)]
mod tests;
mod unpack;

use std::{
    fs::{self, File},
    io::{self, BufRead, BufWriter, Read, Write},
    mem,
    os::{
        fd::AsFd,
        unix::fs::{MetadataExt, fchown},
    },
    path::{Component, Path, PathBuf},
};

use capstan_os::Space;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxAttributes, StatxFlags, mkdirat, openat, statx, syncfs};
use serde::{Deserialize, Serialize};

pub use self::{owners::Owners, survey::VolumeSurvey, unpack::unpack};
use crate::{
    failure::Context,
    volume::{record_after_import, record_of},
};

/// Begins the comment.
const MARK: &[u8] = b"capstan volume ";
const HEADER_BYTES_MAX: u64 = 16 * 1024;

/// The request to `capstan __volume`, the helper that exports or imports a volume as a tar archive.
#[derive(Debug, Serialize, Deserialize)]
pub struct TransferRequest {
    pub volume: PathBuf,
    pub mode: TransferMode,
    /// Whether the cell renames or deletes the volume afterwards.
    pub replaces: bool,
    pub has_images: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum TransferMode {
    Export,
    /// An export of a copy, in three steps. After each of the first two, the helper writes one byte, and waits for one.
    /// Nothing may write to the volume during the second step.
    Snapshot,
    Import {
        /// The empty directory that gets the archive.
        staged: PathBuf,
        /// Whether all files of an archive from another program are for host processes.
        is_for_host: bool,
    },
    /// An import whose input begins with a [`RestoreHeader`], as one line of JSON.
    Restore {
        staged: PathBuf,
    },
    /// Prints a [`VolumeSurvey`]. The volume may be missing.
    Survey {
        small_bytes_max: u64,
    },
}

/// What an archive from a backup does not say about itself.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct RestoreHeader {
    /// The directory in the volume that gets the files.
    pub directory: PathBuf,
    pub is_for_host: bool,
}

/// Exports, imports or surveys a volume, through standard input and output. The process must have only one thread.
pub(crate) fn run(request: TransferRequest) -> io::Result<()> {
    let TransferRequest { volume, mode, replaces, has_images } = request;
    let is_mounted = statx(CWD, &volume, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    let is_mount_point = is_mounted || volume.is_symlink();
    if replaces && is_mount_point {
        let path = volume.display();
        return Err(io::Error::other(format!(
            "{path} is a symlink or a mount point; copy its files yourself"
        )));
    }

    let volumes_dir = volume.with_file_name(".");
    let owners = Owners::gain_access(&fs::metadata(&volumes_dir)?, has_images)?;
    let open_top = |path: &Path| {
        // A trailing `.` makes `open` follow a symlink. Root must not, as it could read more than the link's creator.
        let top = if owners.is_root { path.to_owned() } else { path.join(".") };
        open(CWD, top, OFlags::DIRECTORY).cannot(format_args!("open {}", path.display()))
    };

    let mut record = Vec::new();
    match open(CWD, record_of(&volume), OFlags::RDONLY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => _ = opened?.read_to_end(&mut record)?,
    }
    let mut output =
        BufWriter::with_capacity(1 << 18, File::from(io::stdout().as_fd().try_clone_to_owned()?));
    let write_record_and_sync = |staged: &Path, top: &File, record: Vec<u8>| {
        let mut file = open(CWD, record_of(staged), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        file.write_all(&record)?;
        fchown(&file, Some(owners.record_owner(top.metadata()?.uid())), None)?;
        Ok(syncfs(top)?)
    };

    match mode {
        TransferMode::Export => pack::pack(&open_top(&volume)?, &record, owners, &mut output),
        TransferMode::Snapshot => {
            snapshot::pack(&open_top(&volume)?, &record, owners, &mut io::stdin(), &mut output)
        }
        TransferMode::Import { staged, is_for_host } => {
            let top = open_top(&staged)?;
            let archived_record = unpack(&mut io::stdin(), &top, owners, is_for_host)?;
            write_record_and_sync(&staged, &top, record_after_import(&archived_record, &record))
        }
        TransferMode::Restore { staged } => {
            let top = open_top(&staged)?;
            let archived_record = restore(&mut io::stdin().lock(), &top, owners)?;
            // The services return with the data, so the record of the present ones does not count.
            let replaced_record = if archived_record.is_empty() { &record[..] } else { &[] };
            write_record_and_sync(&staged, &top, record_after_import(&archived_record, replaced_record))
        }
        TransferMode::Survey { small_bytes_max } => {
            let space = Space::at(&volumes_dir)?;
            let top = open_top(&volume).ok();
            let survey = VolumeSurvey {
                has_reflinks: snapshot::has_reflinks(top.as_ref().unwrap_or(&File::open(&volumes_dir)?)),
                is_small: top.map_or(Ok(true), |top| survey::is_within(&top, small_bytes_max))?,
                is_mount_point,
                room_bytes: space.free.saturating_sub(space.reserve()),
            };
            serde_json::to_writer(&mut output, &survey)?;
            output.flush()
        }
    }
}

/// Reads a [`RestoreHeader`], and unpacks the archive behind it into the directory that it names below `top`. The
/// directories in between get the owner of that directory. Returns the record in the archive.
fn restore(input: &mut dyn BufRead, top: &File, owners: Owners) -> io::Result<Vec<u8>> {
    let mut line = String::new();
    input.take(HEADER_BYTES_MAX).read_line(&mut line)?;
    let RestoreHeader { directory, is_for_host } = serde_json::from_str(&line)?;

    let mut ancestors = Vec::new();
    let mut target = top.try_clone()?;
    for component in directory.components() {
        let Component::Normal(name) = component else {
            return Err(io::Error::other("its directory leaves the volume"));
        };
        mkdirat(&target, name, Mode::RWXU)?;
        let child = open(&target, name, OFlags::DIRECTORY)?;
        ancestors.push(mem::replace(&mut target, child));
    }

    let record = unpack(input, &target, owners, is_for_host)?;
    let unpacked = target.metadata()?;
    for directory in ancestors.iter().rev() {
        unpack::set_implicit_dir_owner(directory, [unpacked.uid(), unpacked.gid()])?;
    }
    Ok(record)
}

/// Follows no symlink at the end of the path, and waits for no FIFO.
fn open(directory: impl AsFd, path: impl AsRef<Path>, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(openat(directory, path.as_ref(), flags, Mode::RUSR | Mode::WUSR)?.into())
}

/// Whether an extended attribute belongs to the data. Labels of SELinux belong to the machine.
fn is_portable_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_") || name == b"security.capability"
}
