//! Reads the state back from its rows.

use std::io;

use capstan_model::machine::{
    rows::{ARCHIVE_FROM, Table},
    state::State,
};

use crate::{
    storage::{
        engine::{Direction, Engine, Row},
        rows::{self, AppliedPosition},
    },
    type_config::StoredMembership,
};

/// Rows in one read from the engine.
const READ_ROWS: usize = 1_024;

/// The state as read from its rows. The default is the state before the first entry.
#[derive(Default)]
pub(crate) struct LoadedState {
    pub(crate) state: State,
    pub(crate) applied: Option<AppliedPosition>,
    pub(crate) membership: StoredMembership,
}

/// The position of the rows in the log; `None` if nothing was applied yet.
pub(crate) fn position(engine: &dyn Engine) -> io::Result<Option<AppliedPosition>> {
    engine.get(rows::APPLIED_KEY)?.map(|value| rows::decode_applied(&value)).transpose()
}

/// Reads the live rows and checks them against the index and the checksum that were written with them.
pub(crate) fn load(engine: &dyn Engine) -> io::Result<LoadedState> {
    let applied = position(engine)?;
    let membership =
        engine.get(rows::MEMBERSHIP_KEY)?.map(|value| rows::decode_membership(&value)).transpose()?;
    let mut live_rows = LiveRows::new(engine);
    let state = State::load(&mut live_rows);
    // A failed read ends the rows early, so its error comes before any error of loading.
    live_rows.failure?;
    let state = state.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;

    let recorded_index = applied.as_ref().map_or(0, |applied| applied.log_id.index());
    let recorded_checksum = applied.as_ref().map_or(0, |applied| applied.checksum);
    if (state.index(), state.checksum()) != (recorded_index, recorded_checksum) {
        let reason = format!(
            "the rows have index {} and checksum {:032x}, but were written with index {} and checksum {:032x}",
            state.index(),
            state.checksum(),
            recorded_index,
            recorded_checksum,
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(LoadedState { state, applied, membership: membership.unwrap_or_default() })
}

/// The live rows in key order. After a failure they end early, so the caller must check `failure`.
struct LiveRows<'a> {
    engine: &'a dyn Engine,
    /// Where the next read starts; `None` after the last.
    next: Option<Vec<u8>>,
    ready: std::vec::IntoIter<Row>,
    failure: io::Result<()>,
}

impl<'a> LiveRows<'a> {
    fn new(engine: &'a dyn Engine) -> Self {
        Self {
            engine,
            // Starts after the store's own table, whose rows are not part of the model.
            next: Some(vec![Table::Store as u8 + 1]),
            ready: Vec::new().into_iter(),
            failure: Ok(()),
        }
    }

    fn read_more(&mut self) -> io::Result<()> {
        let Some(from) = self.next.take() else { return Ok(()) };
        let rows = self.engine.scan(&from, &[ARCHIVE_FROM], READ_ROWS, Direction::Forward)?;
        if rows.len() == READ_ROWS {
            // Appending a zero byte to the last key gives the smallest key after it.
            self.next = rows.last().map(|(key, _)| [key, &[0_u8][..]].concat());
        }
        self.ready = rows.into_iter();
        Ok(())
    }
}

impl Iterator for LiveRows<'_> {
    type Item = Row;

    fn next(&mut self) -> Option<Row> {
        if self.ready.len() == 0
            && let Err(error) = self.read_more()
        {
            self.failure = Err(error);
        }
        self.ready.next()
    }
}
