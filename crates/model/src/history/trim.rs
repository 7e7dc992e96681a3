//! Removes old public events. The leader finds those beyond the limits, since apply reads no rows. Its
//! command names the first event that stays.

use super::read::event;
use crate::{
    machine::{
        event::Event,
        rejection::Rejection,
        rows::{LoadError, RowReader, first_number},
        state::State,
    },
    time::Timestamp,
};

/// Events that one command removes at most.
pub const TRIMMED_MAX: u64 = 4_096;

/// Returns the number of the first event to keep, or `None` if no event has to go. The events below it exceed the
/// count limit or the age limit in the settings. One trim removes at most [`TRIMMED_MAX`] events.
pub fn trim_below(state: &State, rows: &dyn RowReader, at: Timestamp) -> Result<Option<u64>, LoadError> {
    let first = state.history.first();
    let next = state.history.next();
    let first_within_count = next.saturating_sub(state.settings.events_max()).max(first);
    // Events are ordered by time, so a binary search finds the first one that is young enough.
    let age_max = state.settings.event_age_max();
    let first_within_age = first_number(first_within_count..next.min(first + TRIMMED_MAX), |number| {
        Ok(at.since(event(rows, number)?.at) < age_max)
    })?;
    let below = first_within_age.min(first + TRIMMED_MAX);
    Ok((below > first).then_some(below))
}

/// Removes the events whose numbers are less than `below`. Refuses to go beyond the newest event, or to remove more
/// than [`TRIMMED_MAX`] at once.
pub(crate) fn trim(state: &State, below: u64) -> Result<Vec<Event>, Rejection> {
    let first = state.history.first();
    let next = state.history.next();
    if below > next.min(first + TRIMMED_MAX) {
        let what = "events that are kept and that one command removes".to_owned();
        return Err(Rejection::TooMany { what, count_max: TRIMMED_MAX.min(next - first) });
    }
    Ok(if below > first { vec![Event::HistoryTrimmed { below }] } else { vec![] })
}
