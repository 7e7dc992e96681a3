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
const CHECKSUM_BYTES: u64 = 8;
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

    /// Lists the complete and the partial blobs, and ignores other files. The names are durable only after
    /// [`Self::sync_names`].
    pub(super) fn list(&self) -> Result<BlobListing, FileError> {
        let _changing = self.lock();
        let mut listing = BlobListing::default();
        let names = if self.disk.exists(DIRECTORY)? { self.disk.list(DIRECTORY)? } else { Vec::new() };
        for name in names {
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

        // Both files have one entry for each chunk. A missing file reads as empty, and so counts as damage.
        let read_entry = |file: &str, entry_bytes: u64| {
            let start = chunk_index * entry_bytes;
            match self.disk.read(&format!("{path}/{file}"), start, entry_bytes as usize) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Bytes::new()),
                read => read,
            }
        };
        let chunk = read_entry("data", self.chunk_bytes)?;
        let stored_checksum = read_entry("sums", CHECKSUM_BYTES)?;
        let offset_in_chunk = (offset % self.chunk_bytes) as usize;
        let mut is_intact = stored_checksum[..] == checksum(&chunk);
        mutant!("damaged-blob-served", is_intact = true);
        if offset_in_chunk < chunk.len() && is_intact {
            return Ok(chunk.slice(offset_in_chunk..));
        }

        sometimes!("a server finds a damaged blob");
        tracing::warn!(%blob, offset, "a blob is damaged: deleting the copy of this server");
        self.remove_if(blob, || true)?;
        Err(FileError::Missing)
    }

    /// Appends a chunk if it is the next one. Returns the bytes to send next; `None` once the blob is durable.
    /// After an error, the upload starts again from the first byte.
    pub(super) fn write(
        &self,
        blob: BlobId,
        offset: u64,
        chunk: &[u8],
    ) -> Result<Option<Range<u64>>, FileError> {
        let mut partial = self.lock();
        let partial_dir = path(blob) + PART;
        if !self.disk.exists(&path(blob))? {
            let appended = self.append(blob, partial.remove(&blob), offset, chunk);
            // Ignore a failed cleanup: the first error says more, and the repair deletes the rest with its blob.
            let hasher = appended.inspect_err(|_| _ = self.disk.remove_dir_all(&partial_dir))?;
            if hasher.bytes() < blob.bytes {
                let wanted = self.chunk_at(blob, hasher.bytes());
                // Track only a blob that has a directory, because the repair finds stale entries by their directories.
                if hasher.bytes() > 0 {
                    partial.insert(blob, hasher);
                }
                return Ok(Some(wanted));
            }
            self.disk.rename(&partial_dir, &path(blob))?;
        }
        self.sync_names().map(|()| None)
    }

    /// Appends a chunk and its checksum to a partial blob, unless it is not the next chunk. After the last one,
    /// verifies and syncs the blob. Takes and returns the hasher of all bytes that are written so far.
    fn append(
        &self,
        blob: BlobId,
        hasher: Option<BlobHasher>,
        offset: u64,
        chunk: &[u8],
    ) -> Result<BlobHasher, FileError> {
        let disk = &self.disk;
        let partial_dir = path(blob) + PART;
        let data = format!("{partial_dir}/data");
        let sums = format!("{partial_dir}/sums");

        let mut hasher = hasher.unwrap_or_default();
        self.check_room(blob.bytes - hasher.bytes())?;
        let given_range = offset..offset.saturating_add(chunk.len() as u64);
        let is_next_chunk = given_range == self.chunk_at(blob, hasher.bytes());
        if !is_next_chunk {
            return Ok(hasher);
        }

        if offset == 0 {
            disk.create_dir(DIRECTORY)?;
            disk.remove_dir_all(&partial_dir)?;
            disk.create_dir(&partial_dir)?;
        }
        disk.append(&data, chunk)?;
        disk.append(&sums, &checksum(chunk))?;
        hasher.update(chunk);

        let is_complete = hasher.bytes() == blob.bytes;
        if is_complete && hasher.id(blob.request) != blob {
            return Err(FileError::Mismatch);
        }
        let mut must_sync = is_complete || hasher.bytes().is_multiple_of(SYNC_EVERY_BYTES);
        mutant!("blob-not-synced", must_sync = hasher.bytes().is_multiple_of(SYNC_EVERY_BYTES));
        if must_sync {
            disk.sync_file(&data)?;
        }
        if is_complete {
            disk.sync_file(&sums)?;
            disk.sync_dir(&partial_dir)?;
        }
        Ok(hasher)
    }

    /// Removes a copy, complete or not. No upload finds the copy between the check and the removal.
    pub(super) fn remove_if(&self, blob: BlobId, is_garbage: impl FnOnce() -> bool) -> Result<(), FileError> {
        let mut partial = self.lock();
        let partial_dir = path(blob) + PART;
        if !is_garbage() {
            return Ok(());
        }
        partial.remove(&blob);
        self.disk.remove_dir_all(&partial_dir)?;
        if self.disk.exists(&path(blob))? {
            // Rename it first, so that a crash cannot leave a half-deleted copy that looks complete.
            self.disk.rename(&path(blob), &partial_dir)?;
            self.disk.sync_dir(DIRECTORY)?;
            self.disk.remove_dir_all(&partial_dir)?;
        }
        Ok(())
    }

    /// Fails if writing `bytes` would leave too little free space, and then publishes the shortfall in `refusals`.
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
