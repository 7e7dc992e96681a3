//! The blobs of one server. All functions block.
//!
//! `blobs/ID/data` has the content, and `blobs/ID/sums` an XXH3 of each chunk. So a server notices damage before it
//! sends a chunk, and the reader continues with another copy. The directory is `ID.part` until it is verified and
//! synced, and while it is deleted.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use capstan_model::{
    blobs::{BlobHasher, BlobId},
    mutant, sometimes,
};
use capstan_raft_store::engine::Disk;
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

/// In the data directory.
pub const DIRECTORY: &str = "blobs";
const PART: &str = ".part";
/// One sync of a whole large file would stall the syncs of the Raft log.
const SYNC_EVERY_BYTES: u64 = 4 * 1024 * 1024;
/// Blobs leave so many times the reserve free, below which the cluster refuses writes.
const RESERVES_FREE: u64 = 2;

/// Why an operation on a server's blob files has failed.
#[derive(Debug)]
pub(super) enum FileError {
    /// There is no copy, or it was damaged and is deleted.
    Missing,
    Full {
        missing_bytes: u64,
    },
    Mismatch,
    Io(io::Error),
}

impl From<io::Error> for FileError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The ids of the complete and the partial blobs on a server's disk.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct BlobListing {
    pub(super) complete: BTreeSet<BlobId>,
    pub(super) partial: BTreeSet<BlobId>,
}

/// The on-disk storage of one server's blobs.
pub(super) struct BlobFiles {
    disk: Arc<dyn Disk>,
    chunk_bytes: u64,
    /// The blobs that are arriving. After a restart they begin again. Locked during each change of the directory.
    partial: Mutex<BTreeMap<BlobId, BlobHasher>>,
    /// The bytes that were missing for the last refused blob.
    pub(super) refusals: watch::Sender<u64>,
}

impl BlobFiles {
    pub(super) fn new(disk: Arc<dyn Disk>, chunk_bytes: u64) -> Self {
        Self { disk, chunk_bytes, partial: Mutex::default(), refusals: watch::Sender::new(0) }
    }

    /// Ignores other files. The names are durable only after [`Self::sync_names`].
    pub(super) fn list(&self) -> Result<BlobListing, FileError> {
        let _changing = self.lock();
        let mut listing = BlobListing::default();
        for name in if self.disk.exists(DIRECTORY)? { self.disk.list(DIRECTORY)? } else { Vec::new() } {
            match name.strip_suffix(PART) {
                Some(name) => listing.partial.extend(name.parse::<BlobId>().ok()),
                None => listing.complete.extend(name.parse::<BlobId>().ok()),
            }
        }
        Ok(listing)
    }

    pub(super) fn sync_names(&self) -> Result<(), FileError> {
        self.disk.sync_dir(DIRECTORY)?;
        Ok(self.disk.sync_dir("")?)
    }

    /// Reads from an offset to the end of its chunk. Deletes a damaged copy, so that the repair replaces it.
    pub(super) fn read(&self, blob: BlobId, offset: u64) -> Result<Bytes, FileError> {
        let path = path(blob);
        let chunk_index = offset / self.chunk_bytes;
        if offset >= blob.bytes {
            return Ok(Bytes::new());
        }
        if !self.disk.exists(&path)? {
            return Err(FileError::Missing);
        }
        let read_entry = |file: &str, entry_bytes: u64| {
            let start = chunk_index * entry_bytes;
            match self.disk.read(&format!("{path}/{file}"), start, entry_bytes as usize) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Bytes::new()),
                read => read,
            }
        };
        let chunk = read_entry("data", self.chunk_bytes)?;
        let sum = read_entry("sums", 8)?;
        let skipped = (offset % self.chunk_bytes) as usize;
        let mut is_intact = sum[..] == checksum(&chunk);
        mutant!("damaged-blob-served", is_intact = true);
        if skipped < chunk.len() && is_intact {
            return Ok(chunk.slice(skipped..));
        }
        sometimes!("a server finds a damaged blob");
        tracing::warn!(%blob, offset, "a blob is damaged: deleting the copy of this server");
        self.remove_if(blob, || true)?;
        Err(FileError::Missing)
    }

    /// Appends a chunk if it is the next one. Returns the bytes to send next; `None` once the blob is durable.
    /// After an error it begins again.
    pub(super) fn write(
        &self,
        blob: BlobId,
        offset: u64,
        chunk: &[u8],
    ) -> Result<Option<Range<u64>>, FileError> {
        let mut partial = self.lock();
        let part = path(blob) + PART;
        if !self.disk.exists(&path(blob))? {
            let appended = self.append(blob, partial.remove(&blob), offset, chunk);
            // Ignore a failed cleanup: the first error says more, and the repair deletes the rest with its blob.
            let written = appended.inspect_err(|_| _ = self.disk.remove_dir_all(&part))?;
            if written.bytes() < blob.bytes {
                let wanted = self.chunk_at(blob, written.bytes());
                // Track only a blob that has a directory, because the repair finds stale entries by their directories.
                if written.bytes() > 0 {
                    partial.insert(blob, written);
                }
                return Ok(Some(wanted));
            }
            self.disk.rename(&part, &path(blob))?;
        }
        self.sync_names().map(|()| None)
    }

    fn append(
        &self,
        blob: BlobId,
        written: Option<BlobHasher>,
        offset: u64,
        chunk: &[u8],
    ) -> Result<BlobHasher, FileError> {
        let disk = &self.disk;
        let part = path(blob) + PART;
        let data = format!("{part}/data");
        let sums = format!("{part}/sums");
        let mut written = written.unwrap_or_default();
        self.check_room(blob.bytes - written.bytes())?;
        let given_range = offset..offset.saturating_add(chunk.len() as u64);
        let is_next_chunk = given_range == self.chunk_at(blob, written.bytes());
        if !is_next_chunk {
            return Ok(written);
        }
        if offset == 0 {
            disk.create_dir(DIRECTORY)?;
            disk.remove_dir_all(&part)?;
            disk.create_dir(&part)?;
        }
        disk.append(&data, chunk)?;
        disk.append(&sums, &checksum(chunk))?;
        written.update(chunk);
        let is_complete = written.bytes() == blob.bytes;
        if is_complete && written.id(blob.request) != blob {
            return Err(FileError::Mismatch);
        }
        let mut must_sync = is_complete || written.bytes().is_multiple_of(SYNC_EVERY_BYTES);
        mutant!("blob-not-synced", must_sync = written.bytes().is_multiple_of(SYNC_EVERY_BYTES));
        if must_sync {
            disk.sync_file(&data)?;
        }
        if is_complete {
            disk.sync_file(&sums)?;
            disk.sync_dir(&part)?;
        }
        Ok(written)
    }

    /// Removes a copy, complete or not. No upload finds the copy between the check and the removal.
    pub(super) fn remove_if(&self, blob: BlobId, is_garbage: impl FnOnce() -> bool) -> Result<(), FileError> {
        let mut partial = self.lock();
        let part = path(blob) + PART;
        if !is_garbage() {
            return Ok(());
        }
        partial.remove(&blob);
        self.disk.remove_dir_all(&part)?;
        if self.disk.exists(&path(blob))? {
            self.disk.rename(&path(blob), &part)?;
            self.disk.sync_dir(DIRECTORY)?;
            self.disk.remove_dir_all(&part)?;
        }
        Ok(())
    }

    fn check_room(&self, bytes: u64) -> Result<(), FileError> {
        let space = self.disk.space()?;
        let missing_bytes = (bytes + RESERVES_FREE * space.reserve()).saturating_sub(space.free);
        mutant!("blobs-fill-the-disk", return Ok(()));
        if missing_bytes == 0 {
            return Ok(());
        }
        sometimes!("a disk has no room for a blob");
        self.refusals.send_replace(missing_bytes);
        Err(FileError::Full { missing_bytes })
    }

    fn chunk_at(&self, blob: BlobId, offset: u64) -> Range<u64> {
        offset..blob.bytes.min(offset + self.chunk_bytes)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<BlobId, BlobHasher>> {
        self.partial.lock().expect("no holder panics")
    }
}

fn path(blob: BlobId) -> String {
    format!("{DIRECTORY}/{blob}")
}

fn checksum(chunk: &[u8]) -> [u8; 8] {
    xxh3_64(chunk).to_be_bytes()
}
