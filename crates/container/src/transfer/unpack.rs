//! Fills an empty directory from an archive. Unlike a layer, the archive must be whole, and no name is special.

use std::{
    ffi::OsStr,
    fs::{File, Permissions},
    io::{self, BufRead, BufReader, Read},
    os::unix::{
        ffi::OsStrExt,
        fs::{MetadataExt, PermissionsExt, fchown},
    },
    path::{Component, Path, PathBuf},
};

use capstan_os::{Space, volume_archive::trailer};
use flate2::CrcReader;
use rustix::{
    fs::{
        AtFlags, FileType, Gid, Mode, OFlags, Uid, XattrFlags, chownat, fremovexattr, fsetxattr, linkat,
        mkdirat, mknodat, symlinkat, unlinkat, utimensat,
    },
    io::Errno,
};
use tar::EntryType;

use super::{
    MARK, Owners, is_portable_xattr, open,
    owners::{GROUP, USER},
};
use crate::{
    image::{
        archive::{Archive, Entry},
        at,
        unpack::{damaged, decompress, modified_at},
    },
    userns::IDS,
};

/// Unpacks an archive into `top`, and returns the record of the volume's `files`. An archive from another program has
/// no record; with `is_for_host`, the work user gets all its files.
///
/// # Errors
/// The archive is damaged or leaves the directory, or the disk is too full.
pub fn unpack(input: &mut dyn Read, top: &File, owners: Owners, is_for_host: bool) -> io::Result<Vec<u8>> {
    let mut input = CrcReader::new(BufReader::with_capacity(1 << 16, decompress(input)?));
    let mut archive = Archive::new(&mut input);
    let mut next_entry = archive.next_entry().map_err(|_| no_archive())?;
    let record =
        next_entry.as_ref().and_then(|first| first.record("comment")?.strip_prefix(MARK)).map(Vec::from);
    // Zeros look like the end, and an interrupted download may leave them.
    let needs_checksum = record.is_some() || next_entry.is_none();

    let owner_of = |entry: &Entry| {
        let [user, group] = entry.owner();
        match record {
            None if is_for_host || owners.containers.is_none() => Ok(owners.work),
            None if user.max(group) > u64::from(IDS) => Err(io::Error::other(format!(
                "containers lack its owner {user}:{group}; create the archive with tar --owner=0 --group=0"
            ))),
            _ => Ok([owners.import(USER, user)?, owners.import(GROUP, group)?]),
        }
    };

    if let Some(first_owner) = next_entry.as_ref().and_then(|first| owner_of(first).ok()) {
        set_implicit_dir_owner(top, first_owner)?;
    }
    while let Some(entry) = next_entry {
        if entry.header.entry_type() != EntryType::XGlobalHeader {
            let added = owner_of(&entry)
                .and_then(|owner| NewFile { top, owners, owner, entry: &entry }.add(&mut archive));
            added.map_err(at(OsStr::from_bytes(&entry.path()).as_ref()))?;
        }
        next_entry = archive.next_entry().map_err(damaged)?;
    }

    let expected = trailer(input.crc());
    check_end(input.into_inner(), &expected, needs_checksum).map_err(damaged)?;
    Ok(record.unwrap_or_default())
}

/// Checks what follows the entries: a block of zeros, and then only zeros and the checksum `trailer`. Reads all input,
/// because a compression format has its own checksum at the end.
fn check_end(mut input: impl BufRead, trailer: &[u8], needs_checksum: bool) -> io::Result<()> {
    input.read_exact(&mut [0; 512]).map_err(|_| io::Error::other("its end is missing"))?;
    let nonzero_bytes =
        input.bytes().filter(|byte| !matches!(byte, Ok(0))).take(512).collect::<io::Result<Vec<u8>>>()?;
    match nonzero_bytes.len() {
        0 if needs_checksum => Err(io::Error::other("it has zeros in place of its files or its checksum")),
        0 => Ok(()),
        _ if nonzero_bytes == trailer => Ok(()),
        length if length == trailer.len() => Err(io::Error::other("its checksum is wrong")),
        _ => Err(io::Error::other("it has data after its end")),
    }
}

struct NewFile<'a> {
    top: &'a File,
    owners: Owners,
    owner: [u32; 2],
    entry: &'a Entry,
}

impl NewFile<'_> {
    /// Creates the entry if the disk has room, and keeps the mode and the modification time of its parent directory.
    fn add(&self, archive: &mut Archive<impl BufRead>) -> io::Result<()> {
        if !Space::of(self.top)?.fits(archive.content_bytes()) {
            return Err(io::Error::other("the disk is too full to hold the new data beside the old"));
        }
        let (parent, name) = self.locate(&self.entry.path())?;
        if name.as_os_str() == "." {
            return self.create(&parent, &name, archive);
        }
        // The parent has its final mode and time already.
        let parent_metadata = parent.metadata()?;
        let is_read_only = parent_metadata.mode() & 0o200 == 0;
        if is_read_only {
            parent.set_permissions(Permissions::from_mode(0o700))?;
        }
        self.create(&parent, &name, archive)?;
        if is_read_only {
            parent.set_permissions(parent_metadata.permissions())?;
        }
        parent.set_modified(parent_metadata.modified()?)
    }

    /// Opens the parent of a path, and creates it if the archive has not listed it. As tar does, it ignores a leading `/`.
    fn locate(&self, path: &[u8]) -> io::Result<(File, PathBuf)> {
        let mut parent = self.top.try_clone()?;
        let mut last_name = None::<&OsStr>;
        for component in Path::new(OsStr::from_bytes(path)).components() {
            // A name is known to be a directory only once another name follows it.
            let directory = match component {
                Component::Normal(name) => last_name.replace(name),
                Component::ParentDir => return Err(io::Error::other("the path leaves the volume")),
                _ => None,
            };
            let Some(directory) = directory else { continue };
            let is_new = make_directory(&parent, directory.as_ref())?;
            parent = open(&parent, directory, OFlags::DIRECTORY).map_err(|error| match error.kind() {
                io::ErrorKind::NotADirectory => {
                    io::Error::other("the path leads through a symlink or a file")
                }
                _ => error,
            })?;
            if is_new {
                set_implicit_dir_owner(&parent, self.owner)?;
            }
        }
        Ok((parent, last_name.unwrap_or(".".as_ref()).into()))
    }

    /// Creates the entry as `name` in `parent`, with its content, owner, attributes and modification time.
    fn create(&self, parent: &File, name: &Path, archive: &mut Archive<impl BufRead>) -> io::Result<()> {
        // A later entry replaces an earlier one. Directories stay.
        let _ = unlinkat(parent, name, AtFlags::empty());
        let opened = match self.entry.header.entry_type() {
            kind if kind.is_dir() || self.entry.path().ends_with(b"/") => {
                make_directory(parent, name)?;
                Some(open(parent, name, OFlags::DIRECTORY)?)
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let mut file = open(parent, name, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
                archive.copy(self.entry, &mut file)?;
                Some(file)
            }
            EntryType::Fifo => {
                mknodat(parent, name, FileType::Fifo, Mode::RUSR, 0)?;
                Some(open(parent, name, OFlags::RDONLY)?)
            }
            EntryType::Symlink => symlinkat(self.entry.target(), parent, name).map(|()| None)?,
            // A hard link shares the metadata of its target.
            EntryType::Link => {
                let (directory, first) = self.locate(&self.entry.target())?;
                return Ok(linkat(directory, first, parent, name, AtFlags::empty())?);
            }
            _ => return Err(io::Error::other("it is not a file, a directory, a link or a FIFO")),
        };

        let user = Uid::from_raw(self.owner[USER]);
        let group = Gid::from_raw(self.owner[GROUP]);
        chownat(parent, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        if let Some(file) = opened {
            self.set_attributes(&file)?;
        }
        Ok(utimensat(parent, name, &modified_at(self.entry.modified()), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// Sets the extended attributes and the mode of the entry, without inherited ACLs. Call it after the change of the
    /// owner, which clears capabilities and set-id bits.
    fn set_attributes(&self, file: &File) -> io::Result<()> {
        for inherited in ["system.posix_acl_access", "system.posix_acl_default"] {
            // The file may lack it.
            let _ = fremovexattr(file, inherited);
        }
        // An archive must grant no rights on the machine. Version 3 of capabilities ends with the root that they are for.
        let root = self.owners.containers.map(|first| first[USER].to_le_bytes());
        for (key, value) in &self.entry.records {
            let Some(name) = key.strip_prefix(b"SCHILY.xattr.").filter(|name| is_portable_xattr(name)) else {
                continue;
            };
            let value = match (name, root) {
                (b"security.capability", Some(root)) if value.len() >= 20 => {
                    // The fourth byte is the version, and the capability sets end at byte 20.
                    [&value[..3], &[3], &value[4..20], &root].concat()
                }
                (b"security.capability", _) => continue,
                _ => value.clone(),
            };
            fsetxattr(file, name, &value, XattrFlags::empty())?;
        }

        let has_host_owner = [USER, GROUP]
            .into_iter()
            .any(|kind| self.owners.export(kind, self.owner[kind]) >= u64::from(IDS));
        // A file that belongs to a user or group of the machine loses its set-id bits.
        let mask = if has_host_owner && !file.metadata()?.is_dir() { 0o1777 } else { 0o7777 };
        file.set_permissions(Permissions::from_mode(self.entry.header.mode()? & mask))
    }
}

/// Creates a directory unless the name exists. Returns whether it was created.
fn make_directory(parent: &File, name: &Path) -> io::Result<bool> {
    match mkdirat(parent, name, Mode::RWXU) {
        Err(Errno::EXIST) => Ok(false),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(true),
    }
}

/// A directory without an entry gets the owner of its first file.
pub(super) fn set_implicit_dir_owner(directory: &File, [user, group]: [u32; 2]) -> io::Result<()> {
    fchown(directory, Some(user), Some(group))?;
    directory.set_permissions(Permissions::from_mode(0o755))
}

fn no_archive() -> io::Error {
    io::Error::other(
        "the input is damaged, or is no tar archive; decompress other formats than gzip and zstd first",
    )
}
