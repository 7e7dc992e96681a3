//! A view: the state and the archive at one index.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_model::machine::{
    rows::{ARCHIVE_FROM, RowReader, written_at},
    state::State,
};
use tokio::time::Instant;

use crate::storage::{
    engine::{Direction, Health, Row},
    generation::Generation,
};

/// The state at one index. It is cheap to clone, never changes, and blocks no writer.
///
/// It keeps its database open, so an installed snapshot affects only later views.
#[derive(Clone)]
pub struct View(Arc<Inner>);

struct Inner {
    state: State,
    generation: Arc<Generation>,
    health: Health,
    stamped_at: Instant,
}

impl View {
    pub(crate) fn new(
        state: State,
        generation: Arc<Generation>,
        health: Health,
        stamped_at: Instant,
    ) -> Self {
        Self(Arc::new(Inner { state, generation, health, stamped_at }))
    }

    pub fn state(&self) -> &State {
        &self.0.state
    }

    /// The log index of the last entry in it; 0 before the first.
    pub fn index(&self) -> u64 {
        self.0.state.index()
    }

    /// The time since this node applied the entry that gave the state its log time, or read that state from the disk. An
    /// election or a change of members does not reset it.
    pub fn age(&self) -> Duration {
        self.0.stamped_at.elapsed()
    }

    /// Whether the row existed at the index of this view. Rows are written before their view is published, so
    /// a read may find newer ones.
    fn contains(&self, (key, value): &Row) -> io::Result<bool> {
        let is_in_archive = key.first().is_some_and(|table| *table >= ARCHIVE_FROM);
        if !is_in_archive {
            return Ok(true);
        }
        let index = written_at(key, value).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        Ok(index <= self.index())
    }

    fn find(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let Some(value) = self.0.generation.engine().get(key)? else {
            return Ok(None);
        };
        let row = (Bytes::copy_from_slice(key), value);
        if !self.contains(&row)? {
            return Ok(None);
        }
        let (_key, value) = row;
        Ok(Some(value))
    }

    /// Returns up to `limit` rows with `from <= key < to`. Rows that are newer than the view are skipped, so this may
    /// take several scans.
    fn collect(&self, from: &[u8], to: &[u8], limit: usize, direction: Direction) -> io::Result<Vec<Row>> {
        let mut from = Bytes::copy_from_slice(from);
        let mut to = Bytes::copy_from_slice(to);
        let mut visible_rows = Vec::new();
        while visible_rows.len() < limit && from < to {
            let wanted = limit - visible_rows.len();
            let rows = self.0.generation.engine().scan(&from, &to, wanted, direction)?;
            let is_end = rows.len() < wanted;
            if let Some((last, _)) = rows.last() {
                match direction {
                    // A zero byte makes the smallest key after `last`.
                    Direction::Forward => from = [last, &[0_u8][..]].concat().into(),
                    Direction::Backward => to = last.clone(),
                }
            }
            for row in rows {
                if self.contains(&row)? {
                    visible_rows.push(row);
                }
            }
            if is_end {
                break;
            }
        }
        Ok(visible_rows)
    }

    /// Returns the result of a read. An error stops the node, and until then the archive looks empty.
    fn or_stop<T: Default>(&self, what: &str, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| {
            self.0.health.fail(what, &error);
            T::default()
        })
    }
}

impl RowReader for View {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.or_stop("read a row", self.find(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Row> {
        self.or_stop("read rows", self.collect(from, to, limit, Direction::Forward))
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<Row> {
        self.or_stop("read rows", self.collect(from, to, limit, Direction::Backward))
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("index", &self.index()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::machine::{
        apply::apply_blank,
        rows::{Key, RowChange, RowSink, Table},
    };

    use super::*;
    use crate::{
        ports::FatalSink,
        storage::{
            engine::{Batch, Disk, RocksDisk},
            generation::{self, GenerationPointer},
        },
    };

    struct Ignored;

    impl FatalSink for Ignored {
        fn fatal(&self, _reason: &str) {}
    }

    fn key(number: u64) -> Key {
        Key::new(Table::ByCreation).u64(number)
    }

    /// A view at index 5 of an archive whose row `n` was written at index `n`, up to 9.
    fn view(directory: &std::path::Path) -> View {
        let disk: Arc<dyn Disk> = Arc::new(RocksDisk::open(directory).unwrap());
        let generation = generation::open(&disk, GenerationPointer::Nothing).unwrap();
        for index in 0..10 {
            let mut sink = RowSink::new(index);
            sink.archive(&key(index), &());
            let mut batch = Batch::default();
            for change in sink.finish().0 {
                let RowChange::Put { key, value } = change else { unreachable!("rows are only added") };
                batch.put(key, value);
            }
            generation.engine().write(batch).unwrap();
        }
        let mut state = State::default();
        apply_blank(&mut state, 5, 1);
        View::new(state, Arc::new(generation), Health::new(Arc::new(Ignored)), Instant::now())
    }

    #[test]
    fn rows_from_after_the_view_are_left_out() {
        let directory = tempfile::TempDir::new().unwrap();
        let view = view(directory.path());
        let seen: Vec<bool> = (0..10).map(|index| view.get(&key(index)).is_some()).collect();
        assert_eq!(seen, [true, true, true, true, true, true, false, false, false, false]);
        let keys = |rows: Vec<Row>| rows.into_iter().map(|(key, _)| u64::from(key[8])).collect::<Vec<_>>();
        let from = key(0);
        let to = key(100);
        assert_eq!(keys(view.scan(&from, &to, 100)), [0, 1, 2, 3, 4, 5]);
        assert_eq!(keys(view.scan(&from, &to, 2)), [0, 1]);
        assert_eq!(keys(view.scan(&key(4), &to, 3)), [4, 5]);
        assert_eq!(
            keys(view.scan_back(&from, &to, 3)),
            [5, 4, 3],
            "newer rows do not count against the limit"
        );
        assert_eq!(keys(view.scan_back(&from, &key(3), 2)), [2, 1]);
        assert_eq!(view.scan(&to, &from, 3), vec![]);
    }
}
