//! A simulated key-value store: visible rows, durable rows, and the batches between them.

use std::{
    collections::{BTreeSet, VecDeque},
    io, iter,
    ops::Bound,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use capstan_model::mutant;
use capstan_raft_store::{
    engine::{Batch, Change, Direction, Engine, Row, SyncDone},
    runtime,
};
use imbl::OrdMap;
use rand::{RngExt, rngs::SmallRng};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    DiskHandle, State,
    damage::flipped,
    files::{Loses, ROWS_FILE},
};

/// In key order. Clones are cheap.
pub(super) type Rows = OrdMap<Bytes, Bytes>;

/// The data of an engine, open or closed.
#[derive(Default, Clone)]
pub(super) struct Store {
    visible: Rows,
    durable: Rows,
    /// Batches that are visible but not durable, oldest first.
    pending: VecDeque<Batch>,
    /// Counts all batches ever written.
    written: u64,
    is_open: bool,
    /// Set if it was opened from files that a power cut can still take.
    has_unsynced_files: bool,
    is_damaged: bool,
    /// Set if some visible rows are neither durable nor pending, because a sync failed.
    has_rows_of_failed_sync: bool,
    /// Keys of rows in blocks with a wrong checksum. Reading them fails until they are written again.
    unreadable_keys: BTreeSet<Bytes>,
}

impl Store {
    pub(super) fn from_checkpoint(rows: Rows, is_durable: bool) -> Self {
        Self { visible: rows.clone(), durable: rows, has_unsynced_files: !is_durable, ..Self::default() }
    }

    /// Fails if a power cut has destroyed the engine's files, so that it cannot be opened.
    pub(super) fn check_files(&self) -> io::Result<()> {
        if self.is_damaged {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the engine's files were lost in a power cut",
            ));
        }
        Ok(())
    }

    pub(super) fn open(&mut self) -> io::Result<()> {
        self.check_files()?;
        if self.is_open {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        self.is_open = true;
        if self.has_rows_of_failed_sync {
            self.has_rows_of_failed_sync = false;
            // Recovery writes the rows of the failed sync again, so the next sync makes them durable.
            self.pending = VecDeque::from([difference(&self.durable, &self.visible)]);
        }
        Ok(())
    }

    pub(super) fn close(&mut self) {
        self.is_open = false;
    }

    /// Simulates a power cut, and closes the store. It keeps some prefix of the unsynced batches, because the
    /// write-ahead log is one stream.
    pub(super) fn lose_unsynced(&mut self, loses: Loses, rng: &mut SmallRng) {
        let kept = loses.kept(self.pending.len(), rng);
        capstan_model::sometimes!("a power cut takes unsynced batches", kept < self.pending.len());
        for batch in self.pending.drain(..).take(kept) {
            apply_batch(&mut self.durable, batch);
        }
        self.visible = self.durable.clone();
        self.has_rows_of_failed_sync = false;
        self.is_damaged |= self.has_unsynced_files;
        self.close();
    }

    pub(super) fn len(&self) -> usize {
        self.visible.len()
    }

    pub(super) fn durable_row(&self, key: &[u8]) -> Option<Bytes> {
        self.durable.get(key).cloned()
    }

    /// Flips one bit of one value.
    pub(super) fn flip(&mut self, rng: &mut SmallRng) -> bool {
        let Some(key) = self.random_key(rng) else { return false };
        let value = flipped(&self.visible[&key], rng);
        self.visible.insert(key.clone(), value.clone());
        self.durable.insert(key, value);
        true
    }

    /// Makes a random row unreadable. Returns `false` if there is none, or it was unreadable already.
    pub(super) fn make_row_unreadable(&mut self, rng: &mut SmallRng) -> bool {
        let Some(key) = self.random_key(rng) else { return false };
        self.unreadable_keys.insert(key)
    }

    /// Whether reading some row fails.
    pub(super) fn has_unreadable_rows(&self) -> bool {
        !self.unreadable_keys.is_empty()
    }

    pub(super) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.check_readable(iter::once(key))?;
        Ok(self.visible.get(key).cloned())
    }

    pub(super) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        direction: Direction,
    ) -> io::Result<Vec<Row>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let rows = self
            .visible
            .range::<_, [u8]>((Bound::Included(from), Bound::Excluded(to)))
            .map(|(key, value)| (key.clone(), value.clone()));
        let rows: Vec<Row> = match direction {
            Direction::Forward => rows.take(limit).collect(),
            Direction::Backward => rows.rev().take(limit).collect(),
        };
        self.check_readable(rows.iter().map(|(key, _)| &**key))?;
        Ok(rows)
    }

    fn random_key(&self, rng: &mut SmallRng) -> Option<Bytes> {
        if self.visible.is_empty() {
            return None;
        }
        let nth = rng.random_range(0..self.visible.len());
        self.visible.keys().nth(nth).cloned()
    }

    /// Fails if one of these rows cannot be read.
    fn check_readable<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
        if !self.unreadable_keys.is_empty() && keys.any(|key| self.unreadable_keys.contains(key)) {
            capstan_model::sometimes!("a damaged row is read");
            return Err(io::Error::new(io::ErrorKind::InvalidData, "block checksum mismatch"));
        }
        Ok(())
    }

    /// Makes the batch visible, and queues it for the next sync. A row that is written or deleted becomes readable
    /// again.
    fn write(&mut self, batch: Batch) {
        if !self.unreadable_keys.is_empty() {
            for change in &batch.changes {
                if let Change::Put(key, _) | Change::Delete(key) = change {
                    self.unreadable_keys.remove(key);
                }
            }
        }
        apply_batch(&mut self.visible, batch.clone());
        self.pending.push_back(batch);
        self.written += 1;
    }

    /// Makes the first `written` batches that were ever written durable.
    fn sync_to(&mut self, written: u64) {
        for batch in self.take_pending(written) {
            apply_batch(&mut self.durable, batch);
        }
    }

    /// Keeps the batches up to this count only in memory.
    fn drop_pending_to(&mut self, written: u64) {
        let missed = self.take_pending(written);
        self.has_rows_of_failed_sync |= !missed.is_empty();
    }

    /// Removes and returns the pending batches among the first `written` ones that were ever written.
    fn take_pending(&mut self, written: u64) -> Vec<Batch> {
        let newer = usize::try_from(self.written - written).expect("batches in memory");
        let older = self.pending.len().saturating_sub(newer);
        self.pending.drain(..older).collect()
    }
}

/// The batch that turns `from` into `to`.
fn difference(from: &Rows, to: &Rows) -> Batch {
    let mut batch = Batch::default();
    for (key, _) in from.iter().filter(|(key, _)| !to.contains_key(*key)) {
        batch.delete(key.clone());
    }
    for (key, value) in to.iter().filter(|(key, value)| from.get(*key) != Some(*value)) {
        batch.put(key.clone(), value.clone());
    }
    batch
}

fn apply_batch(rows: &mut Rows, batch: Batch) {
    for change in batch.changes {
        match change {
            Change::Put(key, value) => {
                rows.insert(key, value);
            }
            Change::Delete(key) => {
                rows.remove(&key);
            }
            Change::DeleteRange(from, to) => {
                let doomed: Vec<Bytes> =
                    rows.range::<_, Bytes>(from..to).map(|(key, _)| key.clone()).collect();
                for key in doomed {
                    rows.remove(&key);
                }
            }
        }
    }
}

/// Encodes rows, with a checksum after them.
fn encode_rows(rows: &Rows) -> Vec<u8> {
    let rows: Vec<(&Bytes, &Bytes)> = rows.iter().collect();
    let mut encoded = postcard::to_stdvec(&rows).expect("rows are bytes");
    let checksum = xxh3_64(&encoded);
    encoded.extend_from_slice(&checksum.to_le_bytes());
    encoded
}

pub(super) fn decode_rows(bytes: &[u8]) -> io::Result<Rows> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "block checksum mismatch");
    let (encoded, checksum) = bytes.split_last_chunk::<8>().ok_or_else(damaged)?;
    if xxh3_64(encoded) != u64::from_le_bytes(*checksum) {
        return Err(damaged());
    }
    let rows: Vec<(Bytes, Bytes)> =
        postcard::from_bytes(encoded).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(rows.into_iter().collect())
}

/// An open engine. One flusher serves its syncs in order. It is a task of the node, so a crash ends it and
/// the waiting syncs.
pub(super) struct SimEngine {
    disk: DiskHandle,
    path: Arc<str>,
    syncs: Arc<Mutex<Syncs>>,
}

#[derive(Default)]
struct Syncs {
    waiting: Vec<(u64, SyncDone)>,
    is_flushing: bool,
}

impl SimEngine {
    pub(super) fn new(disk: DiskHandle, path: &str) -> Self {
        Self { disk, path: path.into(), syncs: Arc::default() }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Store) -> io::Result<T>) -> io::Result<T> {
        self.disk.with(|state| work(state.files.store(&self.path)?))
    }

    /// Runs a read, which may fail.
    fn read<T>(&self, work: impl FnOnce(&Store) -> io::Result<T>) -> io::Result<T> {
        self.disk.with(|state| {
            state.failures.read()?;
            let State { files, failures, .. } = state;
            work(files.store(&self.path)?).inspect_err(|_| failures.note_failure())
        })
    }
}

fn bytes_of(batch: &Batch) -> usize {
    let bytes = |change: &Change| match change {
        Change::Put(key, value) => key.len() + value.len(),
        Change::Delete(key) => key.len(),
        Change::DeleteRange(from, to) => from.len() + to.len(),
    };
    batch.changes.iter().map(bytes).sum()
}

impl Drop for SimEngine {
    fn drop(&mut self) {
        // After a crash of the disk, or without the directory, there is nothing to close.
        let _ = self.with(|store| {
            store.close();
            Ok(())
        });
    }
}

impl Engine for SimEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.read(|store| store.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        self.read(|store| store.scan(from, to, limit, direction))
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.disk.with(|state| {
            state.failures.write(bytes_of(&batch))?;
            state.files.store(&self.path)?.write(batch);
            Ok(())
        })
    }

    /// Queues a sync of all batches written so far, and starts the flusher unless it runs. After a crash, or without
    /// the directory, `done` is never called.
    fn sync(&self, done: SyncDone) {
        let Ok(written) = self.with(|store| Ok(store.written)) else { return };
        let mut syncs = self.syncs.lock().expect("nothing panics while holding it");
        if mutant!("sync-reported-early") {
            syncs.waiting.push((written, Box::new(|_| {})));
            runtime::spawn(async move { done(Ok(())) });
        } else {
            syncs.waiting.push((written, done));
        }
        if !syncs.is_flushing {
            syncs.is_flushing = true;
            runtime::spawn(flush_all(self.disk.clone(), Arc::clone(&self.path), Arc::clone(&self.syncs)));
        }
    }

    fn flush(&self) -> io::Result<()> {
        self.disk.with(|state| {
            state.failures.sync()?;
            let store = state.files.store(&self.path)?;
            store.sync_to(store.written);
            Ok(())
        })
    }

    fn checkpoint(&self, path: &str) -> io::Result<()> {
        self.disk.with(|state| {
            let rows = state.files.store(&self.path)?.visible.clone();
            let encoded = encode_rows(&rows);
            if state.files.exists(path) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            state.failures.write(encoded.len())?;
            state.files.create_dir(path)?;
            state.files.write_rows(&format!("{path}/{ROWS_FILE}"), rows, encoded)
        })
    }
}

/// Syncs until no caller waits. Each round makes durable the batches written before its calls, and responds to
/// them in order.
async fn flush_all(disk: DiskHandle, path: Arc<str>, syncs: Arc<Mutex<Syncs>>) {
    loop {
        let mut round = {
            let mut syncs = syncs.lock().expect("nothing panics while holding it");
            if syncs.waiting.is_empty() {
                syncs.is_flushing = false;
                return;
            }
            std::mem::take(&mut syncs.waiting)
        };

        // Wait for the duration of a sync. It is chosen again when the speed of the disk changes.
        let start = Instant::now();
        loop {
            let sync_time: io::Result<Duration> =
                disk.with(|state| Ok(state.failures.random_sync_time(&mut state.rng)));
            // An error means that the node has crashed.
            let Ok(sync_time) = sync_time else { return };
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(start + sync_time) => break,
                () = disk.disk.speed_changed.notified() => {}
            }
        }

        let newest = round.last().map_or(0, |(written, _)| *written);
        let result = sync_to(&disk, &path, newest);
        if mutant!("flusher-answers-late-syncs") {
            round.append(&mut syncs.lock().expect("nothing panics while holding it").waiting);
        }
        for (_, done) in round {
            done(match &result {
                Ok(()) => Ok(()),
                // `io::Error` cannot be cloned.
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
    }
}

/// Makes the batches up to this count durable. If the sync fails, the disk forgets that they are pending, so no later
/// sync writes them.
fn sync_to(disk: &DiskHandle, path: &str, written: u64) -> io::Result<()> {
    disk.with(|state| {
        let synced = state.failures.sync();
        let store = state.files.store(path)?;
        match synced {
            Ok(()) if mutant!("sync-never-durable") => {}
            Ok(()) => store.sync_to(written),
            Err(_) => store.drop_pending_to(written),
        }
        synced
    })
}
