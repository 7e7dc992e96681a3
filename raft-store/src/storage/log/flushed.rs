//! The durable part of the log, the number of appended bytes, and the speed of the disk.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The share of one fsync in their average, as a divisor.
const FSYNCS_AVERAGED: u64 = 32;

/// The highest log index whose flush was reported and that is still in the log.
#[derive(Debug, Default)]
pub(crate) struct FlushMark(Mutex<FlushedUpto>);

#[derive(Debug, Default)]
struct FlushedUpto {
    index: Option<u64>,
    /// Counts truncations. After one, the flushes of earlier appends do not count any more.
    truncations: u64,
}

impl FlushMark {
    /// `None` if nothing was flushed yet.
    pub(crate) fn index(&self) -> Option<u64> {
        self.lock().index
    }

    pub(super) fn truncations(&self) -> u64 {
        self.lock().truncations
    }

    /// Records that the log is durable up to `index`. Ignores the flush if the log was truncated since it started,
    /// because the flushed entries may have been replaced.
    pub(super) fn record_flush(&self, index: u64, truncations_at_start: u64) {
        let mut upto = self.lock();
        if upto.truncations == truncations_at_start {
            upto.index = upto.index.max(Some(index));
        }
    }

    /// Records that the log now ends at `last`.
    pub(super) fn record_truncation(&self, last: Option<u64>) {
        let mut upto = self.lock();
        upto.truncations += 1;
        capstan_model::mutant!("flushed-not-lowered", return);
        upto.index = upto.index.min(last);
    }

    fn lock(&self) -> MutexGuard<'_, FlushedUpto> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

/// Measurements of the log since the data directory was opened.
#[derive(Debug, Default)]
pub(crate) struct LogMeter {
    /// The bytes of appended entries, plus those that no snapshot covered at the start.
    bytes: AtomicU64,
    /// The moving average of the time of an fsync, in microseconds; zero before the first one.
    fsync_us: AtomicU64,
    syncs_started: AtomicU64,
    syncs_ended: AtomicU64,
    /// Counts the start and the end of each write, so it is odd during one.
    write_steps: AtomicU64,
}

/// A call to the disk, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskCall {
    Sync(u64),
    Write(u64),
}

impl LogMeter {
    pub(crate) fn bytes_appended(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// The usual time of the last fsyncs; `None` before the first one.
    pub(crate) fn fsync_time(&self) -> Option<Duration> {
        let average = self.fsync_us.load(Ordering::Relaxed);
        (average > 0).then(|| Duration::from_micros(average))
    }

    /// The oldest sync that has not ended, or else the write under way.
    pub(crate) fn oldest_pending_call(&self) -> Option<DiskCall> {
        let ended = self.syncs_ended.load(Ordering::Relaxed);
        if ended < self.syncs_started.load(Ordering::Relaxed) {
            return Some(DiskCall::Sync(ended));
        }
        let steps = self.write_steps.load(Ordering::Relaxed);
        let is_writing = !steps.is_multiple_of(2);
        is_writing.then_some(DiskCall::Write(steps))
    }

    /// Runs a write, and counts its start and its end, so that `write_steps` is odd meanwhile. This reveals a frozen
    /// file system, on which a write hangs before any sync does.
    pub(super) fn track_write<T>(&self, write: impl FnOnce() -> T) -> T {
        self.write_steps.fetch_add(1, Ordering::Relaxed);
        let result = write();
        self.write_steps.fetch_add(1, Ordering::Relaxed);
        result
    }

    pub(super) fn sync_started(&self) {
        self.syncs_started.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Records an fsync. Fsyncs end one after the other, so no other call changes the average meanwhile.
    pub(super) fn record_sync(&self, took: Duration) {
        self.syncs_ended.fetch_add(1, Ordering::Relaxed);
        // At least 1, because an average of 0 means that there was no fsync yet.
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(1);
        let average = match self.fsync_us.load(Ordering::Relaxed) {
            0 => took_us,
            before => before - before / FSYNCS_AVERAGED + took_us / FSYNCS_AVERAGED,
        };
        self.fsync_us.store(average, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_open_until_it_returns_and_hides_no_open_sync() {
        let meter = LogMeter::default();
        let first = meter.track_write(|| meter.oldest_pending_call());
        let second = meter.track_write(|| meter.oldest_pending_call());
        assert!(first.is_some() && second.is_some() && first != second);
        assert_eq!(meter.oldest_pending_call(), None);
        meter.sync_started();
        assert_eq!(meter.track_write(|| meter.oldest_pending_call()), Some(DiskCall::Sync(0)));
    }

    #[test]
    fn one_slow_fsync_is_not_usual_but_many_are() {
        let meter = LogMeter::default();
        assert_eq!(meter.fsync_time(), None);
        let ms = Duration::from_millis;
        meter.record_sync(ms(2));
        assert_eq!(meter.fsync_time(), Some(ms(2)));
        meter.record_sync(ms(640));
        assert!(meter.fsync_time() < Some(ms(25)), "{:?}", meter.fsync_time());
        for _ in 0..200 {
            meter.record_sync(ms(640));
        }
        assert!(meter.fsync_time() > Some(ms(600)), "{:?}", meter.fsync_time());
    }
}
