//! RocksDB whose syncs end before their calls return.
//!
//! Otherwise the nodes would continue while another thread syncs, and the speed of the disk would decide how
//! many commands share an entry.

use std::{
    io,
    path::Path,
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use capstan_raft_store::engine::{
    Batch, Direction, Disk, Engine, EngineKind, RocksDisk, Row, Space, SyncDone, TakeRow,
};

pub(super) struct SerialDisk(RocksDisk);

struct SerialEngine(Arc<dyn Engine>);

impl SerialDisk {
    pub(super) fn open(directory: &Path) -> io::Result<Arc<dyn Disk>> {
        Ok(Arc::new(Self(RocksDisk::open(directory)?)))
    }
}

impl Engine for SerialEngine {
    /// Blocks until the sync has ended, and calls `done` on this thread.
    fn sync(&self, done: SyncDone) {
        let (sender, receiver) = mpsc::channel();
        self.0.sync(Box::new(move |result| {
            // The receiver waits below.
            let _ = sender.send(result);
        }));
        done(receiver.recv().unwrap_or_else(|_| Err(io::Error::other("the engine has dropped a sync"))));
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        self.0.scan(from, to, limit, direction)
    }

    fn visit(&self, from: &[u8], to: &[u8], take: &mut TakeRow<'_>) -> io::Result<()> {
        self.0.visit(from, to, take)
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.0.write(batch)
    }

    fn flush(&self) -> io::Result<()> {
        self.0.flush()
    }

    fn checkpoint(&self, path: &str) -> io::Result<()> {
        self.0.checkpoint(path)
    }
}

impl Disk for SerialDisk {
    fn open_engine(&self, path: &str, kind: EngineKind) -> io::Result<Arc<dyn Engine>> {
        Ok(Arc::new(SerialEngine(self.0.open_engine(path, kind)?)))
    }

    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>> {
        self.0.read_closed(path, keys)
    }

    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>> {
        self.0.open_closed(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn file_len(&self, path: &str) -> io::Result<u64> {
        self.0.file_len(path)
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        self.0.read(path, offset, len)
    }

    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.0.write(path, bytes)
    }

    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.0.append(path, bytes)
    }

    fn sync_file(&self, path: &str) -> io::Result<()> {
        self.0.sync_file(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.0.sync_dir(path)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn share(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.share(from, to)
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        self.0.remove_dir_all(path)
    }

    fn space(&self) -> io::Result<Space> {
        self.0.space()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_sync_has_ended_when_its_call_returns() {
        let directory = tempfile::tempdir().unwrap();
        let engine = SerialDisk::open(directory.path()).unwrap().open_engine("log", EngineKind::Log).unwrap();
        let is_synced = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&is_synced);
        engine.sync(Box::new(move |result| seen.store(result.is_ok(), Ordering::Relaxed)));
        assert!(is_synced.load(Ordering::Relaxed));
    }
}
