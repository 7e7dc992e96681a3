//! Snapshots: directories that hold a checkpoint of the state engine and a manifest with a hash for each file.
//!
//! ```text
//! snapshots/<index>-<number>/manifest    kept; at most two, and those being sent
//! snapshots/<index>-<number>/db/...
//! snapshots/building-<number>/           not yet offered; removed at the next start
//! snapshots/receiving-<number>/
//! snapshots/received-<number>/           complete and checked, waiting for openraft to install it
//! snapshots/removing-<number>/           no longer kept
//! ```
//!
//! A directory gets its final name only once its content is durable, so every directory with such a name is
//! complete. An installed snapshot stays unchanged: the live database is built beside it, because openraft
//! may send it on or install it again.
//!
//! The disk may damage a snapshot later. The start then sets it aside (`damaged.rs`).

mod build;
mod damaged;
mod manifest;
mod receive;

use std::{
    cmp::Reverse,
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use capstan_model::failpoint;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use self::manifest::SnapshotFile;
use self::{build::LastBuilt, damaged::DamagedSnapshots};
pub(crate) use self::{
    build::SnapshotBuilder, damaged::is_damaged, manifest::Manifest, receive::SnapshotReceiver,
};
use crate::storage::engine::{Disk, join};

/// The directory of all snapshots.
pub(crate) const DIRECTORY: &str = "snapshots";
/// The engine's directory in a snapshot's.
const DB: &str = "db";
/// The manifest in a snapshot's directory.
const MANIFEST: &str = "manifest";
/// Snapshots kept, beside those that are being sent.
const KEPT_MAX: usize = 2;

/// A snapshot, as openraft passes it around. Holding it keeps its files.
pub(crate) type SnapshotHandle = Arc<SnapshotDir>;

/// The part of the log that a durable snapshot covers. Only this part may be purged.
#[derive(Debug, Default)]
pub(crate) struct DurableSnapshot {
    /// The first index that is in no snapshot.
    end: AtomicU64,
}

impl DurableSnapshot {
    pub(crate) fn covers(&self, index: u64) -> bool {
        index < self.end.load(Ordering::Acquire)
    }

    pub(crate) fn raise(&self, index: u64) {
        self.end.fetch_max(index.saturating_add(1), Ordering::AcqRel);
    }
}

/// A complete snapshot on this node's disk.
pub(crate) struct SnapshotDir {
    disk: Arc<dyn Disk>,
    path: String,
    manifest: Manifest,
    /// Counts the snapshots of this process.
    number: u64,
    /// Set until the snapshot is installed. If it is dropped before that, it removes its files.
    is_temporary: AtomicBool,
}

impl SnapshotDir {
    fn new(disk: Arc<dyn Disk>, path: String, manifest: Manifest, number: u64) -> Self {
        Self { disk, path, manifest, number, is_temporary: AtomicBool::new(false) }
    }

    /// Opens a complete snapshot. Checks its manifest and the lengths of its files.
    fn open(disk: &Arc<dyn Disk>, path: &str, number: u64) -> io::Result<Self> {
        let manifest = Manifest::read(&**disk, &join(path, MANIFEST))?;
        manifest.check_lengths(&**disk, &join(path, DB))?;
        Ok(Self::new(Arc::clone(disk), path.to_owned(), manifest, number))
    }

    /// The number of a transfer of this snapshot, among those from this node.
    pub(crate) fn transfer_id(&self) -> u64 {
        self.number
    }

    pub(crate) fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The manifest as it is stored and sent.
    pub(crate) fn manifest_bytes(&self) -> Bytes {
        self.manifest.encode()
    }

    /// Number and length, in bytes, of each file.
    pub(crate) fn files(&self) -> impl Iterator<Item = (u32, u64)> + Send + '_ {
        (0..).zip(&self.manifest.files).map(|(number, file)| (number, file.len))
    }

    /// Reads up to `len` bytes of a file; fewer only at its end.
    pub(crate) fn read(&self, file: u32, offset: u64, len: usize) -> io::Result<Bytes> {
        let file = self.manifest.files.get(file as usize).ok_or(io::ErrorKind::NotFound)?;
        self.disk.read(&join(&self.db(), &file.name), offset, len)
    }

    /// The directory of its engine.
    pub(crate) fn db(&self) -> String {
        join(&self.path, DB)
    }

    /// Reads all files and compares them with the manifest.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.manifest.check_files(&*self.disk, &self.db())
    }
}

impl Drop for SnapshotDir {
    fn drop(&mut self) {
        if self.is_temporary.load(Ordering::Acquire)
            && let Err(error) = self.disk.remove_dir_all(&self.path)
        {
            tracing::warn!(path = self.path, %error, "cannot remove a snapshot that was not installed");
        }
    }
}

impl std::fmt::Debug for SnapshotDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotDir").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The number in the name of a complete snapshot; `None` for any other directory.
fn number_in(name: &str) -> Option<u64> {
    let (index, number) = name.split_once('-')?;
    index.parse::<u64>().ok()?;
    number.parse().ok()
}

/// The complete snapshots of a stopped node, newest first. Changes nothing, and leaves damaged ones out.
pub(crate) fn list_read_only(disk: &Arc<dyn Disk>) -> io::Result<Vec<SnapshotDir>> {
    if !disk.exists(DIRECTORY)? {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    for name in disk.list(DIRECTORY)? {
        let Some(number) = number_in(&name) else { continue };
        match SnapshotDir::open(disk, &join(DIRECTORY, &name), number) {
            Ok(snapshot) => found.push(snapshot),
            Err(error) if is_damaged(&error) => {}
            Err(error) => return Err(error),
        }
    }
    found.sort_by_key(|snapshot| Reverse((snapshot.manifest.last_log_id, snapshot.number)));
    // The next start removes the others first.
    found.truncate(KEPT_MAX);
    Ok(found)
}

/// All snapshots of one data directory.
pub(crate) struct Snapshots {
    disk: Arc<dyn Disk>,
    /// Complete ones, oldest first.
    kept: Mutex<Vec<SnapshotHandle>>,
    /// Those that the start found damaged.
    damaged: DamagedSnapshots,
    durable: Arc<DurableSnapshot>,
    next_number: AtomicU64,
    last_built: Mutex<LastBuilt>,
}

impl Snapshots {
    /// Finds the complete snapshots, makes their names durable, and removes incomplete ones. Sets damaged
    /// ones aside: the caller checks whether state and log need them.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> io::Result<Self> {
        disk.create_dir(DIRECTORY)?;
        disk.sync_dir("")?;
        // An earlier process may have been killed between a rename and making it durable.
        disk.sync_dir(DIRECTORY)?;
        let mut kept = Vec::new();
        let damaged = DamagedSnapshots::default();
        let mut next_number = 0;
        for name in disk.list(DIRECTORY)? {
            let path = join(DIRECTORY, &name);
            match number_in(&name) {
                Some(number) => {
                    match SnapshotDir::open(&disk, &path, number) {
                        Ok(snapshot) => kept.push(Arc::new(snapshot)),
                        Err(error) => damaged.add(path, number, error)?,
                    }
                    next_number = next_number.max(number + 1);
                }
                None => disk.remove_dir_all(&path)?,
            }
        }
        let snapshots = Self {
            disk,
            kept: Mutex::new(Vec::new()),
            damaged,
            durable: Arc::default(),
            next_number: AtomicU64::new(next_number),
            last_built: Mutex::default(),
        };
        for snapshot in kept {
            snapshots.keep(snapshot);
        }
        snapshots.remove_old()?;
        Ok(snapshots)
    }

    /// The part of the log that the newest snapshot covers.
    pub(crate) fn durable(&self) -> Arc<DurableSnapshot> {
        Arc::clone(&self.durable)
    }

    /// The snapshot with the highest index.
    pub(crate) fn newest(&self) -> Option<SnapshotHandle> {
        let kept = self.lock();
        if capstan_model::mutant!("oldest-snapshot-taken") {
            kept.first().cloned()
        } else {
            kept.last().cloned()
        }
    }

    /// Starts to receive a snapshot from another node.
    pub(crate) fn receive(&self, manifest: &Bytes) -> io::Result<SnapshotReceiver> {
        SnapshotReceiver::new(Arc::clone(&self.disk), manifest, self.number())
    }

    /// Keeps a received and checked snapshot that openraft has decided to install: gives it its final name
    /// and offers it. Does nothing if it is kept already.
    pub(crate) fn adopt(&self, snapshot: &SnapshotHandle) -> io::Result<()> {
        if self.lock().iter().any(|kept| Arc::ptr_eq(kept, snapshot)) {
            return Ok(());
        }
        self.offer(&snapshot.path, snapshot.manifest.clone(), snapshot.number)?;
        snapshot.is_temporary.store(false, Ordering::Release);
        Ok(())
    }

    fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Gives a complete and durable directory its final name and offers it. Removes the oldest if there are too
    /// many.
    fn offer(&self, path: &str, manifest: Manifest, number: u64) -> io::Result<SnapshotHandle> {
        let kept = join(DIRECTORY, &format!("{:020}-{number:06}", manifest.last_log_id.index()));
        failpoint!("snapshot: not named");
        self.disk.rename(path, &kept)?;
        failpoint!("snapshot: name not durable");
        self.disk.sync_dir(DIRECTORY)?;
        let snapshot = Arc::new(SnapshotDir::new(Arc::clone(&self.disk), kept, manifest, number));
        self.keep(Arc::clone(&snapshot));
        self.remove_old()?;
        Ok(snapshot)
    }

    /// Adds a durable snapshot to the sorted list, which allows purging the log up to its last entry.
    fn keep(&self, snapshot: SnapshotHandle) {
        #[cfg(feature = "simulation")]
        crate::witness::report(&crate::witness::StorageChange::SnapshotKept {
            at: crate::witness::position(snapshot.manifest.last_log_id),
            checksum: snapshot.manifest.checksum,
        });
        self.durable.raise(snapshot.manifest.last_log_id.index());
        let mut kept = self.lock();
        kept.push(snapshot);
        kept.sort_by_key(|snapshot| (snapshot.manifest.last_log_id, snapshot.number));
    }

    /// Removes all but the newest [`KEPT_MAX`] snapshots. A snapshot that is being sent stays until the next
    /// call.
    fn remove_old(&self) -> io::Result<()> {
        let mut kept = self.lock();
        let old = kept.len().saturating_sub(KEPT_MAX);
        let is_unused = |snapshot: &SnapshotHandle| Arc::strong_count(snapshot) == 1;
        let (removed, pinned): (Vec<_>, Vec<_>) = kept.drain(..old).partition(is_unused);
        kept.splice(0..0, pinned);
        removed.iter().try_for_each(|snapshot| self.remove(&snapshot.path, snapshot.number))
    }

    /// Renames the directory before it removes files. So a directory with a final name is complete, even after a
    /// crash at any point.
    fn remove(&self, path: &str, number: u64) -> io::Result<()> {
        let doomed = join(DIRECTORY, &format!("removing-{number:06}"));
        self.disk.rename(path, &doomed)?;
        self.disk.sync_dir(DIRECTORY)?;
        failpoint!("snapshot: not removed");
        self.disk.remove_dir_all(&doomed)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<SnapshotHandle>> {
        self.kept.lock().expect("nothing panics while holding it")
    }
}

/// Makes the directory of a snapshot durable: first the files, then the directories that name them.
fn sync_all(disk: &dyn Disk, path: &str, manifest: &Manifest) -> io::Result<()> {
    let db = join(path, DB);
    for file in &manifest.files {
        disk.sync_file(&join(&db, &file.name))?;
    }
    disk.sync_dir(&db)?;
    let manifest_path = join(path, MANIFEST);
    disk.write(&manifest_path, &manifest.encode())?;
    disk.sync_file(&manifest_path)?;
    disk.sync_dir(path)
}
