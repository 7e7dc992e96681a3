//! Failures of a disk that lose no data: slow syncs, I/O errors, no free space, and no changes allowed.

use std::{io, time::Duration};

use capstan_raft_store::engine::Space;
use rand::{RngExt, rngs::SmallRng};
use tokio::time::Instant;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskSpeed {
    /// The shortest and the longest time of one sync of an engine.
    pub sync: (Duration, Duration),
}

impl Default for DiskSpeed {
    fn default() -> Self {
        Self { sync: (Duration::from_millis(1), Duration::from_millis(3)) }
    }
}

/// An operation that fails once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Once {
    /// A power cut then loses its data. Later syncs succeed.
    Sync,
    Write,
    Read,
}

/// The size of every disk, in bytes.
const TOTAL: u64 = 1 << 41;
/// A node that still changes data this long after a failed change has ignored the failure.
const STOPS_WITHIN: Duration = Duration::from_secs(1);

/// The current failures of a disk.
#[derive(Debug, Default)]
pub(super) struct Failures {
    pub(super) speed: DiskSpeed,
    /// The operations that fail next.
    pub(super) next_fails: Vec<Once>,
    /// The free space, in bytes; `None` without a limit.
    pub(super) room: Option<u64>,
    pub(super) is_read_only: bool,
    /// The changes that succeed before all others fail; `None` without a limit.
    pub(super) changes_left: Option<u64>,
    /// The first failure in the current incarnation of the node.
    failed_at: Option<Instant>,
    /// The first failed change in the current incarnation of the node.
    change_failed_at: Option<Instant>,
    /// Whether the node still changed data after [`STOPS_WITHIN`].
    was_used_after_failure: bool,
}

impl Failures {
    /// Forgets the planned and the past failures when a new incarnation of the node takes over the disk.
    pub(super) fn begin_incarnation(&mut self) {
        self.next_fails.clear();
        self.failed_at = None;
        self.change_failed_at = None;
    }

    pub(super) fn heal(&mut self) {
        self.speed = DiskSpeed::default();
        self.next_fails.clear();
        self.room = None;
        self.is_read_only = false;
        self.changes_left = None;
    }

    pub(super) fn is_healthy(&self) -> bool {
        let is_limited = self.room.is_some() || self.is_read_only || self.changes_left.is_some();
        self.speed == DiskSpeed::default() && !is_limited && !self.has_failed()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Notes that an operation failed, or found damaged data.
    pub(super) fn note_failure(&mut self) {
        self.failed_at.get_or_insert_with(Instant::now);
    }

    /// Returns whether the node still changed data after a failed change, and resets it.
    pub(super) fn take_used_after_failure(&mut self) -> bool {
        std::mem::take(&mut self.was_used_after_failure)
    }

    pub(super) fn random_sync_time(&self, rng: &mut SmallRng) -> Duration {
        let (least, most) = self.speed.sync;
        rng.random_range(least..=most)
    }

    pub(super) fn space(&self) -> Space {
        Space { free: self.room.unwrap_or(TOTAL / 2), total: TOTAL }
    }

    /// Fails if a fault affects this read.
    pub(super) fn read(&mut self) -> io::Result<()> {
        if self.take_planned_failure(Once::Read) {
            self.note_failure();
            return Err(io::Error::from_raw_os_error(EIO));
        }
        Ok(())
    }

    /// Fails if a fault affects a write of this many bytes. Otherwise subtracts them from the free space.
    pub(super) fn write(&mut self, bytes: usize) -> io::Result<()> {
        self.change()?;
        if self.take_planned_failure(Once::Write) {
            return self.fail(EIO);
        }
        let Some(room) = &mut self.room else { return Ok(()) };
        match room.checked_sub(bytes as u64) {
            Some(rest) => {
                *room = rest;
                Ok(())
            }
            None => self.fail(ENOSPC),
        }
    }

    /// Counts one change, and fails if a fault prevents it. Also notes if the node still changes data long after a
    /// failed change.
    pub(super) fn change(&mut self) -> io::Result<()> {
        let is_late = |at: Instant| at.elapsed() > STOPS_WITHIN;
        self.was_used_after_failure |= self.change_failed_at.is_some_and(is_late);
        if self.is_read_only {
            return self.fail(EROFS);
        }
        match &mut self.changes_left {
            Some(0) => self.fail(EIO),
            Some(changes_left) => {
                *changes_left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Fails if a fault affects this sync.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.take_planned_failure(Once::Sync) {
            return self.fail(EIO);
        }
        self.change()
    }

    /// Whether a single failure is planned for this operation. If so, uses it up.
    fn take_planned_failure(&mut self, once: Once) -> bool {
        let Some(position) = self.next_fails.iter().position(|next| *next == once) else { return false };
        self.next_fails.remove(position);
        true
    }

    /// Records the time of the first failed change, and returns the OS error with the code `error`.
    fn fail(&mut self, error: i32) -> io::Result<()> {
        self.note_failure();
        self.change_failed_at.get_or_insert_with(Instant::now);
        Err(io::Error::from_raw_os_error(error))
    }
}

/// Error numbers of Linux.
const EIO: i32 = 5;
const ENOSPC: i32 = 28;
const EROFS: i32 = 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_takes_what_fits_and_is_full_until_it_is_healed() {
        let mut failures = Failures { room: Some(10), ..Failures::default() };
        assert!(failures.write(8).is_ok() && !failures.has_failed());
        assert_eq!(failures.space().free, 2);
        assert_eq!(failures.write(3).map_err(|error| error.kind()), Err(io::ErrorKind::StorageFull));
        assert!(failures.has_failed());
        failures.heal();
        assert!(failures.write(1_000_000).is_ok());
    }

    #[test]
    fn what_fails_once_succeeds_again() {
        let mut failures = Failures { next_fails: vec![Once::Read, Once::Sync], ..Failures::default() };
        assert!(failures.write(1).is_ok());
        assert!(failures.read().is_err() && failures.read().is_ok());
        assert!(failures.sync().is_err() && failures.sync().is_ok());
    }

    #[test]
    fn a_disk_that_fails_after_some_changes_fails_until_it_is_healed() {
        let mut failures = Failures { changes_left: Some(2), ..Failures::default() };
        assert!(failures.write(1).is_ok() && failures.sync().is_ok());
        assert!(failures.write(1).is_err() && failures.sync().is_err() && failures.read().is_ok());
        failures.heal();
        assert!(failures.write(1).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_goes_on_after_a_failed_change_is_told_of() {
        let mut failures = Failures { next_fails: vec![Once::Write], ..Failures::default() };
        assert!(failures.write(1).is_err());
        tokio::time::advance(2 * STOPS_WITHIN).await;
        assert!(!failures.take_used_after_failure(), "it did nothing since");
        assert!(failures.write(1).is_ok());
        assert!(failures.take_used_after_failure() && !failures.take_used_after_failure());
        failures.begin_incarnation();
        assert!(failures.write(1).is_ok() && !failures.take_used_after_failure());
    }
}
