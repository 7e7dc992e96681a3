//! Implements openraft's log storage.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
};

use capstan_model::{buggify, failpoint};
use futures::{Stream, StreamExt, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    entry::RaftEntry as _,
    storage::{IOFlushed, RaftLogStorage},
};

use super::{LogStore, READ_BYTES_MAX, gap};
#[cfg(feature = "simulation")]
use crate::witness::{self, StorageChange};
use crate::{
    storage::{engine::Batch, rows},
    type_config::{LogId, RaftEntry, TypeConfig, Vote},
};

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        self.read(start, end, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read(start, end, read_bytes_max())
    }

    /// Reads step by step, which bounds the memory while a starting node applies its log again.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let log = self.clone();
        // The state is the next index to read, or `None` after an error.
        let batches = stream::unfold(Some(start), move |next| {
            let read_result = match next {
                Some(next) if next < end => Some(log.read(next, end, read_bytes_max())),
                _ => None,
            };
            async move {
                // The stream ends at the end of the range, and when a read returns no entries.
                match read_result? {
                    Ok(entries) => {
                        let next = entries.last()?.index() + 1;
                        Some((entries.into_iter().map(Ok).collect::<Vec<_>>(), Some(next)))
                    }
                    Err(error) => Some((vec![Err(error)], None)),
                }
            }
        });
        // openraft polls once more after the end.
        Box::pin(batches.flat_map(stream::iter).fuse())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.tail().vote)
    }
}

/// The limit of one read. A read returns at least one entry in any case.
fn read_bytes_max() -> usize {
    if buggify!("buggify: a read of the log ends early") { 1 } else { READ_BYTES_MAX }
}

/// Converts a range to its inclusive start and its exclusive end.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Writes and syncs the vote. Readers see it only once it is durable.
    ///
    /// The fact that a quorum has granted a vote needs no sync of its own. The next entries are the first to
    /// depend on it, and their sync covers it. A crash before that leaves the durable vote for the same
    /// candidate, as if the response of the quorum had not arrived. This saves one of three syncs on each node
    /// in an election.
    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let only_marks_as_committed =
            self.tail().vote.is_some_and(|saved| saved.leader_id == vote.leader_id && !saved.committed);
        let mut batch = Batch::default();
        batch.put(rows::VOTE_KEY, rows::encode_vote(vote));
        self.tail().put_committed(&mut batch);
        failpoint!("vote: not written");
        self.write(batch)?;
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::VoteWritten(witness::ballot(vote)));
        failpoint!("vote: not durable");
        if !only_marks_as_committed {
            self.sync_vote().await?;
            #[cfg(feature = "simulation")]
            witness::report(&StorageChange::VoteSaved(witness::ballot(vote)));
        }
        self.tail().vote = Some(*vote);
        failpoint!("vote: not answered");
        Ok(())
    }

    /// Notes the commit index in memory. It is written together with the next entries or vote, so it is never
    /// ahead of the entries that it names. A crash may lose it.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut tail = self.tail();
        tail.committed = committed;
        tail.committed_is_unwritten = committed.is_some();
        #[cfg(feature = "simulation")]
        if let Some(committed) = committed {
            witness::report(&StorageChange::Committed(witness::position(committed)));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.tail().committed)
    }

    /// Writes entries to the end of the log and to its cache, and starts a sync. Calls `callback` when the sync ends.
    /// Fails if an entry would leave a gap.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<RaftEntry> = entries.into_iter().collect();
        let mut batch = Batch::default();
        let mut last = self.last();
        #[cfg(feature = "simulation")]
        let mut witnessed_rows = Vec::with_capacity(entries.len());
        for entry in &entries {
            if let Some(last) = last
                && last.index() + 1 != entry.index()
            {
                return Err(gap(last.index() + 1, entry.index()));
            }
            let value = rows::encode_entry(entry);
            self.shared.meter.add(value.len());
            #[cfg(feature = "simulation")]
            witnessed_rows.push(witness::row(entry, value.clone()));
            batch.put(rows::entry_key(entry.index()), value);
            last = Some(entry.log_id);
        }
        self.tail().put_committed(&mut batch);

        failpoint!("append: not written");
        self.write(batch)?;
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::Appended(&witnessed_rows));
        failpoint!("append: not durable");
        {
            let mut tail = self.tail();
            tail.last = last;
            for entry in entries {
                tail.cache.push(entry);
            }
        }

        // If the log is truncated before the sync ends, the changed count makes `record_flush` ignore this flush.
        let flushed = self.flushed();
        let truncations = flushed.truncations();
        if let Some(last) = last
            && capstan_model::mutant!("flushed-noted-at-write")
        {
            flushed.record_flush(last.index(), truncations);
        }
        self.start_sync(Box::new(move |result| {
            if let (Ok(()), Some(last)) = (&result, last) {
                flushed.record_flush(last.index(), truncations);
            }
            failpoint!("append: not reported");
            callback.io_completed(result);
            failpoint!("append: reported");
        }));
        Ok(())
    }

    /// Deletes the entries after `last_log_id`, or all entries if it is `None`. Does not sync.
    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let first_deleted = last_log_id.map_or(0, |last| last.index() + 1);
        let has_nothing_to_delete = self.last().is_none_or(|last| last.index() < first_deleted);
        if has_nothing_to_delete {
            return Ok(());
        }
        capstan_model::sometimes!("entries of a deposed leader truncated");
        self.shared.flushed.record_truncation(last_log_id.map(|last| last.index()));
        let mut batch = Batch::default();
        batch.delete_range(rows::entry_key(first_deleted), rows::entries_end());
        capstan_model::mutant!("truncated-in-memory-only", batch = Batch::default());
        self.write(batch)?;
        {
            let mut tail = self.tail();
            tail.cache.truncate_from(first_deleted);
            tail.last = last_log_id.max(tail.purged);
        }
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::Truncated(self.last().map(witness::position)));
        failpoint!("truncation: not durable");
        Ok(())
    }

    /// Deletes the entries up to and including `log_id`. Refuses to delete entries that no durable snapshot covers:
    /// after a crash the state may be older than now, and could not catch up.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        if !self.shared.snapshot.covers(log_id.index()) {
            return Err(io::Error::other(format!(
                "purge up to {log_id} refused: the newest durable snapshot ends before it"
            )));
        }
        let mut batch = Batch::default();
        batch.put(rows::PURGED_KEY, rows::encode_log_id(log_id));
        capstan_model::mutant!("purged-not-stored", batch = Batch::default());
        batch.delete_range(rows::entry_key(0), rows::entry_key(log_id.index() + 1));
        self.tail().put_committed(&mut batch);
        failpoint!("purge: not written");
        self.write(batch)?;
        #[cfg(feature = "simulation")]
        witness::report(&StorageChange::Purged(witness::position(log_id)));
        failpoint!("purge: done");

        let mut tail = self.tail();
        capstan_model::sometimes!("log purged to its tip", tail.last == Some(log_id));
        capstan_model::sometimes!("log purged past its end", tail.last < Some(log_id));
        tail.purged = tail.purged.max(Some(log_id));
        tail.cache.purge(log_id.index());
        if tail.last.is_none_or(|last| last.index() < log_id.index()) {
            tail.last = Some(log_id);
        }
        Ok(())
    }
}

impl LogStore {
    async fn sync_vote(&self) -> io::Result<()> {
        capstan_model::mutant!("vote-not-synced", return Ok(()));
        self.sync().await
    }
}
