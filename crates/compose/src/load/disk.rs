//! The files that a stack reads: those of this machine, or some in memory for tests and the fuzzer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// The largest compose file, file of variables or mounted file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The type of the file at a path.
pub(crate) enum Entry {
    File {
        mode: u32,
    },
    Directory,
    /// A socket, a device or a pipe.
    Special,
}

/// Read access to the file system from which a compose stack is loaded. All methods follow symlinks.
pub(crate) trait Disk {
    fn entry(&self, path: &Path) -> io::Result<Entry>;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    fn list(&self, directory: &Path) -> io::Result<BTreeSet<PathBuf>>;

    /// The user, the group and the permissions, if the disk has them.
    fn access(&self, _path: &Path) -> Option<(u32, u32, u32)> {
        None
    }
}

/// The real file system of this machine.
pub(crate) struct LocalDisk;

impl Disk for LocalDisk {
    fn access(&self, path: &Path) -> Option<(u32, u32, u32)> {
        fs::metadata(path).ok().map(|found| (found.uid(), found.gid(), found.mode() & 0o1777))
    }

    fn entry(&self, path: &Path) -> io::Result<Entry> {
        Ok(match fs::metadata(path)? {
            found if found.is_file() => Entry::File { mode: found.permissions().mode() },
            found if found.is_dir() => Entry::Directory,
            _ => Entry::Special,
        })
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "it is larger than 1 MiB"));
        }
        Ok(bytes)
    }

    fn list(&self, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
    }
}

/// The contents of files by absolute path.
impl Disk for BTreeMap<PathBuf, Vec<u8>> {
    fn entry(&self, path: &Path) -> io::Result<Entry> {
        match self.keys().find(|file| file.starts_with(path)) {
            Some(file) if file == path => Ok(Entry::File { mode: 0o644 }),
            Some(_) => Ok(Entry::Directory),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.get(path).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn list(&self, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
        let names = self.keys().filter_map(|file| file.strip_prefix(directory).ok()?.iter().next());
        Ok(names.map(|name| directory.join(name)).collect())
    }
}
