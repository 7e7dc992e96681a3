//! Public events as rows, in one order for the whole cluster, for clients that read them later.
//!
//! An event's id is the log index of its entry and its number in it. So every node gives the same event the
//! same id, and a reader can continue at any node. The rows are numbered without gaps from the cluster's
//! first event on. So State knows the range from two numbers, and can remove the oldest without reading them.
//!
//! `read` returns the events from a number on, for streams. `find` lists past events from any place, and
//! `cause` names the callers who caused them.

mod cause;
mod find;
mod public;
mod read;
mod stored;
mod trim;

use std::{ops::Range, str::FromStr};

use derive_more::Display;
use serde::{Deserialize, Serialize};

use self::stored::StoredEvent;
pub(crate) use self::trim::trim;
pub use self::{
    cause::Causes,
    find::{EventPlace, FoundEvents, find_events, first_since, range_of_request},
    public::{
        JobNews, JobTry, NodeNews, NodeStep, PublicEvent, RequestNews, SecretNews, TaskHead, TaskNews,
        TaskState, TriggerNews, VariableNews, VolumeLeft,
    },
    read::{RecordedEvent, events_from, first_after},
    trim::{TRIMMED_MAX, trim_below},
};
use crate::{
    machine::{
        event::Event,
        rows::{Key, RowSink, Table},
        state::State,
    },
    time::Timestamp,
};

/// Identifies a public event. Clients see it as `INDEX-NUMBER`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{index}-{ordinal}")]
pub struct EventId {
    /// The log index of its entry.
    pub index: u64,
    /// Counts the public events of the entry, from 0.
    pub ordinal: u32,
}

/// The range of public events that are kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    first: u64,
    next: u64,
}

/// The row of a public event; the log index is beside it.
#[derive(Serialize, Deserialize)]
pub(crate) struct EventRow {
    ordinal: u32,
    at: Timestamp,
    event: StoredEvent,
}

impl History {
    /// The number of the oldest row that is kept; zero if none was removed yet.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The number of the next row.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// The numbers of all rows that are kept.
    pub fn range(&self) -> Range<u64> {
        self.first..self.next
    }

    /// Writes the row of a public event.
    fn record(&mut self, at: Timestamp, event: PublicEvent, sink: &mut RowSink) {
        let ordinal = sink.next_ordinal();
        let event = event.into();
        sink.archive(&event_key(self.next), &EventRow { ordinal, at, event });
        self.next += 1;
    }

    /// Empties the history for a new cluster, so that readers learn that the events of the old one are gone. This
    /// deletes no rows: there may be very many, so the store deletes them in one step.
    pub(crate) fn begin_anew(&mut self) {
        mutant!("history-floor-forgotten", return);
        // Readers detect removed events by `first > 0`, so skip the number 0 even if it was never used.
        self.next = self.next.max(1);
        self.first = self.next;
    }

    pub(crate) fn evolve_trimmed(&mut self, below: u64, sink: &mut RowSink) {
        for number in self.first..below {
            sink.remove_archived(&event_key(number));
        }
        mutant!("event-above-floor-removed", sink.remove_archived(&event_key(below)));
        self.first = below;
    }

    /// Writes the row `new_value` over this one. There is no row before the first event.
    pub(crate) fn replace_with(&self, new_value: &Self, sink: &mut RowSink) {
        let row = |history: &Self| (*history != Self::default()).then_some(*history);
        sink.replace(&Key::new(Table::History), row(self).as_ref(), row(new_value).as_ref());
    }
}

/// Writes the row of an event that has changed State, if it is public.
pub(crate) fn record(state: &mut State, event: &Event, sink: &mut RowSink) {
    let public = PublicEvent::of(event, state);
    if public.is_none() && mutant!("event-ordinals-count-private") {
        sink.next_ordinal();
    }
    if let Some(public) = public {
        state.history.record(state.log_time, public, sink);
    }
}

fn event_key(number: u64) -> Key {
    Key::new(Table::Event).u64(number)
}

/// A string that is not an event id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an event id is two whole numbers with a hyphen between them")]
pub struct InvalidEventId;

impl FromStr for EventId {
    type Err = InvalidEventId;

    fn from_str(text: &str) -> Result<Self, InvalidEventId> {
        let (index, ordinal) = text.split_once('-').ok_or(InvalidEventId)?;
        let index = index.parse().map_err(|_| InvalidEventId)?;
        Ok(Self { index, ordinal: ordinal.parse().map_err(|_| InvalidEventId)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_id_is_read_as_it_is_shown() {
        let id = EventId { index: u64::MAX, ordinal: 7 };
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in ["", "7", "7-", "-7", "7-7-7", "a-b", "7-4294967296", " 7-7"] {
            assert_eq!(text.parse::<EventId>(), Err(InvalidEventId), "{text:?}");
        }
    }
}
