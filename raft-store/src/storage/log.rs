//! The Raft log and the vote, on the log engine.
//!
//! Writes are issued in openraft's order and are visible at once. One flusher in the engine makes them
//! durable and reports in that order. "io_ordering" in the `docs` of openraft has the reasons for this order.

mod cache;
mod flushed;
mod raft;

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use capstan_model::{buggify, ids::NodeId};
use futures::channel::oneshot;
use openraft::entry::RaftEntry as _;
use tokio::time::Instant;

use self::cache::EntryCache;
pub(crate) use self::flushed::{FlushMark, LogMeter};
#[cfg(feature = "simulation")]
use crate::witness::{self, StorageChange};
use crate::{
    peer::GivenVote,
    storage::{
        engine::{Batch, Direction, Disk, Engine, SyncDone},
        generation::copy_engine,
        rows,
        snapshot::DurableSnapshot,
    },
    type_config::{LogId, RaftEntry, Vote},
};

/// The memory for the newest entries.
const CACHE_BYTES_MAX: usize = 64 << 20;
/// The limit of one read, and so of one append. A follower behind a slow link advances in such steps. A single entry may
/// be larger.
const READ_BYTES_MAX: usize = 1 << 20;
/// Entries in one read from the engine.
const READ_ENTRIES: usize = 16;

/// The log of one node; clones share it. openraft writes through one clone and reads through others.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<LogCore>,
}

struct LogCore {
    engine: Arc<dyn Engine>,
    tail: Mutex<Tail>,
    flushed: Arc<FlushMark>,
    snapshot: Arc<DurableSnapshot>,
    meter: Arc<LogMeter>,
}

/// The vote, the ends of the log and its newest entries, kept in memory.
struct Tail {
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// Set if `committed` is newer than the written value.
    committed_is_unwritten: bool,
    cache: EntryCache,
}

impl LogStore {
    /// Opens the log: reads all of it, and makes it durable.
    pub(crate) async fn open(engine: Arc<dyn Engine>, snapshot: Arc<DurableSnapshot>) -> io::Result<Self> {
        let log = Self::read_all(engine, snapshot)?;
        log.sync().await?;
        if let Some(last) = log.last() {
            let truncations_so_far = 0;
            log.shared.flushed.record_flush(last.index(), truncations_so_far);
        }
        #[cfg(feature = "simulation")]
        log.report_opened()?;
        Ok(log)
    }

    /// Reads the whole log. Checks every entry, and that none is missing.
    pub(crate) fn read_all(engine: Arc<dyn Engine>, snapshot: Arc<DurableSnapshot>) -> io::Result<Self> {
        let read_log_id = |key, decode: fn(&bytes::Bytes) -> io::Result<LogId>| match engine.get(key)? {
            Some(value) => decode(&value).map(Some),
            None => Ok(None),
        };
        let purged = read_log_id(rows::PURGED_KEY, rows::decode_log_id)?;
        let committed = read_log_id(rows::COMMITTED_KEY, rows::decode_log_id)?;
        let vote = engine.get(rows::VOTE_KEY)?.map(|value| rows::decode_vote(&value)).transpose()?;
        let tail = Tail {
            purged,
            last: purged,
            vote,
            committed,
            committed_is_unwritten: false,
            cache: EntryCache::new(CACHE_BYTES_MAX),
        };
        let log = Self {
            shared: Arc::new(LogCore {
                engine,
                tail: Mutex::new(tail),
                flushed: Arc::default(),
                snapshot,
                meter: Arc::default(),
            }),
        };
        log.check_all()?;
        Ok(log)
    }

    /// The part of the log that was reported as flushed.
    pub(crate) fn flushed(&self) -> Arc<FlushMark> {
        Arc::clone(&self.shared.flushed)
    }

    /// The measurements of this log.
    pub(crate) fn meter(&self) -> Arc<LogMeter> {
        Arc::clone(&self.shared.meter)
    }

    /// The last entry, or the last one purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.tail().last
    }

    /// The newest vote of this node. The node responds to a candidate only after this function returns that vote.
    pub(crate) fn vote(&self) -> Option<GivenVote> {
        let vote = self.tail().vote?;
        Some(GivenVote { term: vote.leader_id.term, candidate: NodeId(vote.leader_id.voted_for) })
    }

    /// The last entry that was removed from the front.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.tail().purged
    }

    /// Whether nothing was ever written here.
    pub(crate) fn is_untouched(&self) -> bool {
        let tail = self.tail();
        tail.last.is_none() && tail.vote.is_none()
    }

    /// Whether the entry is in the log, or was the last one purged.
    pub(crate) fn contains(&self, log_id: LogId) -> io::Result<bool> {
        if self.purged() == Some(log_id) {
            return Ok(true);
        }
        let found = self.read(log_id.index(), log_id.index() + 1, usize::MAX)?;
        Ok(found.first().is_some_and(|entry| entry.log_id == log_id))
    }

    /// Copies log and vote into a new directory, durably except for the directory's name.
    pub(crate) fn copy_to(&self, path: &str, disk: &dyn Disk) -> io::Result<()> {
        copy_engine(disk, &*self.shared.engine, path)
    }

    /// Deletes the whole log and starts after `applied`, durably. `applied` must be committed, in a durable
    /// snapshot and not in this log: then the later entries in the log were never committed.
    pub(crate) async fn restart_after(&self, applied: LogId) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(rows::PURGED_KEY, rows::encode_log_id(applied));
        batch.delete(rows::COMMITTED_KEY);
        batch.delete_range(rows::entry_key(0), rows::entries_end());
        // New entries will replace the flushed ones after `applied`.
        self.shared.flushed.record_truncation(Some(applied.index()));
        self.write(batch)?;
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::Restarted(witness::position(applied)));
        {
            let mut tail = self.tail();
            tail.purged = Some(applied);
            tail.last = Some(applied);
            tail.committed = None;
            tail.cache.clear();
        }
        self.sync().await
    }

    /// Purges as if a durable snapshot covered everything.
    #[cfg(test)]
    pub(crate) fn allow_any_purge(&self) {
        self.shared.snapshot.raise(u64::MAX);
    }

    fn write(&self, batch: Batch) -> io::Result<()> {
        self.shared.meter.track_write(|| self.shared.engine.write(batch))
    }

    /// Waits until everything written before is durable.
    async fn sync(&self) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        self.start_sync(Box::new(move |result| {
            // An error means that the caller does not wait any more.
            drop(done.send(result));
        }));
        wait.await.map_err(|_| io::Error::other("the log was closed before its sync ended"))?
    }

    /// Starts a sync of everything written before.
    fn start_sync(&self, done: SyncDone) {
        #[cfg(feature = "simulation")]
        let done = witness::syncing(done);
        let meter = Arc::clone(&self.shared.meter);
        let started = Instant::now();
        meter.sync_started();
        self.shared.engine.sync(Box::new(move |result| {
            meter.record_sync(started.elapsed());
            done(result);
        }));
    }

    /// Publishes the state of the opened log.
    #[cfg(feature = "simulation")]
    fn report_opened(&self) -> io::Result<()> {
        let rows = self.shared.engine.scan(
            &rows::entry_key(0),
            &rows::entries_end(),
            usize::MAX,
            Direction::Forward,
        )?;
        let row = |(_, value): (_, bytes::Bytes)| Ok(witness::row(&rows::decode_entry(&value)?, value));
        let rows = rows.into_iter().map(row).collect::<io::Result<Vec<_>>>()?;
        let tail = self.tail();
        witness::report(&StorageChange::LogOpened {
            purged: tail.purged.map(witness::position),
            committed: tail.committed.map(witness::position),
            vote: tail.vote.as_ref().map(witness::ballot),
            rows: &rows,
        });
        Ok(())
    }

    /// Decodes every entry, and fails at a gap. Also finds the last entry, and fills the cache and the meter.
    fn check_all(&self) -> io::Result<()> {
        let mut next = self.purged().map_or(0, |purged| purged.index() + 1);
        let mut is_first = true;
        loop {
            // The first scan starts at 0, so that an entry that should have been purged fails the check too.
            let from = if is_first { 0 } else { next };
            let rows = self.shared.engine.scan(
                &rows::entry_key(from),
                &rows::entries_end(),
                READ_ENTRIES,
                Direction::Forward,
            )?;
            if rows.is_empty() {
                return Ok(());
            }
            let mut tail = self.tail();
            for (key, value) in rows {
                let entry = rows::decode_entry(&value)?;
                let index = entry.index();
                // A log that was never purged may start at any index: openraft decides where.
                let starts_here = is_first && tail.purged.is_none();
                let is_in_sequence = index == next || starts_here;
                if key != rows::entry_key(index) || !is_in_sequence {
                    return Err(gap(next, index));
                }
                is_first = false;
                next = index + 1;
                if !self.shared.snapshot.covers(index) {
                    self.shared.meter.add(value.len());
                }
                tail.last = Some(entry.log_id);
                tail.cache.push(entry);
            }
        }
    }

    /// Reads the entries from `next` on and before `end`: as many as the log has, and at most `bytes_max`
    /// bytes but at least one entry. Entries that are purged meanwhile are missing at the front, truncated
    /// ones at the back, and none in between.
    pub(crate) fn read(&self, next: u64, end: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        // Clamps the range to the log, and takes its cached end. Entries before `uncached_end` come from the engine.
        let (mut next, cached, uncached_end) = {
            let tail = self.tail();
            let next = next.max(tail.purged.map_or(0, |purged| purged.index() + 1));
            let end = end.min(tail.last.map_or(0, |last| last.index() + 1));
            let skips_cache = buggify!("buggify: the cache of the log misses");
            let cached_end = if skips_cache { next } else { end };
            let cached: Vec<RaftEntry> = tail.cache.range(next, cached_end).cloned().collect();
            let uncached_end = cached.first().map_or(end, RaftEntry::index);
            (next, cached, uncached_end)
        };

        let mut entries = Vec::new();
        let mut bytes = 0;
        while next < uncached_end {
            let rows = self.shared.engine.scan(
                &rows::entry_key(next),
                &rows::entry_key(uncached_end),
                READ_ENTRIES,
                Direction::Forward,
            )?;
            if rows.is_empty() {
                break;
            }
            for (_, value) in rows {
                let entry = rows::decode_entry(&value)?;
                if entry.index() != next {
                    // If the missing entries were purged meanwhile, the result starts again after them.
                    let is_gap = self.purged().is_none_or(|purged| purged.index() + 1 < entry.index());
                    if is_gap && !entries.is_empty() {
                        return Err(gap(next, entry.index()));
                    }
                    entries.clear();
                    bytes = 0;
                }
                bytes += cache::weight(&entry);
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                next = entry.index() + 1;
                entries.push(entry);
            }
        }

        let would_leave_gap = next < uncached_end && !entries.is_empty();
        if would_leave_gap {
            return Ok(entries);
        }
        for entry in cached {
            bytes += cache::weight(&entry);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn tail(&self) -> MutexGuard<'_, Tail> {
        self.shared.tail.lock().expect("nothing panics while holding it")
    }
}

impl Tail {
    /// Adds the committed log id to `batch`, unless it is already written. This saves a separate write for it.
    fn put_committed(&mut self, batch: &mut Batch) {
        if let Some(committed) = self.committed
            && self.committed_is_unwritten
        {
            self.committed_is_unwritten = false;
            batch.put(rows::COMMITTED_KEY, rows::encode_log_id(committed));
        }
    }
}

fn gap(expected: u64, found: u64) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the log has a gap: expected entry {expected}, found entry {found}"),
    )
}
