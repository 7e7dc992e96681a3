//! Turns a layer (OCI image specification, `layer.md`) into a directory for an overlay mount with `userxattr`.
//!
//! The archive is not trusted. The kernel resolves each parent directory with `RESOLVE_BENEATH`, and no
//! operation follows a link in the last component. So nothing outside the layer is read or changed.

use std::{
    cell::Cell,
    ffi::OsStr,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::{Component, Path, PathBuf},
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
use tar::{Archive, Entry, EntryType};

use super::at;
use crate::userns::IDS;

/// The headers of one entry, with its long names and attributes. The tar crate reads them into memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
/// The highest id of a user or a group in a container.
const ID_MAX: u32 = IDS - 1;
/// Each entry counts as whole blocks, so a limit on the size also limits the number of files.
const BLOCK_BYTES: u64 = 4096;

/// Is told the size of each entry before it is written, and may refuse it.
type Charge<'a> = &'a mut dyn FnMut(u64) -> io::Result<()>;

/// Unpacks a tar archive, plain or compressed with gzip or zstd, into the new directory `root`.
///
/// # Errors
/// The archive is damaged, a path leaves the layer, `charge` refuses an entry, or a write fails.
pub fn unpack(blob: impl Read, root: &Path, charge: Charge) -> io::Result<()> {
    let mut blob = BufReader::with_capacity(1 << 16, blob);
    let decoded: Box<dyn Read> = match blob.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(blob)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(blob)?),
        _ => Box::new(blob),
    };
    fs::create_dir_all(root)?;
    let mut layer = LayerWriter { root: File::open(root)?.into(), charge };
    set_access(&layer.root, OsStr::new("."), (0, 0), Some(0o755))?;

    let left = Cell::new(HEADERS_BYTES_MAX);
    let mut archive = Archive::new(Metered { inner: decoded, left: &left });
    for entry in archive.entries()? {
        let mut entry = entry.map_err(damaged)?;
        let path = entry.path()?.into_owned();
        let bytes = entry.size().saturating_add(HEADERS_BYTES_MAX - left.get());
        (layer.charge)(bytes.checked_next_multiple_of(BLOCK_BYTES).unwrap_or(u64::MAX))?;
        left.set(u64::MAX);
        layer.add(&path, &mut entry).map_err(at(&path))?;
        io::copy(&mut entry, &mut io::sink()).map_err(damaged)?;
        left.set(HEADERS_BYTES_MAX);
    }
    // The checksum of the compression comes last.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop).map_err(damaged)
}

/// Fails instead of reading more than `left` bytes.
struct Metered<'a, R> {
    inner: R,
    left: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(buffer)?;
        let left = self.left.get().checked_sub(read as u64);
        self.left.set(left.ok_or_else(|| io::Error::other("it has more than 1 MiB between two files"))?);
        Ok(read)
    }
}

struct LayerWriter<'a> {
    root: OwnedFd,
    charge: Charge<'a>,
}

impl LayerWriter<'_> {
    fn add(&mut self, path: &Path, entry: &mut Entry<impl Read>) -> io::Result<()> {
        let path = relative(path)?;
        // The root of a container does not get its attributes from a layer.
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
        let dir = self.make_parents(parent)?;
        let modified = fstat(&dir)?.st_mtime;
        match name.as_bytes().strip_prefix(b".wh.") {
            Some(b".wh..opq") => make_opaque(&dir, OsStr::new("."))?,
            Some(b"" | b"." | b"..") => return Err(leaves_layer()),
            Some(hidden) => white_out(&dir, OsStr::from_bytes(hidden))?,
            None => self.create(&dir, name, entry)?,
        }
        Ok(futimens(&dir, &modified_at(modified))?)
    }

    fn create(&self, dir: &OwnedFd, name: &OsStr, entry: &mut Entry<impl Read>) -> io::Result<()> {
        // As in Go, which writes most layers, an empty field is 0.
        let header = entry.header();
        let owner = (id(header.uid().unwrap_or(0))?, id(header.gid().unwrap_or(0))?);
        let mut mode = Some(header.mode().unwrap_or(0));
        let modified = i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0);
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        let kind = match header.entry_type() {
            EntryType::Regular if entry.path_bytes().ends_with(b"/") => EntryType::Directory,
            // A container gets its devices from the runtime.
            EntryType::Char | EntryType::Block | EntryType::XGlobalHeader => return Ok(()),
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
                if io::copy(entry, &mut file)? != entry.size() {
                    return Err(io::Error::other("the archive ends inside this file"));
                }
                opened = Some(file.into());
            }
            EntryType::Symlink => {
                symlinkat(&target, dir, name)?;
                mode = None;
            }
            EntryType::Link => {
                let target = relative(&target)?;
                let (parent, file) = target.parent().zip(target.file_name()).ok_or_else(leaves_layer)?;
                let linked =
                    self.open(parent).and_then(|from| linkat(from, file, dir, name, AtFlags::empty()));
                return linked.map_err(explain).map_err(at(&target));
            }
            EntryType::Fifo => mknodat(dir, name, FileType::Fifo, Mode::empty(), 0)?,
            _ => return Err(io::Error::other("the type of this entry is unknown")),
        }
        // A change of the owner clears file capabilities, so they come after it.
        set_access(dir, name, owner, mode)?;
        if let Some(file) = opened {
            set_attributes(&file, entry)?;
        }
        Ok(utimensat(dir, name, &modified_at(modified), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn open(&self, dir: &Path) -> Result<OwnedFd, Errno> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        loop {
            match openat2(&self.root, Path::new(".").join(dir), flags, Mode::empty(), ResolveFlags::BENEATH) {
                // Any rename on the machine can interrupt the check of `..` in a link.
                Err(Errno::AGAIN) => {}
                opened => return opened,
            }
        }
    }

    /// Opens a directory. An archive need not have entries for it and its parents.
    fn make_parents(&mut self, path: &Path) -> io::Result<OwnedFd> {
        match (self.open(path), path.parent().zip(path.file_name())) {
            (Err(Errno::NOENT | Errno::NOTDIR), Some((parent, name))) => {
                let dir = self.make_parents(parent)?;
                (self.charge)(BLOCK_BYTES)?;
                let modified = fstat(&dir)?.st_mtime;
                let made = make_directory(&dir, name)?;
                futimens(&dir, &modified_at(modified))?;
                set_access(&dir, name, (0, 0), Some(0o755)).map(|()| made)
            }
            (opened, _) => opened.map_err(explain),
        }
    }
}

/// Archives have both `/etc` and `./etc` for `etc`.
fn relative(path: &Path) -> io::Result<PathBuf> {
    let names = path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(Ok(name)),
        Component::ParentDir => Some(Err(leaves_layer())),
        Component::RootDir | Component::CurDir | Component::Prefix(_) => None,
    });
    names.collect()
}

fn file_type(dir: &OwnedFd, name: &OsStr) -> Option<FileType> {
    statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok().map(|file| FileType::from_raw_mode(file.st_mode))
}

fn open_directory(dir: &OwnedFd, name: &OsStr) -> Result<OwnedFd, Errno> {
    openat(dir, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Keeps a directory that exists, and replaces anything else. Only whiteouts are devices.
fn make_directory(dir: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    let existing = file_type(dir, name);
    if existing != Some(FileType::Directory) {
        if existing.is_some() {
            unlinkat(dir, name, AtFlags::empty())?;
        }
        mkdirat(dir, name, Mode::RWXU)?;
    }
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

/// A symlink must get no `mode`, because that would change its target.
fn set_access(dir: &OwnedFd, name: &OsStr, (user, group): (u32, u32), mode: Option<u32>) -> io::Result<()> {
    chownat(dir, name, Some(Uid::from_raw(user)), Some(Gid::from_raw(group)), AtFlags::SYMLINK_NOFOLLOW)?;
    if let Some(mode) = mode {
        chmodat(dir, name, Mode::from_raw_mode(mode & 0o7777), AtFlags::empty())?;
    }
    Ok(())
}

/// Sets file capabilities and the attributes of users. Those of overlayfs would redirect it to other files.
fn set_attributes(file: &OwnedFd, entry: &mut Entry<impl Read>) -> io::Result<()> {
    // The tar crate cannot read a value with a newline. Signatures of files often have one, and are not needed.
    for record in entry.pax_extensions()?.into_iter().flatten().flatten() {
        let Some(name) = record.key_bytes().strip_prefix(b"SCHILY.xattr.") else { continue };
        if name == b"security.capability"
            || (name.starts_with(b"user.") && !name.starts_with(b"user.overlay."))
        {
            fsetxattr(file, name, record.value_bytes(), XattrFlags::empty())?;
        }
    }
    Ok(())
}

fn id(id: u64) -> io::Result<u32> {
    let valid = u32::try_from(id).ok().filter(|id| *id <= ID_MAX);
    valid.ok_or_else(|| io::Error::other(format!("its owner is {id}, and ids in containers end at {ID_MAX}")))
}

fn modified_at(seconds: i64) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec { tv_sec: seconds, tv_nsec: 0 },
    }
}

fn explain(error: Errno) -> io::Error {
    if error == Errno::XDEV { leaves_layer() } else { error.into() }
}

fn leaves_layer() -> io::Error {
    io::Error::other("the path leaves the layer")
}

/// The tar crate quotes bytes of the archive.
fn damaged(error: io::Error) -> io::Error {
    io::Error::other(format!("the archive is damaged: {:.200}", error.to_string().escape_debug().to_string()))
}
