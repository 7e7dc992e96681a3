//! Turns a layer (OCI image specification, `layer.md`) into a directory for an overlay mount with `userxattr`.
//!
//! The archive is not trusted. The kernel resolves each parent directory with `RESOLVE_IN_ROOT`, and no
//! operation follows a link in the last component. So nothing outside the layer is read or changed.

use std::{
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    os::{
        fd::OwnedFd,
        unix::{ffi::OsStrExt, fs::FileExt},
    },
    path::{Component, Path, PathBuf},
    process::Stdio,
};

use flate2::bufread::MultiGzDecoder;
use rustix::{
    fs::{
        AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT, Uid,
        XattrFlags, chmodat, chownat, fsetxattr, fstat, futimens, linkat, mkdirat, mknodat, openat, openat2,
        statat, symlinkat, unlinkat, utimensat,
    },
    io::Errno,
};
use tar::EntryType;

use super::{
    archive::{Archive, Entry},
    at,
};
use crate::{tools, userns::IDS};

/// The highest id of a user or a group in a container.
const ID_MAX: u32 = IDS - 1;
/// Each entry counts as whole blocks, so a limit on the size also limits the number of files.
const BLOCK_BYTES: u64 = 4096;
/// What follows the end of an archive counts in steps of this size.
const PADDING_BYTES: u64 = 1 << 20;

/// Is told the size of each entry before it is written, and may refuse it.
type SizeCheck<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// As [`unpack`], but also for bzip2 and xz. They are rare, so the programs of the machine decompress them.
pub(super) fn unpack_file(blob: File, root: &Path, check_size: SizeCheck) -> io::Result<()> {
    let mut magic = [0; 6];
    let name = match blob.read_exact_at(&mut magic, 0).map(|()| &magic) {
        Ok([b'B', b'Z', b'h', _, b'1', b'A']) => "bzip2",
        Ok(b"\xfd7zXZ\0") => "xz",
        _ => return unpack(blob, root, check_size),
    };
    let missing =
        |_| io::Error::other(format!("it is compressed with {name}: install that program on this node"));
    let mut child =
        tools::command(name).map_err(missing)?.arg("-d").stdin(blob).stdout(Stdio::piped()).spawn()?;
    let unpacked = unpack(child.stdout.take().expect("it is piped"), root, check_size);
    unpacked.and(tools::finish(Ok(child), "decompress it"))
}

/// Unpacks a tar archive, plain or compressed with gzip or zstd, into the new directory `root`.
///
/// # Errors
/// The archive is damaged, `check_size` refuses an entry, or a write fails.
pub fn unpack(blob: impl Read, root: &Path, check_size: SizeCheck) -> io::Result<()> {
    let decoded = decompress(blob)?;
    fs::create_dir_all(root)?;
    let mut layer = LayerWriter { root: File::open(root)?.into(), check_size };
    set_owner_and_mode(&layer.root, OsStr::new("."), (0, 0), 0o755)?;

    let mut decoded = BufReader::with_capacity(1 << 16, decoded);
    let mut archive = Archive::new(&mut decoded);
    while let Some(entry) = archive.next_entry().map_err(damaged)? {
        let bytes = entry.size.max(archive.content_bytes()).saturating_add(entry.header_bytes);
        (layer.check_size)(bytes.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(u64::MAX))?;
        let path = normalize_path(&entry.path());
        layer.add(&path, &entry, &mut archive).map_err(at(&path))?;
    }
    // The checksum of the compression comes last, after any amount of padding.
    loop {
        let skipped = io::copy(&mut (&mut decoded).take(PADDING_BYTES), &mut io::sink()).map_err(damaged)?;
        if skipped < PADDING_BYTES {
            return Ok(());
        }
        (layer.check_size)(PADDING_BYTES)?;
    }
}

pub(crate) fn decompress<'a>(blob: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut blob = BufReader::with_capacity(1 << 16, blob);
    Ok(match blob.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(blob)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(blob)?),
        _ => Box::new(blob),
    })
}

struct LayerWriter<'a> {
    root: OwnedFd,
    check_size: SizeCheck<'a>,
}

impl LayerWriter<'_> {
    /// Applies one entry of the archive, which is a file or a whiteout. Keeps the modification time of its directory.
    fn add(&mut self, path: &Path, entry: &Entry, archive: &mut Archive<impl BufRead>) -> io::Result<()> {
        // The root of a container does not get its attributes from a layer.
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let whiteout_target = name.as_bytes().strip_prefix(b".wh.");
        // Some builders list the former content of a directory that this layer has deleted or replaced.
        let is_hidden_already = whiteout_target.is_some() && matches!(self.open(parent), Err(Errno::NOTDIR));
        if is_hidden_already || entry.header.entry_type() == EntryType::XGlobalHeader {
            return Ok(());
        }
        let dir = self.make_parents(parent)?;
        let times = timestamps_of(&dir)?;
        match whiteout_target {
            Some(b".wh..opq") => make_opaque(&dir, OsStr::new("."))?,
            Some(b"" | b"." | b"..") => return Err(escapes_layer_error()),
            Some(whiteout_target) => white_out(&dir, OsStr::from_bytes(whiteout_target))?,
            None => self.create(&dir, name, entry, archive)?,
        }
        Ok(futimens(&dir, &times)?)
    }

    /// Creates the file, directory or link of an entry as `name` in `dir`, in place of what is there. Then sets its
    /// owner, mode, extended attributes and modification time.
    fn create(
        &self,
        dir: &OwnedFd,
        name: &OsStr,
        entry: &Entry,
        archive: &mut Archive<impl BufRead>,
    ) -> io::Result<()> {
        let header = &entry.header;
        let device = || [header.device_major(), header.device_minor()].map(|number| number.ok().flatten());
        let kind = match header.entry_type() {
            EntryType::Regular if entry.path().ends_with(b"/") => EntryType::Directory,
            // The whiteout of overlayfs, in an archive of its upper directory.
            EntryType::Char if device() == [Some(0); 2] => return Ok(white_out(dir, name)?),
            // A container gets its devices from the runtime.
            EntryType::Char | EntryType::Block => return Ok(()),
            kind => kind,
        };
        if kind != EntryType::Directory && file_type(dir, name).is_some() {
            unlinkat(dir, name, AtFlags::empty())?;
        }
        let mut opened = None;
        match kind {
            EntryType::Directory => opened = Some(make_directory(dir, name)?),
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mut file = File::from(openat(dir, name, flags, Mode::empty())?);
                archive.copy(entry, &mut file)?;
                opened = Some(file.into());
            }
            EntryType::Symlink => symlinkat(entry.target(), dir, name)?,
            EntryType::Link => {
                let target = normalize_path(&entry.target());
                let (parent, file) =
                    target.parent().zip(target.file_name()).ok_or_else(escapes_layer_error)?;
                let linked =
                    self.open(parent).and_then(|from| linkat(from, file, dir, name, AtFlags::empty()));
                linked.map_err(io::Error::from).map_err(at(&target))?;
            }
            EntryType::Fifo => mknodat(dir, name, FileType::Fifo, Mode::empty(), 0)?,
            _ => return Err(io::Error::other("the type of this entry is unknown")),
        }
        let [user, group] = entry.owner();
        // A change of the owner clears file capabilities, so they come after it.
        set_owner_and_mode(
            dir,
            name,
            (container_id(user)?, container_id(group)?),
            header.mode().unwrap_or(0),
        )?;
        if let Some(file) = opened {
            set_xattrs(&file, entry)?;
        }
        Ok(utimensat(dir, name, &modified_at(entry.modified()), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn open(&self, dir: &Path) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        loop {
            match openat2(&self.root, Path::new(".").join(dir), flags, Mode::empty(), ResolveFlags::IN_ROOT) {
                // Any rename on the machine can interrupt the check of `..` in a link.
                Err(Errno::AGAIN) => {}
                opened => return opened,
            }
        }
    }

    /// Opens a directory, and first creates it and its parents if they are missing. An archive need not list them.
    fn make_parents(&mut self, path: &Path) -> io::Result<OwnedFd> {
        match (self.open(path), path.parent().zip(path.file_name())) {
            (Err(Errno::NOENT | Errno::NOTDIR), Some((parent, name))) => {
                let dir = self.make_parents(parent)?;
                (self.check_size)(BLOCK_BYTES)?;
                let times = timestamps_of(&dir)?;
                let made = make_directory(&dir, name)?;
                futimens(&dir, &times)?;
                set_owner_and_mode(&dir, name, (0, 0), 0o755).map(|()| made)
            }
            (opened, _) => Ok(opened?),
        }
    }
}

/// Turns a path in an archive into a plain relative path: `/etc`, `./etc` and even `../etc` all mean `etc`.
fn normalize_path(path: &[u8]) -> PathBuf {
    let mut clean = PathBuf::new();
    for component in Path::new(OsStr::from_bytes(path)).components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => _ = clean.pop(),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    clean
}

fn file_type(dir: &OwnedFd, name: &OsStr) -> Option<FileType> {
    statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok().map(|file| FileType::from_raw_mode(file.st_mode))
}

fn open_directory(dir: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    openat(dir, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Creates and opens a directory. Keeps one that exists, and replaces anything else.
fn make_directory(dir: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let existing = file_type(dir, name);
    if existing != Some(FileType::Directory) {
        if existing.is_some() {
            unlinkat(dir, name, AtFlags::empty())?;
        }
        mkdirat(dir, name, Mode::RWXU)?;
    }
    // A device here is always a whiteout, so the directory must still hide the content of the lower layers.
    if existing == Some(FileType::CharacterDevice) {
        make_opaque(dir, name)?;
    }
    Ok(open_directory(dir, name)?)
}

/// Hides `name` in the lower layers. What this layer has under that name stays.
fn white_out(dir: &OwnedFd, name: &OsStr) -> Result<(), Errno> {
    match file_type(dir, name) {
        None => mknodat(dir, name, FileType::CharacterDevice, Mode::empty(), 0),
        Some(FileType::Directory) => make_opaque(dir, name),
        Some(_) => Ok(()),
    }
}

/// Hides the content of a directory in the lower layers.
fn make_opaque(dir: &OwnedFd, name: &OsStr) -> Result<(), Errno> {
    fsetxattr(open_directory(dir, name)?, "user.overlay.opaque", b"y", XattrFlags::empty())
}

fn set_owner_and_mode(dir: &OwnedFd, name: &OsStr, (user, group): (u32, u32), mode: u32) -> io::Result<()> {
    let file = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    // chown clears file capabilities. So the entry of a hard link must not repeat it for the same owner.
    if (file.st_uid, file.st_gid) != (user, group) {
        chownat(dir, name, Some(Uid::from_raw(user)), Some(Gid::from_raw(group)), AtFlags::SYMLINK_NOFOLLOW)?;
    }
    // chmod would follow a symlink.
    if FileType::from_raw_mode(file.st_mode) != FileType::Symlink {
        chmodat(dir, name, Mode::from_raw_mode(mode & 0o7777), AtFlags::empty())?;
    }
    Ok(())
}

/// Sets file capabilities, ACLs and `user.*` attributes.
fn set_xattrs(file: &OwnedFd, entry: &Entry) -> io::Result<()> {
    for (key, value) in &entry.records {
        let Some(name) = key.strip_prefix(b"SCHILY.xattr.") else { continue };
        let set = || fsetxattr(file, name, value, XattrFlags::empty());
        match name {
            b"security.capability" | b"user.overlay.opaque" => set()?,
            b"system.posix_acl_access" | b"system.posix_acl_default" => match set() {
                // The file system has no ACLs, or this one names an id that containers lack.
                Err(Errno::NOTSUP | Errno::INVAL) => {}
                result => result?,
            },
            // The other attributes of overlayfs would redirect it to other files.
            _ if name.starts_with(b"user.") && !name.starts_with(b"user.overlay.") => set()?,
            _ => {}
        }
    }
    Ok(())
}

fn container_id(id: u64) -> io::Result<u32> {
    match u32::try_from(id) {
        Ok(id @ ..=ID_MAX) => Ok(id),
        // chown(2) takes this value as "leave the owner unchanged", so the file belongs to root.
        Ok(u32::MAX) => Ok(0),
        _ => Err(io::Error::other(format!(
            "its owner is {id}, and ids in containers end at {ID_MAX}; build the image with a lower id"
        ))),
    }
}

fn timestamps_of(dir: &OwnedFd) -> io::Result<Timestamps> {
    let dir = fstat(dir)?;
    Ok(modified_at(Timespec { tv_sec: dir.st_mtime, tv_nsec: dir.st_mtime_nsec.try_into().unwrap_or(0) }))
}

pub(crate) fn modified_at(last_modification: Timespec) -> Timestamps {
    Timestamps { last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT }, last_modification }
}

fn escapes_layer_error() -> io::Error {
    io::Error::other("the path leaves the layer")
}

/// The tar crate quotes bytes of the archive.
pub(crate) fn damaged(error: io::Error) -> io::Error {
    io::Error::other(format!("the archive is damaged: {:.200}", error.to_string().escape_debug().to_string()))
}
