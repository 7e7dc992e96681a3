//! The requests in one index, read a page of rows at a time: larger pages when they are read in order,
//! smaller ones after jumps.

use super::{
    metered::ROWS_OF_A_SCAN,
    place::ArchiveCursor,
    sorted::{Candidate, SeekResult},
};
use crate::{
    machine::rows::{self, Key, LoadError, RowReader},
    requests::{Fingerprint, WantedFingerprint, newest_first},
    time::Timestamp,
};

/// The smallest page, read after a jump.
const ROWS_MIN: usize = 16;
/// The largest page, read when the list is read in order.
const ROWS_MAX: usize = 1_024;

/// The requests of one index whose fingerprints show no mismatch with the other conditions of the filter.
pub(super) struct IndexList<'a> {
    rows: &'a dyn RowReader,
    prefix: Key,
    /// The end of the index, or an earlier key.
    end: Key,
    wanted: &'a WantedFingerprint,
    /// Only requests that ended after this, by the time in the rows.
    ended_after: Option<Timestamp>,
    is_certain: bool,
    page: Vec<Row>,
    /// The position of the last call in the page.
    at: usize,
    /// The first place after the page; `None` if the index has ended.
    read_to: Option<ArchiveCursor>,
    page_sizer: PageSizer,
}

struct Row {
    place: ArchiveCursor,
    /// Whether the list contains it, as far as the row shows.
    is_wanted: bool,
}

impl<'a> IndexList<'a> {
    /// Creates a list of the requests whose index keys start with `prefix`, and whose fingerprints match `wanted`.
    pub(super) fn new(rows: &'a dyn RowReader, prefix: Key, wanted: &'a WantedFingerprint) -> Self {
        let end = prefix.clone().end();
        Self {
            rows,
            prefix,
            end,
            wanted,
            ended_after: None,
            is_certain: true,
            page: Vec::new(),
            at: 0,
            read_to: Some(ArchiveCursor::FIRST),
            page_sizer: PageSizer::default(),
        }
    }

    /// Keeps only requests that ended after a moment. The rows of the index must have the time of the end,
    /// and none of these requests may have been created before `created_from`.
    pub(super) fn ended_after(mut self, moment: Timestamp, created_from: Timestamp) -> Self {
        self.ended_after = Some(moment);
        self.end = newest_first(self.prefix.clone(), created_from).end();
        self
    }

    /// Marks every request as a candidate only: the index may have more than the list.
    pub(super) fn with_false_positives(mut self) -> Self {
        self.is_certain = false;
        self
    }

    /// Finds the first wanted request at or after `from`, like [`SortedList::seek`](super::sorted::SortedList::seek).
    /// Searches the cached page first, and reads at most one more.
    pub(super) fn seek(&mut self, from: ArchiveCursor) -> Result<SeekResult, LoadError> {
        let passed_rows = self.page[self.at..].partition_point(|row| row.place < from);
        self.at += passed_rows;
        if let Some(candidate) = self.next_wanted() {
            self.page_sizer.record_advance(passed_rows);
            return Ok(SeekResult::Candidate(candidate));
        }
        match self.read_to {
            None => Ok(SeekResult::Nothing),
            Some(read_to) if from < read_to => Ok(SeekResult::NotBefore(read_to)),
            Some(read_to) => {
                self.page_sizer.record_advance(passed_rows + self.rows_between(read_to, from));
                self.read(from)?;
                Ok(match (self.next_wanted(), self.read_to) {
                    (Some(candidate), _) => SeekResult::Candidate(candidate),
                    (None, Some(read_to)) => SeekResult::NotBefore(read_to),
                    (None, None) => SeekResult::Nothing,
                })
            }
        }
    }

    /// Moves to the next match of the page, or to its end.
    fn next_wanted(&mut self) -> Option<Candidate> {
        let ahead = &self.page[self.at..];
        self.at += ahead.iter().position(|row| row.is_wanted).unwrap_or(ahead.len());
        self.page.get(self.at).map(|row| Candidate { place: row.place, is_certain: self.is_certain })
    }

    /// Estimates the rows between the end of the page and a place after it, from the density of the page.
    fn rows_between(&self, read_to: ArchiveCursor, from: ArchiveCursor) -> usize {
        let Some(first) = self.page.first() else { return 0 };
        let gap = read_to.nanos_after(from);
        let span = first.place.nanos_after(read_to).max(1);
        let rows = (self.page.len() as u128 * u128::from(gap)) / u128::from(span);
        usize::try_from(rows).unwrap_or(ROWS_MAX).min(ROWS_MAX)
    }

    /// Reads the page that begins at a place.
    fn read(&mut self, from: ArchiveCursor) -> Result<(), LoadError> {
        let page_rows = self.page_sizer.next_page();
        self.at = 0;
        self.page.clear();
        self.read_to = None;
        let from = from.key(&self.prefix);
        if *from >= *self.end {
            return Ok(());
        }
        let rows = self.rows.scan(&from, &self.end, page_rows);
        for (key, value) in &rows {
            self.page.push(Row { place: ArchiveCursor::of_key(key)?, is_wanted: self.wants(key, value)? });
        }
        if rows.len() == page_rows {
            self.read_to = self.page.last().and_then(|last| last.place.next());
        }
        Ok(())
    }

    /// Whether an index row may match the filter, by its fingerprint and, with `ended_after`, by its end time. A row
    /// without a fingerprint may match any filter.
    fn wants(&self, key: &[u8], value: &[u8]) -> Result<bool, LoadError> {
        let Some(moment) = self.ended_after else {
            let fingerprint: Option<Fingerprint> = rows::decode_archive_if_any(key, value)?;
            return Ok(fingerprint.is_none_or(|fingerprint| self.wanted.may_match(fingerprint)));
        };
        let (_, (fingerprint, ended_at)): (u64, (Fingerprint, Timestamp)) = rows::decode_archive(key, value)?;
        Ok(ended_at > moment && self.wanted.may_match(fingerprint))
    }
}

/// Chooses the size of the next page: larger than the last if skipping rows in it cost less than new reads
/// would have; smaller otherwise.
#[derive(Default)]
struct PageSizer {
    page_rows: usize,
    /// Calls that moved forward.
    calls: usize,
    /// Rows that these calls skipped.
    skipped: usize,
}

impl PageSizer {
    /// Records a call that moved forward by this many rows. The first of them was needed.
    fn record_advance(&mut self, rows: usize) {
        self.calls += usize::from(rows > 0);
        self.skipped += rows.saturating_sub(1);
    }

    /// Returns the number of rows for the next page, and resets the counters. Pages grow while each call skips fewer
    /// rows than a new scan would cost, and shrink otherwise.
    fn next_page(&mut self) -> usize {
        let is_sequential = self.skipped <= ROWS_OF_A_SCAN * self.calls;
        let rows = if is_sequential { self.page_rows * 4 } else { self.page_rows / 4 };
        *self = Self { page_rows: rows.clamp(ROWS_MIN, ROWS_MAX), ..Self::default() };
        self.page_rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows of the next page after calls that moved forward by these steps.
    fn after(page_sizer: &mut PageSizer, steps: &[usize]) -> usize {
        for rows in steps {
            page_sizer.record_advance(*rows);
        }
        page_sizer.next_page()
    }

    #[test]
    fn pages_grow_where_an_index_is_read_through_and_shrink_where_it_is_leapt_over() {
        let mut page_sizer = PageSizer::default();
        assert_eq!(after(&mut page_sizer, &[0]), ROWS_MIN);
        assert_eq!(after(&mut page_sizer, &[1; 16]), 64, "each row was needed");
        assert_eq!(after(&mut page_sizer, &[30; 3]), 256, "few rows were skipped at a time");
        assert_eq!(
            after(&mut page_sizer, &[]),
            ROWS_MAX,
            "no row of it was wanted, and no other list jumped"
        );
        assert_eq!(after(&mut page_sizer, &[1; 1_024]), ROWS_MAX);
        assert_eq!(after(&mut page_sizer, &[200; 5]), 256);
        assert_eq!(after(&mut page_sizer, &[1_000]), 64);
        assert_eq!(after(&mut page_sizer, &[1_000]), ROWS_MIN);
        assert_eq!(after(&mut page_sizer, &[1_000]), ROWS_MIN);
    }
}
