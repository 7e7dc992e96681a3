//! Merges the output of the instances of an LRP by time.
//!
//! A *source* is the output of one index on one cell: append-only files, read page by page. Each round is a step
//! of a k-way merge: it reads the next page of each source that has run empty, and returns the lines before
//! which no further page can belong. The lines of one source always keep their order.

mod cursor;
mod placements;
mod source;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use capstan_model::{
    cluster::labels::MachineNames,
    ids::NodeId,
    processes::lrp::{actual::ActualKey, guid::ProcessGuid},
    time::Timestamp,
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::{InstanceLine, LrpOutputRecord};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream};

pub(crate) use self::cursor::MergeCursor;
use self::{placements::Placement, source::MergeSource};
use super::to_wire;
use crate::{
    context::{
        ports::{InstanceOutput, OutputFrom, OutputStream, ReadOutput},
        streams::POLL_INTERVAL,
    },
    http::error::{ArchiveError, OutputError},
};

/// The most indices of one merge.
const INSTANCES_MAX: usize = 100;
/// The most sources of one merge. An index has at most two that run.
const SOURCES_MAX: usize = 400;
/// The most reads in flight.
const READS_MAX: usize = 16;
/// The time between two polls for each source, so a follower causes at most 100 RPCs a second while it waits.
const POLL_PER_SOURCE: Duration = Duration::from_millis(10);
/// The clock of a cell may differ from log time by this much without lost or repeated lines.
const CLOCK_SKEW: Duration = Duration::from_secs(10);

/// An index and a node.
type SourceId = (u32, NodeId);

/// The lines that a merge returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MergeQuery {
    pub(crate) guid: ProcessGuid,
    pub(crate) indices: Range<u32>,
    pub(crate) since: Option<Timestamp>,
    /// Of each index.
    pub(crate) tail: Option<u64>,
    pub(crate) stream: Option<OutputStream>,
    pub(crate) grep: Option<String>,
    /// Whether [`Merge::poll`] will ask for new lines. Otherwise the merge ends with those that exist.
    pub(crate) follow: bool,
}

/// Merges the output of several instances into one sequence of lines.
pub(crate) struct Merge {
    output: Arc<dyn InstanceOutput>,
    query: MergeQuery,
    sources: BTreeMap<SourceId, MergeSource>,
    /// Nodes that the cluster knows to be unreachable. A call to one would hold up all other sources.
    unreachable: BTreeSet<NodeId>,
    /// As of the last poll.
    names: MachineNames,
    /// The number of the next event of the cluster, which may name a new source.
    next_event: u64,
    /// The time of the last poll.
    now: Timestamp,
    /// Records that come before the next lines.
    notices: Vec<LrpOutputRecord>,
}

impl Merge {
    /// Finds the present and former cells of the instances, or continues after a cursor.
    pub(crate) async fn open(
        output: Arc<dyn InstanceOutput>,
        view: &View,
        query: MergeQuery,
        cursor: Option<MergeCursor>,
        now: Timestamp,
    ) -> Result<Self, ArchiveError> {
        let mut merge = Self::new(output, query, now);
        if let Some(cursor) = cursor {
            merge.resume(cursor, now.after(placements::grace_period(view.state(), &merge.query.guid)));
            merge.poll(view, now).await?;
        } else {
            let mut found = merge.find_sources(view).await?;
            placements::add_servers_for_old_crashes(view.state(), &merge.query, &mut found);
            let from = OutputFrom::Lines { since: merge.query.since, tail: merge.query.tail };
            merge.add(found, |_| from);
            merge.note_unreachable(view);
            merge.share_tails().await;
        }
        Ok(merge)
    }

    fn new(output: Arc<dyn InstanceOutput>, query: MergeQuery, now: Timestamp) -> Self {
        let (sources, unreachable, names) = Default::default();
        Self { output, query, sources, unreachable, names, next_event: 0, now, notices: Vec::new() }
    }

    /// Restores the read positions from a cursor. Each restored source is expected to get new lines up to the time
    /// `until`.
    fn resume(&mut self, cursor: MergeCursor, until: Timestamp) {
        self.next_event = cursor.next_event;
        let wanted = cursor.sources.into_iter().filter(|((index, _), _)| self.query.indices.contains(index));
        self.sources = wanted.map(|(id, from)| (id, MergeSource::new(from, until))).collect();
    }

    /// The position after all records that [`Self::next`] has returned.
    pub(crate) fn cursor(&self) -> MergeCursor {
        let sources = self.sources.iter().map(|(id, source)| (*id, source.position())).collect();
        MergeCursor { next_event: self.next_event, sources }
    }

    /// Whether [`Self::next`] has returned all lines that existed at the last poll.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.notices.is_empty() && self.sources.values().all(MergeSource::is_caught_up)
    }

    /// The memory of the lines that wait for those of other sources.
    pub(crate) fn held_bytes(&self) -> usize {
        self.sources.values().map(MergeSource::held_bytes).sum()
    }

    /// The time to leave between two polls.
    pub(crate) fn poll_interval(&self) -> Duration {
        POLL_INTERVAL.max(POLL_PER_SOURCE * u32::try_from(self.sources.len()).unwrap_or(u32::MAX))
    }

    /// Adds the sources of new instances, drops those that have ended, and asks all others for new lines.
    pub(crate) async fn poll(&mut self, view: &View, now: Timestamp) -> Result<(), ArchiveError> {
        self.now = now;
        let found = self.find_sources(view).await?;
        self.advance(found);
        self.note_unreachable(view);
        Ok(())
    }

    /// Adds the `found` sources, polls all sources, and drops those that have ended.
    fn advance(&mut self, found: BTreeMap<SourceId, Placement>) {
        // A new source starts at its placement, because the cell may still have lines of an instance from long ago.
        let since = self.query.since;
        self.add(found, |placement| OutputFrom::Lines {
            since: since.max(Some(placement.from.before(CLOCK_SKEW))),
            tail: None,
        });
        let now = self.now;
        self.sources.retain(|_, source| source.poll(now));
    }

    /// Returns the sources in the state and in the new events. Beyond [`INSTANCES_MAX`] indices, it narrows
    /// the query and adds a notice.
    async fn find_sources(&mut self, view: &View) -> Result<BTreeMap<SourceId, Placement>, ArchiveError> {
        let state = view.state();
        let indices = self.query.indices.clone();
        self.names = state.names();
        let existing = state.lrps.groups_of(&self.query.guid).map(|(key, _)| key.index);
        let first_left_out = existing.filter(|index| indices.contains(index)).nth(INSTANCES_MAX);
        if let Some(next_index) = first_left_out {
            self.query.indices.end = next_index;
            self.notices.push(LrpOutputRecord::Truncated { next_index });
        }
        let mut placed = placements::find(view, &self.query, self.next_event, self.now).await?;
        for ((index, node), _) in placed.extract_if(.., |(_, node), _| !state.is_known(*node)) {
            // A caller who asks for a period gets a notice, so that it does not conclude that nothing was written.
            if self.query.since.is_some() {
                let message =
                    format!("its lines on node {} were lost with that machine", self.names.node(node));
                self.notices.push(LrpOutputRecord::Unreadable { index, node: node.0, message });
            }
        }
        self.next_event = self.next_event.max(state.history.next());
        Ok(placed)
    }

    /// Adds new sources and prolongs known ones. Above [`SOURCES_MAX`], it drops those that end first.
    /// `start` gives the first line of a new source.
    fn add(&mut self, found: BTreeMap<SourceId, Placement>, start: impl Fn(&Placement) -> OutputFrom) {
        for (id, placement) in found {
            let source = self
                .sources
                .entry(id)
                .or_insert_with(|| MergeSource::new(start(&placement), placement.until));
            source.until = source.until.max(placement.until);
        }
        if self.sources.len() > SOURCES_MAX {
            let mut by_end_time: Vec<_> =
                self.sources.iter().map(|(id, source)| (source.until, *id)).collect();
            by_end_time.sort_unstable();
            let excess = by_end_time.len() - SOURCES_MAX;
            for (_, id) in &by_end_time[..excess] {
                let removed = self.sources.remove(id);
                if removed.is_some_and(|source| !source.is_caught_up()) {
                    let (index, node) = *id;
                    let message = format!(
                        "its lines on node {} are left out, because the instances have moved too often",
                        self.names.node(node)
                    );
                    self.notices.push(LrpOutputRecord::Unreadable { index, node: node.0, message });
                }
            }
        }
    }

    fn note_unreachable(&mut self, view: &View) {
        let is_unreachable = |node: &NodeId| view.state().lrps.cell_on(*node).is_some_and(|cell| cell.silent);
        self.unreachable = self.sources.keys().map(|(_, node)| *node).filter(is_unreachable).collect();
    }

    /// Makes `tail` count per index, not per source. For an index that has run on several cells, it finds the newest
    /// `tail` lines of all of them, and limits each source to its share of those lines.
    async fn share_tails(&mut self) {
        let Some(tail) = self.query.tail.filter(|tail| *tail > 0) else { return };
        let ids: Vec<SourceId> = self.sources.keys().copied().collect();
        let moved_indices = ids
            .chunk_by(|(index, _), (next_index, _)| index == next_index)
            .filter(|sources_of_index| sources_of_index.len() > 1);
        let moved_indices: Vec<Vec<SourceId>> = moved_indices.map(<[SourceId]>::to_vec).collect();
        let from = OutputFrom::Lines { since: self.query.since, tail: Some(tail) };
        for sources_of_index in moved_indices {
            let reads: Vec<_> =
                sources_of_index.iter().map(|id| self.prepare_read(*id, from, source::times)).collect();
            let times = in_parallel(reads).await;

            let mut newest_lines: Vec<(Timestamp, SourceId)> = Vec::new();
            for (id, times) in sources_of_index.iter().zip(&times) {
                newest_lines.extend(times.iter().flatten().map(|at| (*at, *id)));
            }
            newest_lines.sort_unstable_by(|one, other| other.cmp(one));
            newest_lines.truncate(usize::try_from(tail).unwrap_or(usize::MAX));

            // A source that has failed keeps the whole tail, and the first round reports it.
            for (id, _) in sources_of_index.iter().zip(&times).filter(|(_, times)| times.is_ok()) {
                let share = newest_lines.iter().filter(|(_, source_id)| source_id == id).count() as u64;
                if let Some(source) = self.sources.get_mut(id) {
                    let from = OutputFrom::Lines { since: self.query.since, tail: Some(share) };
                    *source = MergeSource::new(from, source.until);
                }
            }
        }
    }

    /// Runs one round of the merge, and returns its notices and lines. It may return nothing although the
    /// merge has not caught up.
    pub(crate) async fn next(&mut self) -> Vec<LrpOutputRecord> {
        let mut ids = Vec::new();
        let mut reads = Vec::new();
        for (id, source) in &self.sources {
            if let Some(from) = source.next_read() {
                let end = source.end(self.query.follow);
                ids.push(*id);
                reads.push(self.prepare_read(*id, from, move |output, node, query| {
                    source::page(output, node, query, end)
                }));
            }
        }

        let mut records = std::mem::take(&mut self.notices);
        for (id, read) in ids.into_iter().zip(in_parallel(reads).await) {
            let Some(source) = self.sources.get_mut(&id) else { continue };
            records.extend(source.accept_page(id, read, self.now, &self.names));
        }

        // Release the lines up to the horizon, before which no source has an unread line.
        // `None` sorts first, so one source without a horizon holds back all lines.
        let horizon = self.sources.values().map(MergeSource::horizon).min().flatten();
        let mut lines = Vec::new();
        for ((index, node), source) in &mut self.sources {
            // A clock that was set back must not reorder the lines of its cell.
            let mut latest = Timestamp::default();
            for line in horizon.map(|horizon| source.release(horizon)).unwrap_or_default() {
                latest = latest.max(line.at);
                lines.push((latest, InstanceLine { index: *index, node: node.0, line: to_wire(&line) }));
            }
        }
        lines.sort_by_key(|(at, _)| *at);
        records.extend(lines.into_iter().map(|(_, line)| LrpOutputRecord::Line(line)));
        records
    }

    /// Prepares a read of a source, which fails at once if its node is known to be unreachable.
    fn prepare_read<T, F>(
        &self,
        (index, node): SourceId,
        from: OutputFrom,
        read: impl FnOnce(Arc<dyn InstanceOutput>, NodeId, ReadOutput) -> F,
    ) -> BoxFuture<'static, Result<T, OutputError>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, OutputError>> + Send + 'static,
    {
        if self.unreachable.contains(&node) {
            let reason = "it sends no heartbeats".to_owned();
            return std::future::ready(Err(OutputError::Unreachable { node, reason })).boxed();
        }
        let MergeQuery { guid, stream, grep, .. } = &self.query;
        let query = ReadOutput {
            key: ActualKey::new(guid, index),
            from,
            stream: *stream,
            grep: grep.clone(),
            version: None,
        };
        read(Arc::clone(&self.output), node, query).boxed()
    }
}

/// The results, in the order of the reads.
fn in_parallel<T: Send + 'static>(reads: Vec<BoxFuture<'static, T>>) -> BoxFuture<'static, Vec<T>> {
    stream::iter(reads).buffered(READS_MAX).collect().boxed()
}
