//! Finds past events: from any place, in both directions, and with a filter.
//!
//! The oldest rows may be deleted after the view was taken. A search treats them as if they had been deleted
//! before.

use std::ops::Range;

use bytes::Bytes;

use super::{
    EventId, PublicEvent, event_key,
    read::{RecordedEvent, decode},
};
use crate::{
    ids::RequestId,
    machine::{
        rows::{LoadError, RowReader, first_number},
        state::State,
    },
    requests::archive,
    time::Timestamp,
};

/// The most rows that a search reads in one direction, even if few of them match.
const ROWS_MAX: usize = 10_000;
/// A search reads no further rows in a direction after this many bytes, even if none of the rows match.
const READ_BYTES: usize = 32 * 1024 * 1024;
/// The most rows of one read. Each may have the definition of an LRP, which may have 1 MiB.
const ROWS_AT_ONCE: usize = 32;
/// A search ends in a direction once the rows that it returns have this many bytes.
const FOUND_BYTES: usize = 1024 * 1024;

/// The position in the event history from which a page of events is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventPlace {
    /// The newest events.
    Newest,
    /// The last events before this one, which need not exist.
    Before(EventId),
    /// The first events after this one, which need not exist.
    After(EventId),
    /// The last events before this time, and the first ones from then on.
    Around(Timestamp),
}

/// One page of events.
#[derive(Debug, Clone, PartialEq)]
pub struct FoundEvents {
    /// The newest first. There may be fewer than wanted, or none, although others follow.
    pub events: Vec<RecordedEvent>,
    /// The older events are those before this one; `None` if there are none.
    pub older: Option<EventId>,
    /// The newer events are those after this one; `None` if there are none yet.
    pub newer: Option<EventId>,
}

/// The numbers of the events between the creation and the end of a request. For an unknown request, the
/// numbers of all events.
pub fn range_of_request(
    state: &State,
    rows: &dyn RowReader,
    request: RequestId,
) -> Result<Range<u64>, LoadError> {
    let all = state.history.range();
    let Some((created_at, finished_at)) = archive::lifetime(state, rows, request)? else { return Ok(all) };
    let start = first_since(rows, &all, created_at)?;
    let end = match finished_at {
        Some(finished_at) => first_event(rows, &(start..all.end), |event| event.at > finished_at)?,
        None => all.end,
    };
    Ok(start..end)
}

/// The number of the first event of a range at this time or later, or the end of the range.
pub fn first_since(rows: &dyn RowReader, range: &Range<u64>, at: Timestamp) -> Result<u64, LoadError> {
    first_event(rows, range, |event| event.at >= at)
}

/// Returns one page of at most `limit` wanted events at `place`, the newest first, with the cursors of the adjacent
/// pages. It searches only the event numbers in `range`.
pub fn find_events(
    rows: &dyn RowReader,
    range: Range<u64>,
    place: EventPlace,
    limit: usize,
    is_wanted: impl Fn(&PublicEvent) -> bool,
) -> Result<FoundEvents, LoadError> {
    let start = match place {
        EventPlace::Newest => range.end,
        EventPlace::Before(id) => first_event(rows, &range, |event| event.id >= id)?,
        EventPlace::After(id) => first_event(rows, &range, |event| event.id > id)?,
        EventPlace::Around(at) => first_since(rows, &range, at)?,
    };
    let newer_max = match place {
        EventPlace::Newest | EventPlace::Before(_) => 0,
        EventPlace::After(_) => limit,
        EventPlace::Around(_) => limit.div_ceil(2),
    };

    // Take the newer events first, and fill the rest of the page with older ones.
    let mut search = Search { rows, range, is_wanted, seen: start..start, oldest: None, newest: None };
    let mut events = search.walk(Direction::Forward, newer_max)?;
    events.reverse();
    if !matches!(place, EventPlace::After(_)) {
        events.extend(search.walk(Direction::Back, limit - events.len())?);
    }

    // The adjacent pages continue from the outermost rows that were read, or from the caller's cursor if none was.
    let cursor = match place {
        EventPlace::Before(id) | EventPlace::After(id) => Some(id),
        EventPlace::Newest | EventPlace::Around(_) => None,
    };
    let Search { range, seen, oldest, newest, .. } = search;
    let older = if seen.start > range.start { oldest.or(cursor) } else { None };
    let newer = if seen.end < range.end { newest.or(cursor) } else { None };
    Ok(FoundEvents { events, older, newer })
}

/// Finds the number of the first event for which `is_reached` holds, or returns the end of the range. This is a
/// binary search, so `is_reached` must hold for all later events too.
fn first_event(
    rows: &dyn RowReader,
    range: &Range<u64>,
    is_reached: impl Fn(&RecordedEvent) -> bool,
) -> Result<u64, LoadError> {
    first_number(range.clone(), |number| {
        let key = event_key(number);
        let event = rows.get(&key).map(|row| decode(&key, &row)).transpose()?;
        // An event without a row was deleted, and so were all events before it.
        Ok(event.is_some_and(|event| is_reached(&event)))
    })
}

#[derive(Debug, Clone, Copy)]
enum Direction {
    Back,
    Forward,
}

struct Search<'a, W> {
    rows: &'a dyn RowReader,
    range: Range<u64>,
    is_wanted: W,
    /// The numbers of the rows that were read so far.
    seen: Range<u64>,
    /// The first event of these.
    oldest: Option<EventId>,
    /// The last event of these.
    newest: Option<EventId>,
}

impl<W: Fn(&PublicEvent) -> bool> Search<'_, W> {
    /// Collects up to `limit` further wanted events in one direction, in the order of that direction. Stops early at
    /// the limits on the rows read, the bytes read and the bytes returned.
    fn walk(&mut self, direction: Direction, limit: usize) -> Result<Vec<RecordedEvent>, LoadError> {
        let mut events = Vec::new();
        let mut rows_left = ROWS_MAX;
        let mut result_bytes_left = FOUND_BYTES;
        let mut bytes_read = 0;
        while events.len() < limit && rows_left > 0 && result_bytes_left > 0 && bytes_read < READ_BYTES {
            let rows = self.read(direction, rows_left.min(ROWS_AT_ONCE));
            if rows.is_empty() {
                break;
            }
            for (key, row) in rows {
                let event = decode(&key, &row)?;
                self.mark_seen(direction, &event);
                rows_left -= 1;
                bytes_read += row.len();
                if !(self.is_wanted)(&event.event) {
                    continue;
                }
                events.push(event);
                result_bytes_left = result_bytes_left.saturating_sub(row.len());
                if events.len() == limit || result_bytes_left == 0 {
                    break;
                }
            }
        }
        Ok(events)
    }

    /// Reads up to `limit` rows next to the `seen` range. If there are none, it extends `seen` to that end of the
    /// search range.
    fn read(&mut self, direction: Direction, limit: usize) -> Vec<(Bytes, Bytes)> {
        let Self { rows, range, seen, .. } = self;
        match direction {
            Direction::Back => {
                let batch = rows.scan_back(&event_key(range.start), &event_key(seen.start), limit);
                if batch.is_empty() {
                    seen.start = range.start;
                }
                batch
            }
            Direction::Forward => {
                let batch = rows.scan(&event_key(seen.end), &event_key(range.end), limit);
                if batch.is_empty() {
                    seen.end = range.end;
                }
                batch
            }
        }
    }

    /// Extends the range that the search has seen by one event.
    fn mark_seen(&mut self, direction: Direction, event: &RecordedEvent) {
        match direction {
            Direction::Back => {
                self.seen.start = event.number;
                self.oldest = Some(event.id);
                self.newest.get_or_insert(event.id);
            }
            Direction::Forward => {
                self.seen.end = event.number + 1;
                self.newest = Some(event.id);
                self.oldest.get_or_insert(event.id);
            }
        }
    }
}
