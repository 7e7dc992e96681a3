//! The output of one index on one cell, as a merge reads it.

use std::{sync::Arc, time::Duration};

use capstan_model::{cluster::labels::MachineNames, ids::NodeId, time::Timestamp};
use capstan_types::cluster::LrpOutputRecord;

use super::SourceId;
use crate::{
    context::ports::{InstanceOutput, OutputFrom, OutputLine, OutputPage, ReadOutput},
    http::error::OutputError,
    ops::instance_output::{OutputEnd, end_of},
};

/// The time between two reads of a source that fails. Each may wait for a timeout.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The read position and buffered lines of one source of a merge.
pub(super) struct MergeSource {
    /// No instance writes here after this time.
    pub(super) until: Timestamp,
    /// The start of the next page.
    next: OutputFrom,
    /// Read, and not yet released.
    lines: Vec<OutputLine>,
    /// The position of the first of `lines`.
    first: OutputFrom,
    /// `None` before the first page.
    end: Option<OutputEnd>,
    status: SourceStatus,
    /// The time of the last read, if it failed.
    failed_at: Option<Timestamp>,
    /// Whether a failure has cost lines of the `tail`, which the next notice must say.
    has_lost_tail: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SourceStatus {
    /// The cell may have lines after `next`.
    Behind,
    /// At this time it had no more.
    CaughtUp(Timestamp),
    Failed,
}

impl MergeSource {
    pub(super) fn held_bytes(&self) -> usize {
        self.lines.iter().map(|line| size_of::<OutputLine>() + line.text.len()).sum()
    }

    pub(super) fn new(from: OutputFrom, until: Timestamp) -> Self {
        let status = SourceStatus::Behind;
        Self {
            until,
            next: from,
            lines: Vec::new(),
            first: from,
            end: None,
            status,
            failed_at: None,
            has_lost_tail: false,
        }
    }

    /// Where a read finds exactly the lines that were not released.
    pub(super) fn position(&self) -> OutputFrom {
        if self.lines.is_empty() { self.next } else { self.first }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.lines.is_empty() && self.status != SourceStatus::Behind
    }

    /// The start of the page to read now, if any.
    pub(super) fn next_read(&self) -> Option<OutputFrom> {
        (self.lines.is_empty() && self.status == SourceStatus::Behind).then_some(self.next)
    }

    pub(super) fn end(&self, follow: bool) -> Option<OutputEnd> {
        if follow { Some(OutputEnd::Open) } else { self.end }
    }

    /// Marks the source to be read again, unless it failed less than [`RETRY_AFTER`] ago. Returns whether to keep it:
    /// false once no more lines can come and all buffered ones are released.
    pub(super) fn poll(&mut self, now: Timestamp) -> bool {
        if matches!(self.status, SourceStatus::CaughtUp(at) if at > self.until) {
            return !self.lines.is_empty();
        }
        if self.failed_at.is_none_or(|at| now.since(at) >= RETRY_AFTER) {
            self.status = SourceStatus::Behind;
        }
        true
    }

    /// Buffers the lines of a page and advances the read position, or records that the read failed. Returns a notice
    /// for the client if the source starts or stops failing.
    pub(super) fn accept_page(
        &mut self,
        (index, node): SourceId,
        read: Result<(OutputPage, OutputEnd), OutputError>,
        now: Timestamp,
        names: &MachineNames,
    ) -> Option<LrpOutputRecord> {
        let (mut page, mut end) = match read {
            Ok(read) => read,
            Err(error) => {
                // Retry from now on, without the tail. A later tail would select other lines, and could skip some
                // that are written meanwhile.
                if let OutputFrom::Lines { since, tail: Some(tail) } = self.next {
                    self.has_lost_tail = tail > 0;
                    self.next = OutputFrom::Lines { since: since.max(Some(now)), tail: None };
                }
                self.status = SourceStatus::Failed;
                let notice =
                    LrpOutputRecord::Unreadable { index, node: node.0, message: error.message(names) };
                let was_failing = self.failed_at.is_some();
                self.failed_at = Some(now);
                return if was_failing { None } else { Some(notice) };
            }
        };

        let is_end = end.cut(&mut page.lines, page.next);
        self.status = if is_end || page.is_last { SourceStatus::CaughtUp(now) } else { SourceStatus::Behind };
        self.lines = page.lines;
        self.end = Some(end);
        self.first = match self.next {
            OutputFrom::Lines { .. } => self.position_by_time(),
            place => place,
        };
        self.next = OutputFrom::Place(page.next);

        // Only a source that has failed before needs a notice.
        self.failed_at.take()?;
        Some(if std::mem::take(&mut self.has_lost_tail) {
            let message =
                format!("node {} responds again, but its earlier lines are left out", names.node(node));
            LrpOutputRecord::Unreadable { index, node: node.0, message }
        } else {
            LrpOutputRecord::Readable { index, node: node.0 }
        })
    }

    /// Returns the time up to which this source has been read: no unread line is older. `None` means that an unread
    /// line may have any time. A source that has caught up or failed returns the maximum, so that it holds back no
    /// other source.
    pub(super) fn horizon(&self) -> Option<Timestamp> {
        match self.status {
            SourceStatus::Behind => self.lines.last().map(|line| line.at),
            SourceStatus::CaughtUp(_) | SourceStatus::Failed => Some(Timestamp(u64::MAX)),
        }
    }

    /// Takes the buffered lines up to the last one whose time is at most `horizon`, and returns them.
    pub(super) fn release(&mut self, horizon: Timestamp) -> Vec<OutputLine> {
        let Some(last) = self.lines.iter().rposition(|line| line.at <= horizon) else { return Vec::new() };
        let released = self.lines.drain(..=last).collect();
        // The remaining lines are all later than `horizon`, so a time is enough to mark where they begin.
        self.first = self.position_by_time();
        released
    }

    fn position_by_time(&self) -> OutputFrom {
        OutputFrom::Lines { since: self.lines.iter().map(|line| line.at).min(), tail: None }
    }
}

/// Reads a page, and finds the end of the source if it is not known yet.
pub(super) async fn page(
    output: Arc<dyn InstanceOutput>,
    node: NodeId,
    query: ReadOutput,
    end: Option<OutputEnd>,
) -> Result<(OutputPage, OutputEnd), OutputError> {
    let page = output.read(node, query.clone()).await?;
    let end = match end {
        Some(end) => end,
        None => end_of(&*output, node, &query, &page).await?,
    };
    Ok((page, end))
}

/// Reads all pages that `query` selects, and returns the time of each line.
pub(super) async fn times(
    output: Arc<dyn InstanceOutput>,
    node: NodeId,
    mut query: ReadOutput,
) -> Result<Vec<Timestamp>, OutputError> {
    let mut times = Vec::new();
    let mut known_end = None;
    loop {
        let (mut read, mut end) = page(Arc::clone(&output), node, query.clone(), known_end).await?;
        let is_end = end.cut(&mut read.lines, read.next);
        times.extend(read.lines.iter().map(|line| line.at));
        if is_end || read.is_last {
            return Ok(times);
        }
        query.from = OutputFrom::Place(read.next);
        known_end = Some(end);
    }
}
