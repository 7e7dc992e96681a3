//! Reads public events from their rows.

use super::{EventId, EventRow, History, event_key, public::PublicEvent};
use crate::{
    machine::rows::{self, Key, KeyReader, LoadError, RowReader, Table, first_number},
    time::Timestamp,
};

/// A public event that was recorded.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordedEvent {
    /// The number of its row, one higher than that of the event before it.
    pub number: u64,
    pub id: EventId,
    /// Log time of its entry.
    pub at: Timestamp,
    pub event: PublicEvent,
}

/// The first `limit` public events from this number on.
pub fn events_from(rows: &dyn RowReader, from: u64, limit: usize) -> Result<Vec<RecordedEvent>, LoadError> {
    let end = Key::new(Table::Event).end();
    rows.scan(&event_key(from), &end, limit).iter().map(|(key, row)| decode(key, row)).collect()
}

/// Returns the number of the first event after `id`, or the number of the next event if there is none yet. Returns
/// `None` if an event after `id` may have been removed. An event with this id need not have existed.
pub fn first_after(history: History, rows: &dyn RowReader, id: EventId) -> Result<Option<u64>, LoadError> {
    let first_later = first_number(history.range(), |number| Ok(is_after(event(rows, number)?.id, id)))?;
    mutant!("event-floor-ignored", return Ok(Some(first_later)));
    let may_be_removed = first_later == history.first() && first_later > 0;
    Ok((!may_be_removed).then_some(first_later))
}

/// Whether `event` comes after `id`.
fn is_after(event: EventId, id: EventId) -> bool {
    mutant!("event-cursor-inclusive", return event >= id);
    mutant!("event-ordinal-ignored", return event.index > id.index);
    event > id
}

pub(super) fn event(rows: &dyn RowReader, number: u64) -> Result<RecordedEvent, LoadError> {
    let key = event_key(number);
    let missing = || LoadError::Contradiction { reason: format!("event {number} has no row") };
    decode(&key, &rows.get(&key).ok_or_else(missing)?)
}

pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<RecordedEvent, LoadError> {
    let number = KeyReader::only_u64(key)?;
    let (index, EventRow { ordinal, at, event }) = rows::decode_archive(key, value)?;
    Ok(RecordedEvent { number, id: EventId { index, ordinal }, at, event: event.into() })
}
