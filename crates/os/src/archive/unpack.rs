//! Extracts archives into a directory.

use std::{
    cell::Cell,
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::{File, Permissions},
    hash::{BuildHasher, RandomState},
    io::{self, Read},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use flate2::{CrcReader, read::GzDecoder};
use rustix::{
    fs::{AtFlags, Mode, OFlags, mkdirat, renameat, symlinkat, unlinkat},
    io::Errno,
};
use tar::{Archive, Entry, EntryType};

use super::{ArchiveError, EntryError, MODE_MASK, PATH_DEPTH_MAX, Totals, check_link, is_name, open};

/// The bytes before the content of an entry. `tar` holds them in memory.
const HEADER_BYTES: u64 = 64 * 1024;

/// Extracts archives into a directory. They replace the files that it has, but not those of each other.
pub struct Unpacker {
    top: File,
    /// Each entry is written under this name and then renamed, because other steps may be reading the old one.
    draft: OsString,
    hasher: RandomState,
    /// The hashes of the paths so far, with those of their contents.
    written: HashMap<u64, u64>,
}

impl Unpacker {
    /// # Errors
    /// The directory cannot be opened.
    pub fn new(top: &Path) -> io::Result<Self> {
        let hasher = RandomState::new();
        let written = HashMap::new();
        // The hasher has a random seed, so this gives a random name for temporary files.
        let draft = format!(".capstan-{:016x}", hasher.hash_one(0_u8)).into();
        Ok(Self { top: File::open(top)?, draft, hasher, written })
    }

    /// Extracts one gzipped tar archive. Reads at most `HEADER_BYTES` between the contents of two entries.
    ///
    /// # Errors
    /// The entries before the failure stay.
    pub fn unpack(&mut self, from: &mut dyn Read) -> Result<(), ArchiveError> {
        let bytes_left = Cell::new(HEADER_BYTES);
        let mut totals = Totals::default();
        let mut archive = Archive::new(LimitedReader { from: GzDecoder::new(from), left: &bytes_left });
        for entry in archive.entries()? {
            let mut entry = entry?;
            totals.add(entry.size(), &self.top)?;
            bytes_left.set(entry.size());
            let path = entry.path()?.into_owned();
            self.extract(&mut entry, &path).map_err(|error| ArchiveError::Entry(path, error))?;
            bytes_left.set(HEADER_BYTES);
        }
        // The checksum of gzip follows the last entry.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        Ok(())
    }

    /// Extracts one entry to `path`, and creates the directories above it. A file or a link replaces the old one
    /// atomically, unless this unpacker has written other content there.
    fn extract(&mut self, entry: &mut Entry<'_, impl Read>, path: &Path) -> Result<(), EntryError> {
        if !path.components().all(is_name) {
            return Err(EntryError::PathLeaves);
        }
        let (parent_path, name) = path.parent().zip(path.file_name()).ok_or(EntryError::PathLeaves)?;
        if path.iter().count() > PATH_DEPTH_MAX {
            return Err(EntryError::TooDeep);
        }

        let parent = parent_path.iter().try_fold(self.top.try_clone()?, |directory, name| {
            open_or_create_directory(&directory, name, MODE_MASK)
        })?;
        if entry.header().entry_type() == EntryType::Directory {
            return open_or_create_directory(&parent, name, entry.header().mode()?).map(drop);
        }

        let replaced = self.write_draft(entry, &parent, path).and_then(|content_hash| {
            let path_hash = self.hasher.hash_one(path);
            let first_content_hash = *self.written.entry(path_hash).or_insert(content_hash);
            if first_content_hash != content_hash {
                return Err(EntryError::Conflict);
            }
            Ok(renameat(&parent, &self.draft, &parent, name)?)
        });
        // After a failure, remove the temporary file. That fails harmlessly if it was not created yet.
        replaced.inspect_err(|_| _ = unlinkat(&parent, &self.draft, AtFlags::empty()))
    }

    /// Writes a file or a link under the name `draft`. Returns the hash of the content.
    fn write_draft(
        &self,
        entry: &mut Entry<'_, impl Read>,
        parent: &File,
        path: &Path,
    ) -> Result<u64, EntryError> {
        let header = entry.header();
        let kind = header.entry_type();
        let mode = header.mode()?;
        let mtime = header.mtime().unwrap_or(0);
        let size = entry.size();
        match kind {
            EntryType::Symlink => {
                let target = entry.link_name()?.unwrap_or_default();
                check_link(path, &target)?;
                symlinkat(&*target, parent, &self.draft)?;
                Ok(self.hasher.hash_one(target))
            }
            EntryType::Regular => {
                let mut file = open(parent, &self.draft, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
                let mut content = CrcReader::new(entry);
                if io::copy(&mut content, &mut file)? != size {
                    return Err(EntryError::Truncated);
                }
                // The owner can always read the file.
                file.set_permissions(Permissions::from_mode(mode & MODE_MASK | 0o400))?;
                file.set_modified(UNIX_EPOCH.checked_add(Duration::from_secs(mtime)).unwrap_or(UNIX_EPOCH))?;
                Ok(self.hasher.hash_one((size, content.crc().sum())))
            }
            _ => Err(EntryError::Special),
        }
    }
}

/// Opens a directory. If it is missing, creates it with this mode.
fn open_or_create_directory(parent: &File, name: &OsStr, mode: u32) -> Result<File, EntryError> {
    let is_new = match mkdirat(parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => false,
        made => made.map(|()| true)?,
    };
    let directory = match open(parent, name, OFlags::DIRECTORY) {
        Err(Errno::NOTDIR | Errno::LOOP) => return Err(EntryError::NoDirectory),
        opened => opened?,
    };
    if is_new {
        directory.set_permissions(Permissions::from_mode(mode & MODE_MASK | 0o700))?;
    }
    Ok(directory)
}

/// Fails beyond a number of bytes, which its owner can change while it is lent.
struct LimitedReader<'a, R> {
    from: R,
    left: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        let left = self.left.get().checked_sub(count as u64);
        self.left.set(left.ok_or_else(|| io::Error::other("a header of the archive is too long"))?);
        Ok(count)
    }
}
