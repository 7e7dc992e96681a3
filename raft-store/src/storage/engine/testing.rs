//! A disk for tests that records its operations, stops at any of them, and fails on demand.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;

use super::{Batch, Direction, Disk, Engine, EngineKind, Row, Space, SyncDone};

/// Controls the next operations of a [`TestDisk`]. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Controls(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Every change so far, as `operation path`.
    changes: Vec<String>,
    /// Every read so far, as `operation path`.
    reads: Vec<String>,
    /// From this number on, no change reaches the disk, as if the process had been killed.
    stopped_from: Option<usize>,
    fault: Option<Fault>,
    /// Syncs that wait for their release; `None` if syncs are not held.
    held: Option<Vec<(Arc<dyn Engine>, SyncDone)>>,
}

#[derive(Clone, Copy)]
enum Fault {
    /// Changes whose `operation path` starts like this fail.
    Failing(&'static str),
    /// Changes whose `operation path` starts like this report success without being done.
    LeftOut(&'static str),
    /// The change with this number fails.
    ChangeFails(usize, Reach),
    /// The read with this number fails.
    ReadFails(usize),
    /// Reads whose `operation path` starts like this find damaged data.
    Damaged(&'static str),
}

/// The part of a failed change that reaches the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Nothing,
    /// All of it: only the response is an error.
    Everything,
}

/// The result of one change.
enum ChangeOutcome {
    Happens,
    Fails(Reach),
    IsLeftOut,
    /// The disk was stopped before.
    DiskIsStopped,
}

impl Controls {
    /// As `operation path`.
    pub(crate) fn changes(&self) -> Vec<String> {
        self.lock().changes.clone()
    }

    /// As `operation path`.
    pub(crate) fn reads(&self) -> Vec<String> {
        self.lock().reads.clone()
    }

    /// Stops the disk after `count` more changes.
    pub(crate) fn stop_after(&self, count: usize) {
        let mut state = self.lock();
        state.stopped_from = Some(state.changes.len() + count);
    }

    /// Whether [`Controls::stop_after`] has stopped a change.
    pub(crate) fn has_stopped(&self) -> bool {
        let state = self.lock();
        state.stopped_from.is_some_and(|from| state.changes.len() > from)
    }

    /// Fails every change whose `operation path` starts like this.
    pub(crate) fn fail(&self, start: &'static str) {
        self.lock().fault = Some(Fault::Failing(start));
    }

    /// Fails one change, the one after `count` more.
    pub(crate) fn fail_change(&self, count: usize, reach: Reach) {
        let mut state = self.lock();
        state.fault = Some(Fault::ChangeFails(state.changes.len() + count, reach));
    }

    /// Fails one read, the one after `count` more.
    pub(crate) fn fail_read(&self, count: usize) {
        let mut state = self.lock();
        state.fault = Some(Fault::ReadFails(state.reads.len() + count));
    }

    /// Damages the data of every read whose `operation path` starts like this.
    pub(crate) fn damage(&self, start: &'static str) {
        self.lock().fault = Some(Fault::Damaged(start));
    }

    /// Reports success for changes that start like this, without doing them.
    pub(crate) fn leave_out(&self, start: &'static str) {
        self.lock().fault = Some(Fault::LeftOut(start));
    }

    /// Ends all faults.
    pub(crate) fn clear_faults(&self) {
        self.lock().fault = None;
    }

    /// Keeps engines' syncs from starting.
    pub(crate) fn hold_syncs(&self) {
        self.lock().held = Some(Vec::new());
    }

    /// Starts the syncs that were held, and all later ones.
    pub(crate) fn release_syncs(&self) {
        let held = self.lock().held.take().unwrap_or_default();
        for (engine, done) in held {
            engine.sync(done);
        }
    }

    /// Records a change and decides its result.
    fn record_change(&self, what: &str, path: &str) -> ChangeOutcome {
        let mut state = self.lock();
        let number = state.changes.len();
        let change = format!("{what} {path}");
        let outcome = match state.fault {
            _ if state.stopped_from.is_some_and(|from| number >= from) => ChangeOutcome::DiskIsStopped,
            Some(Fault::Failing(start)) if change.starts_with(start) => ChangeOutcome::Fails(Reach::Nothing),
            Some(Fault::LeftOut(start)) if change.starts_with(start) => ChangeOutcome::IsLeftOut,
            Some(Fault::ChangeFails(at, reach)) if at == number => ChangeOutcome::Fails(reach),
            _ => ChangeOutcome::Happens,
        };
        state.changes.push(change);
        outcome
    }

    fn change(&self, what: &str, path: &str, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match self.record_change(what, path) {
            ChangeOutcome::Happens => work(),
            ChangeOutcome::IsLeftOut => Ok(()),
            ChangeOutcome::Fails(Reach::Nothing) => Err(failure()),
            ChangeOutcome::Fails(Reach::Everything) => {
                work()?;
                Err(failure())
            }
            ChangeOutcome::DiskIsStopped => Err(disk_stopped()),
        }
    }

    /// Records a read, and runs `work` unless the current fault makes this read fail.
    fn read<T>(&self, what: &str, path: &str, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        {
            let mut state = self.lock();
            let number = state.reads.len();
            let read = format!("{what} {path}");
            let is_damaged = matches!(state.fault, Some(Fault::Damaged(start)) if read.starts_with(start));
            state.reads.push(read);
            if is_damaged {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "block checksum mismatch"));
            }
            if let Some(Fault::ReadFails(at)) = state.fault
                && at == number
            {
                return Err(failure());
            }
        }
        work()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

/// EIO, which the kernel reports when a disk fails.
fn failure() -> io::Error {
    io::Error::from_raw_os_error(5)
}

fn disk_stopped() -> io::Error {
    io::Error::other("the disk was stopped")
}

/// Passes operations on to another disk, unless its controls prevent it.
pub(crate) struct TestDisk {
    disk: Arc<dyn Disk>,
    controls: Controls,
}

impl TestDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> (Arc<Self>, Controls) {
        let controls = Controls::default();
        (Arc::new(Self { disk, controls: controls.clone() }), controls)
    }
}

struct TestEngine {
    engine: Arc<dyn Engine>,
    path: String,
    controls: Controls,
}

impl Engine for TestEngine {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.controls.read("get", &self.path, || self.engine.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        self.controls.read("scan", &self.path, || self.engine.scan(from, to, limit, direction))
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.controls.change("write", &self.path, || self.engine.write(batch))
    }

    fn sync(&self, done: SyncDone) {
        match self.controls.record_change("sync", &self.path) {
            ChangeOutcome::Happens => self.sync_or_hold(done),
            ChangeOutcome::IsLeftOut => done(Ok(())),
            ChangeOutcome::Fails(Reach::Nothing) => done(Err(failure())),
            ChangeOutcome::Fails(Reach::Everything) => {
                self.sync_or_hold(Box::new(move |_| done(Err(failure()))));
            }
            ChangeOutcome::DiskIsStopped => done(Err(disk_stopped())),
        }
    }

    fn flush(&self) -> io::Result<()> {
        self.controls.change("flush", &self.path, || self.engine.flush())
    }

    fn checkpoint(&self, path: &str) -> io::Result<()> {
        self.controls.change("checkpoint", path, || self.engine.checkpoint(path))
    }
}

impl TestEngine {
    /// Starts a sync, or keeps it until it is released.
    fn sync_or_hold(&self, done: SyncDone) {
        let mut state = self.controls.lock();
        match &mut state.held {
            Some(held) => held.push((Arc::clone(&self.engine), done)),
            None => {
                drop(state);
                self.engine.sync(done);
            }
        }
    }
}

impl Disk for TestDisk {
    fn open_engine(&self, path: &str, kind: EngineKind) -> io::Result<Arc<dyn Engine>> {
        let mut opened = None;
        self.controls.change("open", path, || {
            opened = Some(self.disk.open_engine(path, kind)?);
            Ok(())
        })?;
        let engine = opened.expect("an opening is never left out");
        Ok(Arc::new(TestEngine { engine, path: path.to_owned(), controls: self.controls.clone() }))
    }

    fn read_closed(&self, path: &str, keys: &[&[u8]]) -> io::Result<Vec<Option<Bytes>>> {
        self.controls.read("read_closed", path, || self.disk.read_closed(path, keys))
    }

    fn open_closed(&self, path: &str) -> io::Result<Arc<dyn Engine>> {
        let engine = self.controls.read("open_closed", path, || self.disk.open_closed(path))?;
        Ok(Arc::new(TestEngine { engine, path: path.to_owned(), controls: self.controls.clone() }))
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.controls.change("create_dir", path, || self.disk.create_dir(path))
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.controls.read("list", path, || self.disk.list(path))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.controls.read("exists", path, || self.disk.exists(path))
    }

    fn file_len(&self, path: &str) -> io::Result<u64> {
        self.controls.read("file_len", path, || self.disk.file_len(path))
    }

    fn read(&self, path: &str, offset: u64, len: usize) -> io::Result<Bytes> {
        self.controls.read("read", path, || self.disk.read(path, offset, len))
    }

    fn write(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.controls.change("write_file", path, || self.disk.write(path, bytes))
    }

    fn append(&self, path: &str, bytes: &[u8]) -> io::Result<()> {
        self.controls.change("append_file", path, || self.disk.append(path, bytes))
    }

    fn sync_file(&self, path: &str) -> io::Result<()> {
        self.controls.change("sync_file", path, || self.disk.sync_file(path))
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.controls.change("sync_dir", path, || self.disk.sync_dir(path))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.controls.change("rename", &format!("{from} {to}"), || self.disk.rename(from, to))
    }

    fn share(&self, from: &str, to: &str) -> io::Result<()> {
        self.controls.change("share", &format!("{from} {to}"), || self.disk.share(from, to))
    }

    fn remove_dir_all(&self, path: &str) -> io::Result<()> {
        self.controls.change("remove_dir", path, || self.disk.remove_dir_all(path))
    }

    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}
