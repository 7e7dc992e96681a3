//! Reads tar archives (pax(1), and the manual of GNU tar) as Go's `archive/tar` does, on which images rely.
//!
//! The tar crate decodes only the headers. Its reader splits pax records at newlines, knows no sparse files in
//! that format, demands the last padding, and believes the size of a directory.

use std::{
    fs::File,
    io::{self, BufRead, Read, Seek, SeekFrom},
};

use rustix::fs::Timespec;
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

/// The headers of one entry, with its long names, attributes and holes. They are read into memory.
const HEADERS_BYTES_MAX: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 512;

/// An entry of the tar archive of a layer.
pub(crate) struct Entry {
    pub(crate) header: Header,
    /// The keys and values of pax, which override the header.
    pub(crate) records: Vec<(Vec<u8>, Vec<u8>)>,
    pub(crate) header_bytes: u64,
    /// With the holes of a sparse file.
    pub(crate) size: u64,
    /// The offset and the length of each part that is not a hole: `[offset, length, offset, length, …]`.
    extents: Vec<u64>,
}

/// A streaming reader of the tar archive of an image layer.
pub(crate) struct Archive<R> {
    /// Ends with the content of the current entry.
    input: io::Take<R>,
    padding: u64,
}

impl<R: BufRead> Archive<R> {
    pub(crate) fn new(input: R) -> Self {
        Self { input: input.take(0), padding: 0 }
    }

    /// Reads the headers of the next entry, with the GNU long names and pax records in front of it. Returns `None` at
    /// the end of the archive.
    pub(crate) fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        let header = Header::new_old();
        let mut entry = Entry { header, records: Vec::new(), header_bytes: 0, size: 0, extents: Vec::new() };
        while self.read_header(&mut entry)? {
            let key: &[u8] = match entry.header.entry_type() {
                EntryType::GNULongName => b"path",
                EntryType::GNULongLink => b"linkpath",
                EntryType::XHeader => b"",
                _ => return self.read_content_layout(&mut entry).map(|()| Some(entry)),
            };
            let size = entry.header.entry_size()?;
            self.begin_content(size);
            let data = entry.read(&mut self.input, size)?;
            let is_pax_header = key.is_empty();
            if is_pax_header {
                entry.records.extend(parse_pax_records(&data).ok_or_else(|| invalid("a pax record"))?);
            } else {
                let long_name = data.into_iter().take_while(|byte| *byte != 0).collect();
                entry.records.push((key.into(), long_name));
            }
        }
        Ok(None)
    }

    /// Reads the next header block into `entry`, and verifies its checksum. Returns false at the end of the archive.
    fn read_header(&mut self, entry: &mut Entry) -> io::Result<bool> {
        // Skips what is left of the previous entry.
        copy_exactly(self.input.limit(), &mut self.input, &mut io::sink())?;
        let input = self.input.get_mut();
        io::copy(&mut input.take(self.padding), &mut io::sink())?;
        if input.fill_buf()?.is_empty() {
            return Ok(false);
        }
        let mut block = entry.read(input, BLOCK_BYTES)?;
        if block.iter().all(|byte| *byte == 0) {
            return Ok(false);
        }
        entry.header.as_mut_bytes().copy_from_slice(&block);
        // The checksum counts itself as spaces. Old programs add signed bytes.
        block[148..156].fill(b' ');
        let sum = |value: fn(&u8) -> i64| block.iter().map(value).sum::<i64>();
        let sums = [sum(|byte| (*byte).into()), sum(|byte| byte.cast_signed().into())];
        if sums.contains(&entry.header.cksum()?.into()) { Ok(true) } else { Err(invalid("a checksum")) }
    }

    fn begin_content(&mut self, bytes: u64) {
        self.input.set_limit(bytes);
        self.padding = bytes.wrapping_neg() % BLOCK_BYTES;
    }

    /// Sets the size and the extents. GNU tar has four formats for those of a sparse file.
    fn read_content_layout(&mut self, entry: &mut Entry) -> io::Result<()> {
        use EntryType::{Block, Char, Directory, Fifo, GNUSparse, Link, Symlink};
        let header = entry.header.clone();
        if !matches!(header.entry_type(), Block | Char | Directory | Fifo | Link | Symlink) {
            entry.size = entry.record("size").map_or_else(|| header.entry_size(), number)?;
        }
        self.begin_content(entry.size);

        if let (GNUSparse, Some(gnu)) = (header.entry_type(), header.as_gnu()) {
            // The old GNU format has the extents in the header, and in extension blocks after it.
            entry.size = gnu.real_size()?;
            entry.add_extents(&gnu.sparse)?;
            let mut next = GnuExtSparseHeader::new();
            let mut has_next = gnu.is_extended();
            while has_next {
                next.as_mut_bytes().copy_from_slice(&entry.read(self.input.get_mut(), BLOCK_BYTES)?);
                entry.add_extents(next.sparse())?;
                has_next = next.is_extended();
            }
        } else if let Some(size) = entry.record("GNU.sparse.realsize") {
            entry.size = number(size)?;
            // In pax format 1.0, the content begins with the number of extents, and two lines for each.
            let is_complete = |numbers: &[u64]| match numbers {
                [count, pairs @ ..] => pairs.len() as u64 / 2 >= *count,
                [] => false,
            };
            let mut digits = Vec::new();
            while !is_complete(&entry.extents) {
                for byte in entry.read(&mut self.input, BLOCK_BYTES)? {
                    match byte {
                        b'\n' => entry.extents.push(number(digits.drain(..).as_slice())?),
                        digit => digits.push(digit),
                    }
                }
            }
            // The first number is the count, and not part of an extent.
            entry.extents.remove(0);
        } else if let Some(size) = entry.record("GNU.sparse.size") {
            entry.size = number(size)?;
            // The pax formats 0.0 and 0.1 have the extents in records.
            let lists = entry.records.iter().filter(|(key, _)| {
                matches!(key.strip_prefix(b"GNU.sparse."), Some(b"map" | b"offset" | b"numbytes"))
            });
            let numbers = lists.flat_map(|(_, list)| list.split(|byte| *byte == b','));
            entry.extents = numbers.map(number).collect::<io::Result<_>>()?;
        } else {
            entry.extents = vec![0, entry.size];
        }
        Ok(())
    }

    /// Writes the content of the current entry: at most `entry.size` bytes.
    pub(crate) fn copy(&mut self, entry: &Entry, file: &mut File) -> io::Result<()> {
        let mut end = 0;
        for &[offset, bytes] in entry.extents.as_chunks().0 {
            if offset < end || offset.saturating_add(bytes) > entry.size {
                return Err(invalid("the map of this sparse file"));
            }
            file.seek(SeekFrom::Start(offset))?;
            copy_exactly(bytes, &mut self.input, file)?;
            end = offset + bytes;
        }
        file.set_len(entry.size)
    }

    /// The bytes of the current entry in the archive.
    pub(crate) fn content_bytes(&self) -> u64 {
        self.input.limit()
    }
}

impl Entry {
    pub(crate) fn path(&self) -> Vec<u8> {
        let long = self.record("GNU.sparse.name").or_else(|| self.record("path"));
        long.map_or_else(|| self.header.path_bytes().into(), Vec::from)
    }

    pub(crate) fn target(&self) -> Vec<u8> {
        match self.record("linkpath") {
            Some(target) => target.to_vec(),
            None => self.header.link_name_bytes().unwrap_or_default().into(),
        }
    }

    /// The user and the group. An empty field is 0.
    pub(crate) fn owner(&self) -> [u64; 2] {
        let user = self.record("uid").map_or(self.header.uid(), number);
        let group = self.record("gid").map_or(self.header.gid(), number);
        [user.unwrap_or(0), group.unwrap_or(0)]
    }

    /// Returns the modification time from the pax record `SECONDS.FRACTION`, or else from the header. A time before
    /// 1970 is 0.
    pub(crate) fn modified(&self) -> Timespec {
        let mut parts = self.record("mtime").into_iter().flat_map(|time| time.split(|byte| *byte == b'.'));
        let seconds = parts.next().map_or_else(|| self.header.mtime(), number).unwrap_or(0);
        let fraction = parts.next().unwrap_or_default();
        let padded_fraction = [fraction, &[b'0'; 9]].concat();
        let nanos = number(&padded_fraction[..9]).unwrap_or(0);
        Timespec { tv_sec: seconds.try_into().unwrap_or(0), tv_nsec: nanos.try_into().unwrap_or(0) }
    }

    pub(crate) fn record(&self, key: &str) -> Option<&[u8]> {
        self.records.iter().rfind(|(name, _)| name == key.as_bytes()).map(|(_, value)| &**value)
    }

    /// Reads the next `bytes` of this entry's headers. Their total size is limited, because they are kept in memory.
    fn read(&mut self, input: &mut impl Read, bytes: u64) -> io::Result<Vec<u8>> {
        self.header_bytes = self.header_bytes.saturating_add(bytes);
        if self.header_bytes > HEADERS_BYTES_MAX {
            return Err(io::Error::other("it has more than 1 MiB between two files"));
        }
        let mut data = vec![0; bytes.try_into().map_err(io::Error::other)?];
        input.read_exact(&mut data).map(|()| data)
    }

    fn add_extents(&mut self, extents: &[GnuSparseHeader]) -> io::Result<()> {
        for extent in extents.iter().filter(|extent| !extent.is_empty()) {
            self.extents.extend([extent.offset()?, extent.length()?]);
        }
        Ok(())
    }
}

/// Parses pax records of the form `LENGTH KEY=VALUE\n`, or returns `None` if one is malformed. Drops those without a
/// value, except `user.*` extended attributes.
fn parse_pax_records(mut data: &[u8]) -> Option<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut records = Vec::new();
    while let Some(space) = data.iter().position(|byte| *byte == b' ') {
        let length = usize::try_from(number(&data[..space]).ok()?).ok()?;
        let record = data.split_off(..length)?;
        let assignment = record.get(space + 1..)?.strip_suffix(b"\n")?;
        let mut parts = assignment.splitn(2, |byte| *byte == b'=');
        let key = parts.next()?;
        let value = parts.next()?;
        records.push((key.to_vec(), value.to_vec()));
    }
    records.retain(|(key, value)| !value.is_empty() || key.starts_with(b"SCHILY.xattr.user."));
    Some(records)
}

fn copy_exactly(bytes: u64, from: impl Read, to: &mut impl io::Write) -> io::Result<()> {
    let is_whole = io::copy(&mut from.take(bytes), to)? == bytes;
    if is_whole { Ok(()) } else { Err(io::Error::other("the archive ends inside this file")) }
}

fn number(digits: &[u8]) -> io::Result<u64> {
    String::from_utf8_lossy(digits).parse().map_err(|_| invalid("a number"))
}

fn invalid(what: &str) -> io::Error {
    io::Error::other(format!("{what} is invalid"))
}
