//! The range of finished requests that are kept. State has only this range, and none of their rows.

use serde::{Deserialize, Serialize};

use super::{finished_row, trim::TrimRequests};
use crate::{
    ids::RequestId,
    machine::rows::{self, Key, LoadError, RowReader, RowSink, Table, first_number},
    time::Timestamp,
};

/// The range of finished requests that the archive keeps. Finished requests are numbered in the order in which they
/// ended, without gaps, and removed in that order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    first: u64,
    next: u64,
    /// Logs of the oldest request that were removed already.
    logs_removed: u64,
}

impl Archive {
    /// The number of the oldest request that is kept.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The number of the next request that ends.
    pub fn next(&self) -> u64 {
        self.next
    }

    pub fn count(&self) -> u64 {
        self.next - self.first
    }

    /// The number of the first request that ended at or after a moment. Reads few rows, however many requests
    /// there are.
    pub fn first_ended_since(&self, rows: &dyn RowReader, at: Timestamp) -> Result<u64, LoadError> {
        first_number(self.first..self.next, |number| {
            let key = end_key(number);
            // A request without rows was removed after the view was taken, and so were all older ones.
            let Some(value) = rows.get(&key) else { return Ok(false) };
            let (_, id) = rows::decode_archive(&key, &value)?;
            Ok(finished_row(rows, id)?.is_some_and(|row| row.finished_at >= at))
        })
    }

    /// Logs of the oldest request that were removed already; the first ones by job and then by try.
    pub fn logs_removed(&self) -> u64 {
        self.logs_removed
    }

    pub(crate) fn load_row(key: &[u8], value: &[u8]) -> Result<Self, LoadError> {
        let archive: Self = rows::decode(key, value)?;
        if archive.first > archive.next {
            let reason = format!("finished requests are kept from {} to {}", archive.first, archive.next);
            return Err(LoadError::Contradiction { reason });
        }
        Ok(archive)
    }

    /// Numbers a request that has ended.
    pub(crate) fn record(&mut self, request: RequestId, sink: &mut RowSink) {
        sink.archive(&end_key(self.next), &request);
        self.next += 1;
    }

    /// Removes the rows that a trim names, and advances the range. `whole` lists requests that are removed entirely,
    /// and `part` lists logs of the oldest request that stays.
    pub(crate) fn evolve_trimmed(&mut self, trimmed: &TrimRequests, sink: &mut RowSink) {
        for key in &trimmed.children {
            sink.remove_archived(&Key::of_bytes(key));
        }
        for (number, whole) in (self.first..).zip(&trimmed.whole) {
            whole.remove(sink);
            remove_end_row(number, sink);
        }
        if !trimmed.whole.is_empty() {
            self.first += trimmed.whole.len() as u64;
            self.logs_removed = 0;
        }
        if let Some(part) = &trimmed.part {
            part.remove(sink);
            self.logs_removed += part.logs.len() as u64;
        }
    }

    /// Writes the row `new_value` over this one. There is no row before the first request has ended.
    pub(crate) fn replace_with(&self, new_value: &Self, sink: &mut RowSink) {
        if self == new_value {
            return;
        }
        let row = |archive: &Self| (*archive != Self::default()).then_some(*archive);
        sink.replace(&Key::new(Table::Archive), row(self).as_ref(), row(new_value).as_ref());
    }
}

fn remove_end_row(number: u64, sink: &mut RowSink) {
    mutant!("trimmed-number-left", return);
    sink.remove_archived(&end_key(number));
}

/// The key of the row that maps the sequence number of a finished request to its id.
pub(super) fn end_key(number: u64) -> Key {
    Key::new(Table::ByEnd).u64(number)
}
