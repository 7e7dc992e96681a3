//! The interface between the store and its storage.
//!
//! [`Disk`] is a data directory, [`Engine`] one ordered key-value store in it. `rocks.rs` is RocksDB on the
//! host's files; the simulator brings its own. Everything returns at once except [`Engine::sync`], which
//! completes later, so a simulated disk needs no threads.
//!
//! Two words matter. *Visible*: later reads see it. *Durable*: it survives a power cut.

mod damage;
mod files;
mod latch;
mod rocks;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(any(test, feature = "testing"))]
pub mod volatile;

use std::{io, sync::Arc};

use bytes::Bytes;
pub use capstan_os::Space;

pub use self::rocks::RocksDisk;
pub(crate) use self::{
    damage::{is_damage, read_damage_marker},
    latch::{Health, LatchedDisk},
};

/// The use of an engine. It selects the tuning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EngineKind {
    /// Log entries and the vote: appended, synced all the time, removed from the front.
    Log,
    /// The rows of the state machine: point reads, ranges and checkpoints, seldom synced.
    State,
}

/// The names of the metrics about the fsyncs of an engine. The page of metrics describes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FsyncMetrics {
    pub fsyncs: &'static str,
    /// The writes that these fsyncs made durable.
    pub writes: &'static str,
    pub seconds: &'static str,
}

impl EngineKind {
    pub const fn fsync_metrics(self) -> FsyncMetrics {
        match self {
            Self::Log => FsyncMetrics {
                fsyncs: "capstan_log_fsyncs_total",
                writes: "capstan_log_fsynced_writes_total",
                seconds: "capstan_log_fsync_seconds",
            },
            Self::State => FsyncMetrics {
                fsyncs: "capstan_state_fsyncs_total",
                writes: "capstan_state_fsynced_writes_total",
                seconds: "capstan_state_fsync_seconds",
            },
        }
    }
}

/// The order of a scan over the keys of a storage engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// From the smallest key.
    Forward,
    /// From the largest key.
    Backward,
}

/// Key and value.
pub type Row = (Bytes, Bytes);

/// Called once with the result of a sync.
pub type SyncDone = Box<dyn FnOnce(io::Result<()>) + Send>;

/// One operation in a write batch of a storage engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Put(Bytes, Bytes),
    Delete(Bytes),
    /// Deletes every key with `from <= key < to`.
    DeleteRange(Bytes, Bytes),
}

/// Changes that become visible together and survive a crash together or not at all. Later ones win.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// In the order they take effect.
    pub changes: Vec<Change>,
}

impl Batch {
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes.push(Change::Put(key.into(), value.into()));
    }

    pub fn delete(&mut self, key: impl Into<Bytes>) {
        self.changes.push(Change::Delete(key.into()));
    }

    /// Deletes every key with `from <= key < to`.
    pub fn delete_range(&mut self, from: impl Into<Bytes>, to: impl Into<Bytes>) {
        self.changes.push(Change::DeleteRange(from.into(), to.into()));
    }
}

/// Takes a row by its key and value. Returns whether it wants the next one.
pub type TakeRow<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<bool> + 'a;

/// Rows in one read of [`Engine::visit`]. Few are large: the log of a try has up to 128 KiB.
const VISITED_ROWS: usize = 128;

/// An ordered key-value store. Dropping the last handle closes it. Every call can fail because the disk
/// failed or because its content is corrupt, writes also because it is full.
pub trait Engine: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>>;

    /// Reads at most `limit` rows with `from <= key < to` as they are at this moment, starting at the end
    /// that `direction` names.
    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>>;

    /// Gives the rows with `from <= key < to` to `take`, in order, until it returns `false`.
    fn visit(&self, from: &[u8], to: &[u8], take: &mut TakeRow<'_>) -> io::Result<()> {
        let mut from = Bytes::copy_from_slice(from);
        loop {
            let rows = self.scan(&from, to, VISITED_ROWS, Direction::Forward)?;
            for (key, value) in &rows {
                if !take(key, value)? {
                    return Ok(());
                }
            }
            let Some((last, _)) = rows.last() else { return Ok(()) };
            // Appending a zero byte gives the smallest key after `last`.
            from = [last, &[0_u8][..]].concat().into();
        }
    }

    /// Makes a batch visible, atomically. It is durable only after a later [`Engine::sync`]. A crash before
    /// that leaves a prefix of the batches. After an error, any part of the batch may be durable.
    fn write(&self, batch: Batch) -> io::Result<()>;

    /// Makes everything written before this call durable. `done` runs exactly once, later or at once, and the
    /// callbacks run in the order of the calls.
    fn sync(&self, done: SyncDone);

    /// Writes the data that is only in memory and in the write-ahead log to table files, so that the next
    /// checkpoint has little to do. Blocks.
    fn flush(&self) -> io::Result<()>;

    /// Writes a consistent copy of the visible data to a new directory of the same [`Disk`]. Its parent must
    /// exist. The copy is durable only after its files and directory were synced. Fails if the directory exists.
    /// Blocks.
    fn checkpoint(&self, path: &str) -> io::Result<()>;
}

/// One data directory. Paths are relative to it and use `/`.
///
/// The content of a file is durable after [`Disk::sync_file`], the names in a directory after
/// [`Disk::sync_dir`]. Every call can fail because the disk failed, writes also because it is full. After a
/// failed sync, a crash may leave any part of the data. A missing file or directory is an
/// [`io::ErrorKind::NotFound`].
pub trait Disk: Send + Sync + 'static {
    /// Opens an engine in a directory, creating both if they are missing. Blocks. Fails with
    /// [`io::ErrorKind::ResourceBusy`] if it is open already, here or in another process.
    fn open_engine(&self, path: &str, kind: EngineKind) -> io::Result<Arc<dyn Engine>>;

    /// Reads values from the directory of a closed engine, for instance a checkpoint, without changing its
    /// files. Blocks. Fails if the directory holds no engine.
    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>>;

    /// Opens the directory of a closed engine, for instance a checkpoint, to read all its rows. Changes of the
    /// returned engine fail or are lost, and the files stay as they are. Blocks. Fails if the directory holds no
    /// engine, and with [`io::ErrorKind::ResourceBusy`] if another process has it open.
    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>>;

    /// Creates a directory whose parent exists. Does nothing if the directory exists.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// The names in a directory, sorted.
    fn list(&self, path: &str) -> io::Result<Vec<String>>;

    fn exists(&self, path: &str) -> io::Result<bool>;

    /// In bytes.
    fn file_len(&self, path: &str) -> io::Result<u64>;

    /// Reads up to `len` bytes of a file; fewer only at its end.
    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes>;

    /// Replaces the whole content of a file, creating it if it is missing.
    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()>;

    /// Appends to a file, creating it if it is missing.
    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()>;

    fn sync_file(&self, path: &str) -> io::Result<()>;

    fn sync_dir(&self, path: &str) -> io::Result<()>;

    /// Renames a file or directory atomically, replacing a file of the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Makes the file `to` equal to `from`, a file of a closed engine. Files that engines never change may be
    /// shared (a hard link), all others are copied.
    fn share(&self, from: &str, to: &str) -> io::Result<()>;

    /// Does nothing if there is no such directory.
    fn remove_dir_all(&self, path: &str) -> io::Result<()>;

    /// The room on the file system.
    fn space(&self) -> io::Result<Space>;
}

/// Writes a small file so that after a crash it holds either its old content or all of `bytes`.
pub(crate) fn replace_file(disk: &dyn Disk, directory: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = join(directory, name);
    let fresh = format!("{path}.new");
    disk.write(&fresh, bytes)?;
    disk.sync_file(&fresh)?;
    disk.rename(&fresh, &path)?;
    disk.sync_dir(directory)
}

/// Reads a whole small file.
pub(crate) fn read_file(disk: &dyn Disk, path: &str) -> io::Result<Bytes> {
    let len = usize::try_from(disk.file_len(path)?).expect("small files fit the address space");
    disk.read(path, 0, len)
}

/// Whether this is a table file (SST). Those never change once they are written, and an engine never reuses
/// their names.
pub(crate) fn is_table_file(path: &str) -> bool {
    path.ends_with(".sst")
}

/// The path of a name in a directory; the empty directory is the data directory itself.
pub(crate) fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() { name.to_owned() } else { format!("{directory}/{name}") }
}
