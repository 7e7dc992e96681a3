//! After one failed write or sync, every later one fails too, and the node has to stop.
//!
//! A failed fsync may have dropped the data that it should write, and a second one reports success
//! (PostgreSQL's "fsyncgate"). So all writers to a data directory share its first failure.
//!
//! A state engine also notes damaged data on the disk, so that the next start replaces the state.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;

use super::{Batch, Direction, Disk, Engine, EngineKind, Row, Space, SyncDone, damage};
use crate::ports::FatalSink;

/// The first failure of a data directory, if there was one. Clones share it.
#[derive(Clone)]
pub(crate) struct Health(Arc<Inner>);

struct Inner {
    failure: OnceLock<(io::ErrorKind, String)>,
    sink: Arc<dyn FatalSink>,
}

impl Health {
    pub(crate) fn new(sink: Arc<dyn FatalSink>) -> Self {
        Self(Arc::new(Inner { failure: OnceLock::new(), sink }))
    }

    /// Returns the first failure, if there was one.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.0.failure.get() {
            None => Ok(()),
            Some((kind, reason)) => Err(io::Error::new(*kind, reason.clone())),
        }
    }

    /// Runs one write. After a failure the directory accepts no more writes.
    fn write<T>(&self, what: &str, write: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.check()?;
        write().map_err(|error| self.fail(what, &error))
    }

    /// Latches a failure of `what` and reports it to the node, once.
    pub(crate) fn fail(&self, what: &str, error: &io::Error) -> io::Error {
        let reason = format!("{what}: {error}");
        if self.0.failure.set((error.kind(), reason.clone())).is_ok() {
            tracing::error!(what, error = %error, "the store cannot continue");
            self.0.sink.fatal(&reason);
        }
        io::Error::new(error.kind(), reason)
    }
}

/// A disk on which every write or sync fails once one has failed.
pub(crate) struct LatchedDisk {
    disk: Arc<dyn Disk>,
    health: Health,
}

impl LatchedDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>, health: Health) -> Self {
        Self { disk, health }
    }
}

struct LatchedEngine {
    engine: Arc<dyn Engine>,
    health: Health,
    /// `None` for the log, which no other node can replace.
    marker: Option<DamageMarker>,
}

/// The file that marks a state engine as damaged. It is written only once.
struct DamageMarker {
    disk: Arc<dyn Disk>,
    directory: String,
    is_written: AtomicBool,
}

impl LatchedEngine {
    /// Passes `result` through. The first time that a result reports damaged data, writes the damage marker, which
    /// makes the next start replace the state.
    fn mark_if_damaged<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let (Err(error), Some(marker)) = (&result, &self.marker)
            && damage::is_damage(error)
            && !marker.is_written.swap(true, Ordering::Relaxed)
        {
            tracing::error!(directory = marker.directory, %error, "the state is damaged: a start replaces it");
            let write_marker = || damage::write_marker(&*marker.disk, &marker.directory, &error.to_string());
            self.health.write("note that the state is damaged", write_marker)?;
        }
        result
    }
}

impl Engine for LatchedEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.mark_if_damaged(self.engine.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        self.mark_if_damaged(self.engine.scan(from, to, limit, direction))
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.health.write("write", || self.mark_if_damaged(self.engine.write(batch)))
    }

    fn sync(&self, done: SyncDone) {
        let health = self.health.clone();
        // The engine is called even after a failure, so that completions stay in order.
        self.engine.sync(Box::new(move |result| {
            if capstan_model::mutant!("sync-error-passed-over") && result.is_err() {
                return done(Ok(()));
            }
            done(match result {
                Ok(()) => health.check(),
                Err(error) => Err(health.fail("sync", &error)),
            });
        }));
    }

    fn flush(&self) -> io::Result<()> {
        self.health.write("flush", || self.mark_if_damaged(self.engine.flush()))
    }

    fn checkpoint(&self, path: &str) -> io::Result<()> {
        self.health.write("checkpoint", || self.mark_if_damaged(self.engine.checkpoint(path)))
    }
}

impl Disk for LatchedDisk {
    fn open_engine(&self, path: &str, kind: EngineKind) -> io::Result<Arc<dyn Engine>> {
        let engine = self.disk.open_engine(path, kind)?;
        let marker = match kind {
            EngineKind::Log => None,
            EngineKind::State => Some(DamageMarker {
                disk: Arc::clone(&self.disk),
                directory: path.to_owned(),
                is_written: AtomicBool::new(false),
            }),
        };
        Ok(Arc::new(LatchedEngine { engine, health: self.health.clone(), marker }))
    }

    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>> {
        self.disk.read_closed(path, keys)
    }

    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>> {
        self.disk.open_closed(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.health.write("create a folder", || self.disk.create_dir(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn file_len(&self, path: &str) -> io::Result<u64> {
        self.disk.file_len(path)
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        self.disk.read(path, offset, len)
    }

    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.health.write("write a file", || self.disk.write(path, bytes))
    }

    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.health.write("append to a file", || self.disk.append(path, bytes))
    }

    fn sync_file(&self, path: &str) -> io::Result<()> {
        self.health.write("sync a file", || self.disk.sync_file(path))
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.health.write("sync a folder", || self.disk.sync_dir(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.health.write("rename", || self.disk.rename(from, to))
    }

    fn share(&self, from: &str, to: &str) -> io::Result<()> {
        self.health.write("link a file", || self.disk.share(from, to))
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        self.health.write("remove a folder", || self.disk.remove_dir_all(path))
    }

    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}
