//! Files with the entries that a node has applied, so that a restore can reach any moment after a backup.
//!
//! ```text
//! CAPSTAN LOG 1
//! u32 length, header     the cluster, and the entry before the first one
//! u32 length, entry      as in the Raft log, each with its checksum
//! …
//! ```
//!
//! The owner of such a file appends to it and syncs it. A crash may cut the last entry or damage it. Then the
//! next file begins with that entry.

use std::io::{self, BufRead, ErrorKind, Read};

use bytes::Bytes;
use capstan_model::{ids::ClusterId, machine::command::Entry};
use openraft::{RaftLogReader, entry::RaftEntry as _};
use serde::{Deserialize, Serialize};

use crate::{
    handle::ClusterHandle, recovery::offline_state::to_logged_entry, storage::rows, type_config::RaftEntry,
};

const FIRST_LINE: &[u8] = b"CAPSTAN LOG 1\n";
const LENGTH_BYTES: usize = 4;
/// More than the largest entry, which fits into a message between nodes.
const ENTRY_BYTES_MAX: usize = 64 << 20;

/// The header of a file of applied log entries, for point-in-time restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileHeader {
    pub cluster: ClusterId,
    /// The index of the entry before the first one in the file.
    pub after: u64,
}

#[derive(Serialize, Deserialize)]
enum StoredHeader {
    V1 { cluster: ClusterId, after: u64 },
}

/// An entry, as apply needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedEntry {
    pub index: u64,
    pub term: u64,
    /// `None` for an entry of Raft itself: see [`capstan_model::machine::apply::apply_blank`].
    pub entry: Option<Entry>,
}

/// Entries that follow each other, encoded for a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedEntries {
    /// The index of the first one, or of the next one that this node applies.
    pub first: u64,
    /// The index of the last one; before `first` if there are none.
    pub last: u64,
    pub bytes: Vec<u8>,
}

impl FileHeader {
    /// The first bytes of the file.
    pub fn encode(self) -> Vec<u8> {
        let Self { cluster, after } = self;
        let mut bytes = FIRST_LINE.to_vec();
        put(&mut bytes, &rows::seal(&StoredHeader::V1 { cluster, after }, &[]));
        bytes
    }
}

impl ClusterHandle {
    /// The entries after `after` that this node has applied, at most about 8 MiB of them. If the first one
    /// does not follow `after` directly, the log has purged the entries between them.
    pub async fn applied_entries(&self, after: u64) -> io::Result<EncodedEntries> {
        let applied = self.view().index();
        if applied <= after {
            return Ok(EncodedEntries { first: after + 1, last: after, bytes: Vec::new() });
        }
        let mut log = self.shared.store.log();
        let entries = log.limited_get_log_entries(after + 1, applied + 1).await?;
        let mut bytes = Vec::new();
        for entry in &entries {
            put(&mut bytes, &rows::encode_entry(entry));
        }
        let first = entries.first().map_or(applied + 1, RaftEntry::index);
        let last = entries.last().map_or(applied, RaftEntry::index);
        Ok(EncodedEntries { first, last, bytes })
    }
}

/// Appends a sealed record to `bytes`, with its length in front.
fn put(bytes: &mut Vec<u8>, sealed: &[u8]) {
    let length = u32::try_from(sealed.len()).expect("an entry is smaller than 4 GiB");
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(sealed);
}

/// Reads the entries of one file. Ends at a cut entry, and after the first error.
#[derive(Debug)]
pub struct EntryReader<R> {
    input: R,
    beginning: FileHeader,
    has_failed: bool,
}

impl<R: BufRead> EntryReader<R> {
    /// Reads the beginning of a file. `None` if a crash has cut it.
    ///
    /// # Errors
    /// The file is not one of these, or it cannot be read.
    pub fn open(mut input: R) -> io::Result<Option<Self>> {
        let Some(first_line) = read(&mut input, FIRST_LINE.len())? else { return Ok(None) };
        if first_line != FIRST_LINE {
            return Err(io::Error::new(ErrorKind::InvalidData, "it is not a log of Capstan"));
        }
        let Some(header) = read_sealed(&mut input)? else { return Ok(None) };
        let StoredHeader::V1 { cluster, after } = rows::decode(&header)?;
        Ok(Some(Self { input, beginning: FileHeader { cluster, after }, has_failed: false }))
    }

    pub fn beginning(&self) -> FileHeader {
        self.beginning
    }

    fn read_entry(&mut self) -> io::Result<Option<LoggedEntry>> {
        let sealed = read_sealed(&mut self.input)?;
        sealed.map(|sealed| to_logged_entry(&rows::decode_entry(&sealed)?)).transpose()
    }
}

impl<R: BufRead> Iterator for EntryReader<R> {
    /// An error of the kind [`ErrorKind::InvalidData`] is a damaged entry.
    type Item = io::Result<LoggedEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed {
            return None;
        }
        let entry = self.read_entry();
        self.has_failed = entry.is_err();
        entry.transpose()
    }
}

/// Reads a length, and then that many bytes. Returns `None` if the input ends before the record is complete.
fn read_sealed(input: &mut impl BufRead) -> io::Result<Option<Bytes>> {
    let Some(length) = read(input, LENGTH_BYTES)? else { return Ok(None) };
    let length = u32::from_le_bytes(length.as_slice().try_into().expect("four bytes were read"));
    // After a power cut, the end of a file may be any bytes.
    match usize::try_from(length) {
        Ok(length @ 1..=ENTRY_BYTES_MAX) => Ok(read(input, length)?.map(Bytes::from)),
        _ => Err(io::Error::new(ErrorKind::InvalidData, format!("an entry of {length} bytes"))),
    }
}

/// Reads exactly `len` bytes. Returns `None` if the input is shorter.
fn read(input: &mut impl BufRead, len: usize) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    input.take(len as u64).read_to_end(&mut bytes)?;
    Ok((bytes.len() == len).then_some(bytes))
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;
    use openraft::EntryPayload;

    use super::*;
    use crate::type_config::{EntryData, LogId};

    const BEGINNING: FileHeader = FileHeader { cluster: ClusterId(7), after: 4 };

    fn entry(time: u64) -> Entry {
        Entry::V1 { time: Timestamp(time), settled: vec![], commands: vec![] }
    }

    /// A file with entries 5 and 6, and the places at which its parts end.
    fn file() -> (Vec<u8>, Vec<usize>) {
        let mut bytes = BEGINNING.encode();
        let mut ends = vec![bytes.len()];
        let data = postcard::to_stdvec(&entry(9)).unwrap();
        for (index, payload) in [(5, EntryPayload::Blank), (6, EntryPayload::Normal(EntryData(data.into())))]
        {
            let entry = RaftEntry { log_id: LogId::new(2.into(), index), payload };
            put(&mut bytes, &rows::encode_entry(&entry));
            ends.push(bytes.len());
        }
        (bytes, ends)
    }

    fn all(bytes: &[u8]) -> Vec<io::Result<LoggedEntry>> {
        EntryReader::open(bytes).unwrap().map_or_else(Vec::new, Iterator::collect)
    }

    #[test]
    fn entries_are_read_as_they_were_written() {
        let (bytes, _) = file();
        assert_eq!(EntryReader::open(&*bytes).unwrap().unwrap().beginning(), BEGINNING);
        let read: Vec<_> = all(&bytes).into_iter().map(Result::unwrap).collect();
        let expected = [
            LoggedEntry { index: 5, term: 2, entry: None },
            LoggedEntry { index: 6, term: 2, entry: Some(entry(9)) },
        ];
        assert_eq!(read, expected);
    }

    #[test]
    fn a_cut_file_has_the_entries_before_the_cut() {
        let (bytes, ends) = file();
        for cut in 0..=bytes.len() {
            let whole = ends.iter().filter(|end| **end <= cut).count().saturating_sub(1);
            let read = all(&bytes[..cut]);
            assert!(read.iter().all(Result::is_ok) && read.len() == whole, "cut at {cut}: {read:?}");
        }
    }

    #[test]
    fn a_damaged_entry_ends_the_file() {
        let (bytes, ends) = file();
        for place in ends[0]..ends[1] {
            let mut damaged = bytes.clone();
            damaged[place] ^= 0x10;
            let read = all(&damaged);
            // A wrong length may reach beyond the end of the file.
            assert!(read.len() <= 1 && read.iter().all(Result::is_err), "damaged at {place}: {read:?}");
        }
        assert_eq!(EntryReader::open(&b"CAPSTAN BACKUP 1\n"[..]).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
