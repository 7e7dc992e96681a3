//! The storage in production: RocksDB on the file system of the host.
//!
//! The write-ahead log is always on and never buffered in user space, so a killed process loses none of its
//! writes. A power cut loses unsynced data. Recovery stops at the first unreadable record (`PointInTime`),
//! because a torn tail looks like that. If a log ends too early, `storage.rs` notices it by the durable index
//! that the state has recorded.

mod filler;

use std::{
    io,
    path::Path,
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, DBRecoveryMode, Env, InfoLogger, IteratorMode, LogLevel,
    Options, ReadOptions, WriteBatch, checkpoint::Checkpoint,
};

use self::filler::{FillPlan, Filler};
use super::{
    Batch, Change, Direction, Disk, Engine, EngineKind, Row, Space, SyncDone, TakeRow,
    files::{self, HostFiles},
    is_table_file,
};
use crate::timing::SYNC_MAX;

/// Memory for the blocks of both engines.
const BLOCK_CACHE_BYTES: usize = 64 << 20;
/// Writes that an engine collects in memory before it writes a file. Sizes from 4 to 64 MiB are equally fast.
const WRITE_BUFFER_BYTES: usize = 16 << 20;
/// A record delays the next sync by about a millisecond on a local disk.
const FILL_PLAN: FillPlan =
    FillPlan { idle_syncs: 128, record_bytes: WRITE_BUFFER_BYTES / 32, records_per_file: 32 };
/// The first size of a write batch: enough for an entry with one small command.
const SMALL_BATCH_BYTES: usize = 1 << 10;
/// Makes the kernel write back in steps of this size instead of everything at the next sync.
const BYTES_PER_SYNC: u64 = 1 << 20;
/// RocksDB merges the files of the log once there are this many. By then most of their entries are purged.
/// The default of 4 would rewrite entries just before their deletion. Costs up to 256 MiB of disk.
const LOG_FILES_BEFORE_MERGE: i32 = 16;
/// With this many unmerged files, RocksDB slows down writes to the log. Well above the number for merging,
/// because merging falls behind under load.
const LOG_FILES_BEFORE_SLOWDOWN: i32 = 40;
/// With this many unmerged files, RocksDB stops writes to the log.
const LOG_FILES_BEFORE_STOP: i32 = 60;
/// The same for the state. Each of its files has rows of all tables, so each merge rewrites the whole next level.
/// Twice the default halves that work.
const STATE_FILES_BEFORE_MERGE: i32 = 8;
/// Memory for the blocks of an engine that is read once.
const READ_CACHE_BYTES: usize = 4 << 20;
/// The table files that such an engine holds open. Each keeps its index in memory, up to 1 MiB.
const TABLES_READ_MAX: i32 = 50;
/// Above this size RocksDB starts a new manifest.
const MANIFEST_BYTES_MAX: usize = 16 << 20;

/// The file that RocksDB locks while it may write to a directory.
const LOCK: &str = "LOCK";

/// The format of table files, which RocksDB reads from version 10.4 on. Snapshots consist of such files, so
/// all nodes must know it: raise it only together with the cluster version.
const TABLE_FORMAT: i32 = 7;

/// The least time between two warnings about a slow disk.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The production data directory: RocksDB on the host's file system.
pub struct RocksDisk {
    files: HostFiles,
    env: Env,
    cache: Cache,
    /// The table files that each engine may hold open; `None` for no limit.
    tables_max: Option<i32>,
    fill_plan: FillPlan,
}

impl RocksDisk {
    /// Opens the directory, creating it if it is missing. Engines are opened later.
    pub fn open(root: &Path) -> io::Result<Self> {
        Ok(Self {
            files: HostFiles::open(root)?,
            env: Env::new().map_err(to_io)?,
            cache: Cache::new_lru_cache(BLOCK_CACHE_BYTES),
            tables_max: None,
            fill_plan: FILL_PLAN,
        })
    }

    /// Limits the table files that each engine may hold open, if it is opened after this call. `None` means no
    /// limit.
    #[must_use]
    pub fn with_tables_max(self, tables_max: Option<i32>) -> Self {
        Self { tables_max, ..self }
    }

    /// Makes the log reuse its files after a few syncs.
    #[cfg(test)]
    pub(crate) fn with_small_log_files(self) -> Self {
        Self { fill_plan: FillPlan { idle_syncs: 0, record_bytes: 40 << 10, records_per_file: 2 }, ..self }
    }

    /// Returns RocksDB's options for an engine of this kind.
    fn options(&self, kind: EngineKind) -> Options {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_format_version(TABLE_FORMAT);
        let mut options = Options::default();
        options.set_env(&self.env);
        options.create_if_missing(true);
        options.set_paranoid_checks(true);
        options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
        options.set_track_and_verify_wals_in_manifest(true);
        options.set_write_buffer_size(WRITE_BUFFER_BYTES);
        options.set_max_background_jobs(2);
        // To RocksDB, -1 means no limit.
        options.set_max_open_files(self.tables_max.unwrap_or(-1));
        options.set_bytes_per_sync(BYTES_PER_SYNC);
        options.set_wal_bytes_per_sync(BYTES_PER_SYNC);
        options.set_max_manifest_file_size(MANIFEST_BYTES_MAX);

        match kind {
            EngineKind::Log => {
                options.set_compression_type(DBCompressionType::None);
                // Overwriting an old write-ahead log syncs faster than growing a new one (see `filler`).
                options.set_recycle_log_file_num(1);
                options.set_level_zero_file_num_compaction_trigger(LOG_FILES_BEFORE_MERGE);
                options.set_level_zero_slowdown_writes_trigger(LOG_FILES_BEFORE_SLOWDOWN);
                options.set_level_zero_stop_writes_trigger(LOG_FILES_BEFORE_STOP);
            }
            EngineKind::State => {
                let bits_per_key = 10.0;
                let is_block_based = false;
                blocks.set_bloom_filter(bits_per_key, is_block_based);
                options.set_compression_type(DBCompressionType::Lz4);
                options.set_level_zero_file_num_compaction_trigger(STATE_FILES_BEFORE_MERGE);
            }
        }
        options.set_block_based_table_factory(&blocks);
        options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, log_message));
        options
    }

    /// Opens a closed engine without changing its files, to read each row at most once. It needs little
    /// memory, and leaves the blocks of the live engines in their cache.
    fn open_read_only(&self, path: &str) -> io::Result<DB> {
        let directory = self.files.path(path);
        // RocksDB would create a missing directory.
        if !directory.try_exists()? {
            return Err(io::ErrorKind::NotFound.into());
        }
        if files::is_locked(&directory.join(LOCK))? {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&Cache::new_lru_cache(READ_CACHE_BYTES));
        let mut options = self.options(EngineKind::State);
        options.set_block_based_table_factory(&blocks);
        options.set_max_open_files(self.tables_max.unwrap_or(TABLES_READ_MAX).min(TABLES_READ_MAX));
        let error_if_wal_exists = false;
        DB::open_for_read_only(&options, directory, error_if_wal_exists).map_err(to_io)
    }
}

/// Logs a message of RocksDB. By default, RocksDB writes its messages to files beside the data.
fn log_message(level: LogLevel, message: &str) {
    let message = message.trim_end();
    // A reused file ends with old records, which RocksDB reports as a corruption at each start.
    let is_end_of_log = message.contains(".log: dropping ");
    match level {
        LogLevel::Error | LogLevel::Fatal => tracing::error!(target: "capstan::rocksdb", "{message}"),
        LogLevel::Warn if !is_end_of_log => tracing::warn!(target: "capstan::rocksdb", "{message}"),
        LogLevel::Warn | LogLevel::Debug | LogLevel::Info | LogLevel::Header => {
            tracing::debug!(target: "capstan::rocksdb", "{message}");
        }
    }
}

impl Disk for RocksDisk {
    fn open_engine(&self, path: &str, kind: EngineKind) -> io::Result<Arc<dyn Engine>> {
        let db = DB::open(&self.options(kind), self.files.path(path)).map_err(to_io)?;
        let filler = (kind == EngineKind::Log).then(|| Filler::new(self.fill_plan));
        Ok(Arc::new(RocksEngine::start(Arc::new(db), kind, self.files.path(""), filler)?))
    }

    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>> {
        let db = self.open_read_only(path)?;
        keys.iter().map(|key| get(&db, key)).collect()
    }

    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>> {
        let db = self.open_read_only(path)?;
        let root = self.files.path("");
        Ok(Arc::new(RocksEngine { db: Arc::new(db), root, syncs: None, flusher: None }))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.files.create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.files.list(path).map_err(explained)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.files.path(path).try_exists()
    }

    fn file_len(&self, path: &str) -> io::Result<u64> {
        self.files.file_len(path)
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        self.files.read(path, offset, len).map_err(explained)
    }

    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.files.write(path, bytes).map_err(explained)
    }

    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.files.append(path, bytes).map_err(explained)
    }

    fn sync_file(&self, path: &str) -> io::Result<()> {
        self.files.sync(path).map_err(explained)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.files.sync(path).map_err(explained)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(from, to)
    }

    fn share(&self, from: &str, to: &str) -> io::Result<()> {
        let shared = if is_table_file(from) { self.files.link(from, to) } else { self.files.copy(from, to) };
        shared.map_err(explained)
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        self.files.remove_dir_all(path).map_err(explained)
    }

    fn space(&self) -> io::Result<Space> {
        self.files.space()
    }
}

/// One open RocksDB and its flusher thread.
struct RocksEngine {
    db: Arc<DB>,
    /// Relative paths of checkpoints start here.
    root: std::path::PathBuf,
    /// `None` if the engine is only read, or is being closed.
    syncs: Option<mpsc::Sender<SyncDone>>,
    flusher: Option<JoinHandle<()>>,
}

impl RocksEngine {
    /// Wraps an open database, and starts the thread that runs its syncs.
    fn start(
        db: Arc<DB>,
        kind: EngineKind,
        root: std::path::PathBuf,
        filler: Option<Filler>,
    ) -> io::Result<Self> {
        let (syncs, queue) = mpsc::channel();
        let flusher_db = Arc::clone(&db);
        let flusher = thread::Builder::new()
            .name(format!("flush-{}", name_of(kind)))
            .spawn(move || flush_until_closed(&flusher_db, kind, &queue, filler))?;
        Ok(Self { db, root, syncs: Some(syncs), flusher: Some(flusher) })
    }
}

/// Group commit: takes all waiting syncs, syncs the write-ahead log once, and completes them in order.
fn flush_until_closed(
    db: &DB,
    kind: EngineKind,
    queue: &mpsc::Receiver<SyncDone>,
    mut filler: Option<Filler>,
) {
    let names = kind.fsync_metrics();
    let fsyncs = metrics::counter!(names.fsyncs);
    let synced_writes = metrics::counter!(names.writes);
    let fsync_seconds = metrics::histogram!(names.seconds);
    let mut warned_at: Option<Instant> = None;
    let mut filler_result = Ok(());
    while let Ok(first) = queue.recv() {
        let callbacks: Vec<SyncDone> = std::iter::once(first).chain(queue.try_iter()).collect();
        let start = Instant::now();
        // If the filler's last write failed, this sync fails with that error.
        let result = filler_result.clone().and_then(|()| db.flush_wal(true)).map_err(to_io);
        let fsync_time = start.elapsed();

        fsync_seconds.record(fsync_time);
        if fsync_time > SYNC_MAX && warned_at.is_none_or(|at| at.elapsed() > WARN_EVERY) {
            warned_at = Some(start);
            tracing::warn!(
                fsync_ms = fsync_time.as_millis() as u64,
                "the disk is slow: if an fsync takes more than {} s, the cluster may lose its leader and end jobs",
                SYNC_MAX.as_secs()
            );
        }
        fsyncs.increment(1);
        synced_writes.increment(callbacks.len() as u64);

        for done in callbacks {
            done(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
        if let Some(filler) = &mut filler
            && result.is_ok()
        {
            filler_result = filler.after_sync(db);
        }
    }
}

fn name_of(kind: EngineKind) -> &'static str {
    match kind {
        EngineKind::Log => "log",
        EngineKind::State => "state",
    }
}

impl Engine for RocksEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        get(&self.db, key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        let mode = match direction {
            Direction::Forward => IteratorMode::Start,
            Direction::Backward => IteratorMode::End,
        };
        let rows = self.db.iterator_opt(mode, options).take(limit);
        rows.map(|row| row.map(|(key, value)| (key.into(), value.into())).map_err(to_io)).collect()
    }

    fn visit(&self, from: &[u8], to: &[u8], take: &mut TakeRow<'_>) -> io::Result<()> {
        if from >= to {
            return Ok(());
        }
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(from);
        options.set_iterate_upper_bound(to);
        // A walk through everything would push the blocks that callers need out of the cache.
        options.fill_cache(false);
        let mut rows = self.db.raw_iterator_opt(options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            if !take(key, value)? {
                return Ok(());
            }
            rows.next();
        }
        rows.status().map_err(to_io)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        let mut changes = WriteBatch::with_capacity_bytes(SMALL_BATCH_BYTES);
        // The rows of a small batch belong to different tables, so sorting them gains nothing.
        let is_small = batch.changes.len() <= 16;
        let ordered = if is_small { batch.changes.iter().collect() } else { in_key_order(&batch.changes) };
        for change in ordered {
            match change {
                Change::Put(key, value) => changes.put(key, value),
                Change::Delete(key) => changes.delete(key),
                Change::DeleteRange(from, to) => changes.delete_range(from, to),
            }
        }
        self.db.write(changes).map_err(to_io)
    }

    fn sync(&self, done: SyncDone) {
        let Some(syncs) = &self.syncs else {
            return done(Err(io::Error::new(io::ErrorKind::Unsupported, "this engine is only read")));
        };
        if let Err(mpsc::SendError(done)) = syncs.send(done) {
            done(Err(io::Error::other("the flusher thread has ended")));
        }
    }

    fn flush(&self) -> io::Result<()> {
        self.db.flush().map_err(to_io)
    }

    fn checkpoint(&self, path: &str) -> io::Result<()> {
        let checkpoint = Checkpoint::new(&*self.db).map_err(to_io)?;
        checkpoint.create_checkpoint(self.root.join(path)).map_err(to_io)
    }
}

impl Drop for RocksEngine {
    /// Waits for the flusher, so that the lock on the directory is free when this returns.
    fn drop(&mut self) {
        drop(self.syncs.take());
        // A callback on the flusher thread may drop the last handle, and a thread cannot join itself.
        if let Some(flusher) = self.flusher.take()
            && flusher.thread().id() != thread::current().id()
            && flusher.join().is_err()
        {
            tracing::error!("the flusher thread panicked");
        }
    }
}

/// Sorts changes by key, because RocksDB inserts a row fastest beside the previous one. Keeps only the last change of
/// each key. A batch that deletes a range is returned in its original order.
fn in_key_order(changes: &[Change]) -> Vec<&Change> {
    // Reversed, because the sort is stable and `dedup_by_key` keeps the first change of each key.
    let keyed = changes.iter().rev().map(|change| match change {
        Change::Put(key, _) | Change::Delete(key) => Some((&key[..], change)),
        Change::DeleteRange(..) => None,
    });
    let Some(mut keyed) = keyed.collect::<Option<Vec<_>>>() else { return changes.iter().collect() };
    keyed.sort_by_key(|(key, _)| *key);
    keyed.dedup_by_key(|(key, _)| *key);
    keyed.into_iter().map(|(_, change)| change).collect()
}

fn get(db: &DB, key: &[u8]) -> io::Result<Option<Bytes>> {
    db.get(key).map(|value| value.map(Bytes::from)).map_err(to_io)
}

/// Converts an error of RocksDB, which reports a full disk, a locked directory and a missing file only in the
/// message.
fn to_io(error: rocksdb::Error) -> io::Error {
    let text = error.to_string();
    let kind = match error.kind() {
        rocksdb::ErrorKind::Corruption => io::ErrorKind::InvalidData,
        _ if text.contains("No space left on device") => io::ErrorKind::StorageFull,
        rocksdb::ErrorKind::IOError
            if text.contains("lock hold by current process") || text.contains("While lock file") =>
        {
            io::ErrorKind::ResourceBusy
        }
        // A file that the manifest names is missing.
        rocksdb::ErrorKind::IOError if text.contains("No such file or directory") => {
            io::ErrorKind::InvalidData
        }
        _ => io::ErrorKind::Other,
    };
    explained(io::Error::new(kind, text))
}

/// Adds the remedy if the cause is a limit of open files, and not the disk. The node still has to stop: when
/// RocksDB cannot open a new file, it refuses all writes until it is opened again. No data is lost then,
/// because the write-ahead log has everything that was written.
fn explained(error: io::Error) -> io::Error {
    let text = error.to_string();
    let remedy = if text.contains("Too many open files in system") {
        "raise the limit of the machine, fs.file-max"
    } else if text.contains("Too many open files") {
        "raise LimitNOFILE= or ulimit -Hn"
    } else {
        return error;
    };
    io::Error::new(error.kind(), format!("{text}: {remedy}"))
}

#[cfg(test)]
mod tests;
