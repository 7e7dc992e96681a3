//! A simulated disk. Written data is there at once. A power cut leaves synced data, and some of the rest.
//!
//! `files.rs` holds directories and files, `engine.rs` the key-value stores in them, `closed.rs` stores that are
//! only read, `failures.rs` failures that lose no data, and `damage.rs` those that do. A [`SimDisk`] outlives
//! the incarnations of its node. A [`DiskHandle`] belongs to one incarnation, and refuses everything after
//! its crash. So nothing that the dropped tasks still write has an effect.

mod closed;
mod damage;
mod engine;
mod failures;
mod files;

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use capstan_model::mutant;
use capstan_raft_store::engine::{Disk, Engine, EngineKind, Space};
use rand::{SeedableRng, rngs::SmallRng};
use tokio::sync::Notify;

pub(crate) use self::damage::flipped;
use self::{closed::ClosedEngine, engine::SimEngine, failures::Failures, files::Files};
pub use self::{
    damage::{DiskCopy, Flips},
    failures::{DiskSpeed, Once},
};

/// The data that a crash may lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// None: the process was killed, and the kernel has all written data.
    Process,
    /// Unsynced data: the power was cut, and some prefix of it survives.
    Power,
}

/// The amount of data on a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Rows in engines.
    pub rows: usize,
    /// Directories and files that have a name.
    pub files: usize,
    /// Bytes in files.
    pub bytes: usize,
}

/// The disk of one node.
pub struct SimDisk {
    state: Mutex<State>,
    /// Notified when the duration of syncs changes.
    speed_changed: Notify,
}

struct State {
    files: Files,
    /// Counts the crashes. Handles of an earlier epoch refuse everything.
    epoch: u64,
    failures: Failures,
    rng: SmallRng,
}

impl SimDisk {
    /// An empty disk. Its losses and latencies follow from the seed.
    pub fn new(seed: u64) -> Arc<Self> {
        let state = State {
            files: Files::new(),
            epoch: 0,
            failures: Failures::default(),
            rng: SmallRng::seed_from_u64(seed),
        };
        Arc::new(Self { state: Mutex::new(state), speed_changed: Notify::new() })
    }

    /// The disk for the current incarnation of its node.
    pub fn handle(self: &Arc<Self>) -> Arc<dyn Disk> {
        Arc::new(DiskHandle { epoch: self.lock().epoch, disk: Arc::clone(self) })
    }

    /// Ends every handle, and decides which unsynced data survives.
    pub fn crash(&self, loss: Loss) {
        let state = &mut *self.lock();
        state.epoch += 1;
        state.failures.begin_incarnation();
        match loss {
            Loss::Process => state.files.close_engines(),
            Loss::Power => state.files.lose_unsynced(&mut state.rng),
        }
    }

    /// Changes the duration of syncs, also of those under way.
    pub fn set_speed(&self, speed: DiskSpeed) {
        self.lock().failures.speed = speed;
        self.speed_changed.notify_waiters();
    }

    /// The row that a power cut would leave in the engine of a directory. `None` also if there is no such
    /// engine.
    pub fn durable_row(&self, path: &str, key: &[u8]) -> Option<Bytes> {
        self.lock().files.store(path).ok()?.durable_row(key)
    }

    pub fn usage(&self) -> Usage {
        self.lock().files.usage()
    }

    /// Makes the next sync, write or read fail with EIO.
    pub fn fail_next(&self, once: Once) {
        self.lock().failures.next_fails.push(once);
    }

    /// Limits the free space to this many bytes; `None` ends the limit.
    pub fn set_room(&self, bytes: Option<u64>) {
        self.lock().failures.room = bytes;
    }

    /// Makes all changes fail, or ends that.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.lock().failures.is_read_only = is_read_only;
    }

    /// Makes all changes after the next `changes` fail; `None` ends that.
    pub fn fail_after(&self, changes: Option<u64>) {
        self.lock().failures.changes_left = changes;
    }

    /// Ends all failures. Damaged data stays damaged.
    pub fn heal(&self) {
        self.lock().failures.heal();
        self.speed_changed.notify_waiters();
    }

    /// Whether it is fast, has room, and takes changes.
    pub(crate) fn is_healthy(&self) -> bool {
        self.lock().failures.is_healthy()
    }

    /// Whether anything has failed in the current incarnation of the node.
    pub fn has_failed(&self) -> bool {
        self.lock().failures.has_failed()
    }

    /// Whether the node still changed data a while after a change had failed. Resets the response.
    pub fn take_used_after_failure(&self) -> bool {
        self.lock().failures.take_used_after_failure()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while holding it")
    }
}

/// A planted bug: syncs of files and directories do nothing.
fn skips_file_syncs() -> bool {
    mutant!("files-never-durable")
}

/// The disk for one incarnation of its node.
#[derive(Clone)]
struct DiskHandle {
    disk: Arc<SimDisk>,
    epoch: u64,
}

impl DiskHandle {
    /// Runs `work` on the locked state of the disk. Fails if the node has crashed since this handle was created.
    fn with<T>(&self, work: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        let mut state = self.disk.lock();
        if state.epoch != self.epoch {
            return Err(io::Error::other("the node of this disk handle has crashed"));
        }
        work(&mut state)
    }
}

impl Disk for DiskHandle {
    fn open_engine(&self, path: &str, _kind: EngineKind) -> io::Result<Arc<dyn Engine>> {
        self.with(|state| {
            state.failures.change()?;
            state.files.open_engine(path)
        })?;
        Ok(Arc::new(SimEngine::new(self.clone(), path)))
    }

    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>> {
        let engine = self.open_closed(path)?;
        keys.iter().map(|key| engine.get(key)).collect()
    }

    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>> {
        let store = self.with(|state| {
            state.failures.read()?;
            state.files.closed_store(path)
        })?;
        Ok(Arc::new(ClosedEngine::new(self.clone(), store)))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.with(|state| {
            state.failures.change()?;
            state.files.create_dir(path)
        })
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.with(|state| state.files.list(path))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.with(|state| Ok(state.files.exists(path)))
    }

    fn file_len(&self, path: &str) -> io::Result<u64> {
        self.with(|state| Ok(state.files.content(path)?.len() as u64))
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        self.with(|state| {
            state.failures.read()?;
            let content = state.files.content(path)?;
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(content.len());
            let to = from.saturating_add(len).min(content.len());
            Ok(Bytes::copy_from_slice(&content[from..to]))
        })
    }

    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.with(|state| {
            state.failures.write(bytes.len())?;
            state.files.write(path, bytes)
        })
    }

    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.with(|state| {
            state.failures.write(bytes.len())?;
            state.files.append(path, bytes)
        })
    }

    fn sync_file(&self, path: &str) -> io::Result<()> {
        self.with(|state| {
            state.failures.sync()?;
            if skips_file_syncs() { Ok(()) } else { state.files.sync_file(path) }
        })
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.with(|state| {
            state.failures.sync()?;
            if skips_file_syncs() { Ok(()) } else { state.files.sync_dir(path) }
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.with(|state| {
            state.failures.change()?;
            state.files.rename(from, to)
        })
    }

    fn share(&self, from: &str, to: &str) -> io::Result<()> {
        self.with(|state| {
            let bytes = state.files.content(from)?.len();
            state.failures.write(bytes)?;
            state.files.copy(from, to)
        })
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        self.with(|state| {
            state.failures.change()?;
            state.files.remove_dir_all(path)
        })
    }

    fn space(&self) -> io::Result<Space> {
        self.with(|state| Ok(state.failures.space()))
    }
}
