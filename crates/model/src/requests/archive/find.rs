//! Lists over live and finished requests.

use std::iter;

use super::{
    created_head,
    filter::{Filter, Indexes},
    finished_row, get,
    metered::MeteredRows,
    place::ArchiveCursor,
    sorted::{Candidate, SeekResult, SortedList},
    summary,
};
use crate::{
    machine::{
        rows::{LoadError, RowReader, Table},
        state::State,
    },
    requests::{FinishedTermsRow, request::LiveRequest, view::RequestSummary},
};

/// The approximate limit of rows for one step of a find. Reading them takes some ten milliseconds.
pub const FIND_ROWS_MAX: usize = 50_000;

/// The part of a list to return.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Page {
    /// Only requests after this place.
    pub after: Option<ArchiveCursor>,
    /// Matches to skip.
    pub offset: usize,
    /// `None` for all.
    pub limit: Option<usize>,
}

/// The result of one step of a find.
#[derive(Debug, Default)]
pub struct FindResult {
    /// The beginning of the page.
    pub requests: Vec<RequestSummary>,
    /// The rest of the page, if the step reached its limit of rows. `None`: the page is full, or the list has
    /// ended.
    pub rest: Option<Page>,
}

/// Lists live and finished requests, newest first, then by id. For finished ones it reads index rows, and the
/// rows of those that are returned.
///
/// Reads about `rows_max` rows, even if matches are rare, and returns the rest of the page for the next step.
/// Each step makes some progress.
pub fn find(
    state: &State,
    rows: &dyn RowReader,
    filter: &Filter,
    page: Page,
    rows_max: usize,
) -> Result<FindResult, LoadError> {
    let mut first = match page.after {
        Some(after) => after.next().zip(filter.first()).map(|(next, first)| next.max(first)),
        None => filter.first(),
    };
    mutant!("list-cursor-inclusive", first = page.after.or(first));
    let Some(first) = first else { return Ok(FindResult::default()) };

    let rows = MeteredRows::new(rows, rows_max);
    let fingerprint = filter.fingerprint();
    let list = filter.finished(Indexes { rows: &rows, fingerprint: &fingerprint });
    let live = state.requests.newest_first_from(first).filter(|live| filter.matches_live(live));
    let finished = FinishedMatches { rows: &rows, filter, list, from: Some(first) };
    let mut merged = merge(live, finished);

    // `rest` is the part of the page that is still to be read. Entries within its offset are only skipped.
    let mut requests = Vec::new();
    let mut rest = page;
    // Nothing after the limit is searched.
    while rest.limit != Some(0) {
        let has_progressed = rest != page;
        if has_progressed && rows.is_exhausted() {
            return Ok(FindResult { requests, rest: Some(rest) });
        }
        let returned_summary = match merged.next().transpose()? {
            None => return Ok(FindResult { requests, rest: None }),
            Some(ListEntry::Unread(place)) => {
                rest.after = place.previous();
                return Ok(FindResult { requests, rest: Some(rest) });
            }
            Some(ListEntry::Live(live)) => {
                rest.after = Some(live.place());
                if rest.offset == 0 { Some(live.summary()) } else { None }
            }
            Some(ListEntry::Finished(place)) => {
                rest.after = Some(place);
                // A request that has been trimmed meanwhile is left out.
                let row = if rest.offset == 0 { finished_row(&rows, place.id())? } else { None };
                row.map(|row| summary(place.id(), row))
            }
        };
        rest.offset = rest.offset.saturating_sub(1);
        if let Some(request) = returned_summary {
            rest.limit = rest.limit.map(|limit| limit - 1);
            requests.push(request);
        }
    }
    Ok(FindResult { requests, rest: None })
}

/// Returns a full page of the requests that match `filter`, however many rows it has to read.
pub fn requests(
    state: &State,
    rows: &dyn RowReader,
    filter: &Filter,
    page: Page,
) -> Result<Vec<RequestSummary>, LoadError> {
    Ok(find(state, rows, filter, page, usize::MAX)?.requests)
}

/// A request of a list, not read yet.
enum ListEntry<'a> {
    Live(&'a LiveRequest),
    Finished(ArchiveCursor),
    /// The limit of rows is reached, and no further finished request is before this place.
    Unread(ArchiveCursor),
}

/// The finished requests that a filter matches.
struct FinishedMatches<'a> {
    rows: &'a MeteredRows<'a>,
    filter: &'a Filter,
    /// `None` if it matches none.
    list: Option<SortedList<'a>>,
    /// Where to continue; `None` after the last.
    from: Option<ArchiveCursor>,
}

impl<'a> FinishedMatches<'a> {
    /// Returns the next finished request that matches the filter, or `None` at the end. If the budget of rows runs
    /// out first, returns `Unread` with the place at which to continue.
    fn read_next(&mut self) -> Result<Option<ListEntry<'a>>, LoadError> {
        let Some(list) = &mut self.list else { return Ok(None) };
        while let Some(from) = self.from {
            match list.seek(from)? {
                SeekResult::Nothing => break,
                SeekResult::NotBefore(place) => self.from = Some(place),
                SeekResult::Candidate(candidate) => {
                    self.from = candidate.place.next();
                    if is_match(self.rows, self.filter, candidate)? {
                        return Ok(Some(ListEntry::Finished(candidate.place)));
                    }
                }
            }
            if self.rows.is_exhausted()
                && let Some(from) = self.from
            {
                return Ok(Some(ListEntry::Unread(from)));
            }
        }
        self.from = None;
        Ok(None)
    }
}

impl<'a> Iterator for FinishedMatches<'a> {
    type Item = Result<ListEntry<'a>, LoadError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_next().transpose()
    }
}

/// Checks the parts of a filter that the indexes leave open: the args of an uncertain candidate, and the project.
fn is_match(rows: &dyn RowReader, filter: &Filter, candidate: Candidate) -> Result<bool, LoadError> {
    let id = candidate.place.id();
    if !candidate.is_certain && !created_head(rows, id)?.is_some_and(|head| filter.matches_args(&head.args)) {
        return Ok(false);
    }
    if filter.projects.is_none() {
        return Ok(true);
    }
    let row: Option<FinishedTermsRow> = get(rows, Table::FinishedTerms, id)?;
    Ok(row.is_some_and(|row| filter.matches_project(&row.policy)))
}

/// Merges live and finished requests into one list in cursor order. An error of `finished` is returned at once.
fn merge<'a>(
    live: impl Iterator<Item = &'a LiveRequest>,
    finished: FinishedMatches<'a>,
) -> impl Iterator<Item = Result<ListEntry<'a>, LoadError>> {
    let mut live = live.peekable();
    let mut finished = finished.peekable();
    iter::from_fn(move || {
        let is_live_first = match (live.peek(), finished.peek()) {
            (Some(live), Some(Ok(ListEntry::Finished(place) | ListEntry::Unread(place)))) => {
                live.place() < *place
            }
            (Some(_), None) => true,
            _ => false,
        };
        if is_live_first { live.next().map(ListEntry::Live).map(Ok) } else { finished.next() }
    })
}
