//! Writes a directory as an archive. After an error the archive has no end, so no import takes it.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{File, Metadata},
    io::{self, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use capstan_os::volume_archive::trailer;
use flate2::CrcWriter;
use rustix::{
    buffer::spare_capacity,
    fs::{Dir, FileType, OFlags, SeekFrom, fgetxattr, flistxattr, readlinkat, seek},
    io::Errno,
};
use tar::{EntryType, Header};

use super::{
    MARK, Owners, is_portable_xattr, open,
    owners::{GROUP, USER},
};
use crate::image::at;

/// Later holes of a file travel as zeros, so that its map stays below the 1 MiB that readers take.
const EXTENTS_MAX: usize = 20_000;
/// Linux has no larger attribute, and no longer list of them.
const ATTRIBUTE_BYTES: usize = 64 * 1024;
const READ_BYTES: u64 = 256 * 1024;

/// Takes the entries of an archive.
pub(super) trait Output: Write {
    /// Adds a part of a file.
    fn copy(&mut self, file: &File, offset: u64, bytes: u64) -> io::Result<()>;

    /// Comes before each entry below the top. Returns whether the packer has to write it.
    fn begin_entry(&mut self, _parent: &File, _name: &OsStr, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }
}

/// Writes an archive with its checksum.
pub(super) struct ArchiveWriter<'a>(CrcWriter<&'a mut dyn Write>);

struct Packer<'a> {
    output: &'a mut dyn Output,
    owners: Owners,
    /// The first path of each file with several, by device and inode.
    linked: BTreeMap<(u64, u64), PathBuf>,
    /// The pax records of the next entry.
    records: Vec<u8>,
}

pub(super) fn pack(top: &File, record: &[u8], owners: Owners, output: &mut dyn Write) -> io::Result<()> {
    let mut archive = ArchiveWriter::new(output);
    write_entries(top, record, owners, &mut archive)?;
    archive.finish()
}

/// Writes the entries of all files below `top`, depth first. The first entry carries the volume's `record` as a
/// comment.
pub(super) fn write_entries(
    top: &File,
    record: &[u8],
    owners: Owners,
    output: &mut dyn Output,
) -> io::Result<()> {
    let mut packer = Packer { output, owners, linked: BTreeMap::new(), records: Vec::new() };
    packer.add_pax_record("comment", [MARK, record].concat());
    let mut stack = Vec::from_iter(packer.add(top, ".".as_ref(), ".".as_ref())?);
    while let Some((path, directory, entries)) = stack.last_mut() {
        let Some(entry) = entries.next().transpose()? else {
            stack.pop();
            continue;
        };
        let name = OsStr::from_bytes(entry.file_name().to_bytes());
        if name == "." || name == ".." {
            continue;
        }
        let path = path.join(name);
        let added = match packer.output.begin_entry(directory, name, &path) {
            Ok(true) => packer.add(directory, name, &path),
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        };
        match added {
            // A program that uses the volume has deleted the file meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            added => stack.extend(added.map_err(at(&path))?),
        }
    }
    Ok(())
}

impl<'a> ArchiveWriter<'a> {
    pub(super) fn new(output: &'a mut dyn Write) -> Self {
        Self(CrcWriter::new(output))
    }

    /// Ends the archive with the two zero blocks of tar, followed by a trailer with the checksum.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.write_all(&[0; 512])?;
        let end = [vec![0; 512], trailer(self.0.crc())].concat();
        self.write_all(&padded(end))?;
        self.flush()
    }
}

impl Write for ArchiveWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Output for ArchiveWriter<'_> {
    fn copy(&mut self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        copy_range(file, offset, bytes, self)
    }
}

pub(super) fn copy_range(file: &File, offset: u64, bytes: u64, to: &mut dyn Write) -> io::Result<()> {
    let mut buffer = vec![0; bytes.min(READ_BYTES) as usize];
    for start in (0..bytes).step_by(READ_BYTES as usize) {
        let chunk = &mut buffer[..(bytes - start).min(READ_BYTES) as usize];
        file.read_exact_at(chunk, offset + start).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => shortened(),
            _ => error,
        })?;
        to.write_all(chunk)?;
    }
    Ok(())
}

pub(super) fn shortened() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the file became shorter while it was read")
}

impl Packer<'_> {
    /// Writes one entry. For a directory, returns its path, handle and children, which the caller adds next.
    fn add(&mut self, parent: &File, name: &OsStr, path: &Path) -> io::Result<Option<(PathBuf, File, Dir)>> {
        let path_handle = open(parent, name, OFlags::PATH)?;
        let metadata = path_handle.metadata()?;
        let inode = (metadata.dev(), metadata.ino());
        if metadata.nlink() > 1
            && let Some(first_path) = self.linked.get(&inode).cloned()
        {
            self.write_header(EntryType::Link, path, first_path.as_os_str().as_bytes(), &metadata, 0)?;
            return Ok(None);
        }
        match FileType::from_raw_mode(metadata.mode()) {
            FileType::Directory => {
                let directory = self.open_with_attributes(&path_handle)?;
                self.write_header(EntryType::Directory, &path.join(""), b"", &metadata, 0)?;
                let entries = Dir::read_from(&directory)?;
                return Ok(Some((path.to_owned(), directory, entries)));
            }
            FileType::RegularFile => self.add_file(&path_handle, path, &metadata)?,
            FileType::Symlink => {
                let target = readlinkat(&path_handle, "", Vec::new())?;
                self.write_header(EntryType::Symlink, path, target.as_bytes(), &metadata, 0)?;
            }
            FileType::Fifo => self.write_header(EntryType::Fifo, path, b"", &metadata, 0)?,
            // A server creates its socket at each start.
            FileType::Socket => return Ok(None),
            _ => return Err(io::Error::other("a device cannot be copied; delete it")),
        }
        // Further names of this file become hard links to this entry.
        if metadata.nlink() > 1 {
            self.linked.insert(inode, path.to_owned());
        }
        Ok(None)
    }

    /// Reopens an `O_PATH` handle for reading, and adds the portable extended attributes of its file to the pax records
    /// of the next entry.
    fn open_with_attributes(&mut self, path_handle: &File) -> io::Result<File> {
        let file = File::open(capstan_os::path_of(path_handle))?;
        let mut names: Vec<u8> = Vec::with_capacity(ATTRIBUTE_BYTES);
        match flistxattr(&file, spare_capacity(&mut names)) {
            Ok(_) | Err(Errno::NOTSUP) => {}
            Err(errno) => return Err(errno.into()),
        }
        for name in names.split(|byte| *byte == 0).filter(|name| is_portable_xattr(name)) {
            let mut value: Vec<u8> = Vec::with_capacity(ATTRIBUTE_BYTES);
            fgetxattr(&file, name, spare_capacity(&mut value))?;
            self.add_pax_record([&b"SCHILY.xattr."[..], name].concat(), value);
        }
        Ok(file)
    }

    /// Writes a regular file. One with holes is written in GNU tar's sparse format 1.0: a map of its extents, and then
    /// their data.
    fn add_file(&mut self, path_handle: &File, path: &Path, metadata: &Metadata) -> io::Result<()> {
        let file = self.open_with_attributes(path_handle)?;
        let extents = extents(&file, metadata.len())?;
        let bytes: u64 = extents.iter().map(|(_, bytes)| bytes).sum();
        let mut sparse_map = Vec::new();
        let mut path = path.to_owned();
        let has_holes = bytes < metadata.len();
        if has_holes {
            self.add_pax_record("GNU.sparse.major", "1");
            self.add_pax_record("GNU.sparse.minor", "0");
            self.add_pax_record("GNU.sparse.name", path.as_os_str().as_bytes());
            self.add_pax_record("GNU.sparse.realsize", metadata.len().to_string());
            writeln!(sparse_map, "{}", extents.len())?;
            extents.iter().try_for_each(|(offset, bytes)| writeln!(sparse_map, "{offset}\n{bytes}"))?;
            sparse_map = padded(sparse_map);
            // A program that does not know this format must not take the content for the file.
            path = format!("./GNUSparseFile.0/{}", metadata.ino()).into();
        }

        self.write_header(EntryType::Regular, &path, b"", metadata, sparse_map.len() as u64 + bytes)?;
        self.output.write_all(&sparse_map)?;
        for (offset, bytes) in extents {
            self.output.copy(&file, offset, bytes)?;
        }
        let padding = (bytes.wrapping_neg() % 512) as usize;
        self.output.write_all(&[0; 512][..padding])
    }

    /// Writes the pending pax records as an extended header, and then the ustar header of an entry with `bytes` of
    /// content. `target` is the target of a link, or empty.
    fn write_header(
        &mut self,
        kind: EntryType,
        path: &Path,
        target: &[u8],
        metadata: &Metadata,
        bytes: u64,
    ) -> io::Result<()> {
        let mut header = Header::new_ustar();
        let old = header.as_old_mut();
        let names =
            [("path", &mut old.name, path.as_os_str().as_bytes()), ("linkpath", &mut old.linkname, target)];
        for (key, field, name) in names {
            let written = field.as_mut_slice().write(name)?;
            // A name that is too long for its ustar field goes into a pax record.
            if written < name.len() {
                self.add_pax_record(key, name);
            }
        }

        self.add_pax_record("mtime", format!("{}.{:09}", metadata.mtime(), metadata.mtime_nsec()));
        header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
        header.set_mode(metadata.mode() & 0o7777);
        header.set_uid(self.owners.export(USER, metadata.uid()));
        header.set_gid(self.owners.export(GROUP, metadata.gid()));

        let records = std::mem::take(&mut self.records);
        for (kind, bytes, content) in
            [(EntryType::XHeader, records.len() as u64, records), (kind, bytes, Vec::new())]
        {
            header.set_entry_type(kind);
            header.set_size(bytes);
            header.set_cksum();
            self.output.write_all(header.as_bytes())?;
            self.output.write_all(&padded(content))?;
        }
        Ok(())
    }

    /// Appends a pax record of the form `LENGTH KEY=VALUE\n`, where `LENGTH` includes its own digits.
    fn add_pax_record(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let rest = [&b" "[..], key.as_ref(), b"=", value.as_ref(), b"\n"].concat();
        let with_digits = |length: usize| rest.len() + length.to_string().len();
        // Adding the digits may make the length one digit longer.
        let length = with_digits(with_digits(rest.len()));
        self.records.extend(length.to_string().bytes());
        self.records.extend(rest);
    }
}

/// The offset and the length of each part that is not a hole. The last one reaches the end, and may be empty.
fn extents(file: &File, size: u64) -> io::Result<Vec<(u64, u64)>> {
    let seek_or_end = |target| match seek(file, target) {
        // The search has reached the end of the file.
        Err(Errno::NXIO) => Ok(size),
        found => found.map(|offset| offset.min(size)),
    };
    let mut extents = Vec::new();
    let mut end = 0;
    while end < size {
        let start = seek_or_end(SeekFrom::Data(end))?;
        end = if extents.len() < EXTENTS_MAX { seek_or_end(SeekFrom::Hole(start))? } else { size };
        extents.push((start, end - start));
    }
    Ok(extents)
}

fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(512), 0);
    bytes
}
