//! The sink: the row changes of one entry, and their effect on the checksum and the usage.

use std::ops::Range;

use bytes::Bytes;
use serde::Serialize;

use super::{ARCHIVE_FROM, ArchiveRow, Key, LiveRow, RowChange, Table, row_hash};
use crate::machine::{budget::Usage, encoding::encode_into};

/// Collects the row changes of one log entry.
#[derive(Debug)]
pub struct RowSink {
    index: u64,
    /// Keys and values one after the other: an allocation for each would cost more than encoding them.
    bytes: Vec<u8>,
    changes: Vec<Change>,
    /// To be added to the checksum, modulo 2^128.
    checksum: u128,
    /// To be added to the usage.
    usage: Usage,
    /// Public events of the entry so far.
    ordinals: u32,
    /// Buffers for encoding. A panic there damages only them, so the sink can still rewind.
    old: Vec<u8>,
    new: Vec<u8>,
    /// Whether only the checksum is wanted.
    drops_rows: bool,
}

/// A row change, by the position of its parts in the sink's bytes.
#[derive(Debug)]
struct Change {
    key: Range<usize>,
    /// `None` if the row is deleted.
    value: Option<Range<usize>>,
}

/// A savepoint in the row changes of a log entry, to which [`RowSink::rewind`] returns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    bytes: usize,
    changes: usize,
    checksum: u128,
    usage: Usage,
    ordinals: u32,
}

impl RowSink {
    /// An empty sink for the entry at `index`.
    pub fn new(index: u64) -> Self {
        // Enough for an entry with one small command, which would otherwise grow each buffer several times.
        let [bytes, old, new] = [512, 128, 128].map(Vec::with_capacity);
        let changes = Vec::with_capacity(8);
        let usage = Default::default();
        Self { index, bytes, changes, checksum: 0, usage, ordinals: 0, old, new, drops_rows: false }
    }

    /// A sink that counts the checksum and keeps no rows.
    pub(crate) fn of_checksum(index: u64) -> Self {
        Self { drops_rows: true, ..Self::new(index) }
    }

    /// The index of the entry being applied.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The change of the usage so far.
    pub(crate) fn usage(&self) -> Usage {
        self.usage
    }

    /// Counts one more public event of the entry, and returns its number.
    pub(crate) fn next_ordinal(&mut self) -> u32 {
        self.ordinals += 1;
        self.ordinals - 1
    }

    /// Replaces one live row; `None` means no row. The sink adds the version.
    pub fn replace<V: Serialize>(&mut self, key: &Key, old: Option<&V>, new: Option<&V>) {
        self.replace_form(key, old.map(LiveRow::V1).as_ref(), new.map(LiveRow::V1).as_ref());
    }

    /// Replaces one live row, and updates the checksum and the usage; `None` means no row. The caller adds the version:
    /// `V` has a variant for each stored format of the table.
    pub(crate) fn replace_form<V: Serialize>(&mut self, key: &Key, old: Option<&V>, new: Option<&V>) {
        dev_assert!(Table::of(key).is_some_and(Table::is_live), "a live row has a live key");
        if let Some(old) = old {
            encode_into(&mut self.old, old);
        }
        if let Some(new) = new {
            encode_into(&mut self.new, new);
        }
        let is_unchanged = match (old, new) {
            (None, None) => true,
            (Some(_), Some(_)) => self.old == self.new,
            _ => false,
        };
        if is_unchanged {
            return;
        }

        if old.is_some() {
            self.checksum = self.checksum.wrapping_sub(row_hash(key, &self.old));
            self.usage.remove_row(key, &self.old);
        }
        if new.is_some() {
            self.checksum = self.checksum.wrapping_add(row_hash(key, &self.new));
            self.usage.add_row(key, &self.new);
            self.put(key);
        } else {
            self.delete(key);
        }
    }

    /// Writes one archive row, under this entry's index.
    pub fn archive<V: Serialize>(&mut self, key: &Key, row: &V) {
        dev_assert!(is_archive_key(key), "an archive row has an archive key");
        encode_into(&mut self.new, &ArchiveRow::V1 { index: self.index, row });
        self.put(key);
    }

    pub fn remove_archived(&mut self, key: &Key) {
        dev_assert!(is_archive_key(key), "an archive row has an archive key");
        self.delete(key);
    }

    pub(crate) fn mark(&self) -> Mark {
        Mark {
            bytes: self.bytes.len(),
            changes: self.changes.len(),
            checksum: self.checksum,
            usage: self.usage,
            ordinals: self.ordinals,
        }
    }

    /// Undoes all changes since the mark.
    pub(crate) fn rewind(&mut self, mark: Mark) {
        self.bytes.truncate(mark.bytes);
        self.changes.truncate(mark.changes);
        self.checksum = mark.checksum;
        self.usage = mark.usage;
        self.ordinals = mark.ordinals;
    }

    /// The changes, and the number to add to the checksum. The changes share one buffer.
    pub fn finish(self) -> (Vec<RowChange>, u128) {
        let bytes = Bytes::from(self.bytes);
        let changes = self.changes.into_iter().map(|Change { key, value }| {
            let key = bytes.slice(key);
            match value {
                Some(value) => RowChange::Put { key, value: bytes.slice(value) },
                None => RowChange::Delete { key },
            }
        });
        (changes.collect(), self.checksum)
    }

    /// Records a write of this key with the encoded value in `self.new`.
    fn put(&mut self, key: &Key) {
        if self.drops_rows {
            return;
        }
        let key_start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        let value_start = self.bytes.len();
        self.bytes.extend_from_slice(&self.new);
        self.changes.push(Change { key: key_start..value_start, value: Some(value_start..self.bytes.len()) });
    }

    /// Records the deletion of a row, unless this sink discards its rows.
    fn delete(&mut self, key: &Key) {
        if self.drops_rows {
            return;
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.changes.push(Change { key: start..self.bytes.len(), value: None });
    }
}

fn is_archive_key(key: &Key) -> bool {
    Table::of(key).is_some_and(|table| table as u8 >= ARCHIVE_FROM)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        auth::AuthPolicy,
        machine::rows::{decode, decode_archive, written_at},
    };

    fn key(name: &str) -> Key {
        Key::new(Table::Variable).fixed(name.as_bytes())
    }

    #[test]
    fn the_checksum_depends_on_the_rows_and_not_on_the_way_to_them() {
        let mut long = RowSink::new(1);
        long.replace(&key("a"), None, Some(&1));
        long.replace(&key("b"), None, Some(&2));
        long.replace(&key("a"), Some(&1), Some(&3));
        long.replace(&key("b"), Some(&2), None);
        let mut short = RowSink::new(9);
        short.replace(&key("a"), None, Some(&3));
        let (short, sum) = short.finish();
        assert_eq!(long.finish().1, sum);

        let RowChange::Put { key, value } = &short[0] else { panic!("a put") };
        assert_eq!(sum, row_hash(key, value));
        assert_eq!(decode(key, value), Ok(3));
    }

    #[test]
    fn a_sink_of_the_checksum_counts_the_rows_that_it_drops() {
        let count = |mut sink: RowSink| {
            sink.replace(&key("a"), None, Some(&1));
            sink.replace(&key("b"), None, Some(&2));
            sink.replace(&key("a"), Some(&1), None);
            sink.finish()
        };
        assert_eq!(count(RowSink::of_checksum(1)), (vec![], count(RowSink::new(1)).1));
    }

    #[test]
    fn keys_and_values_cannot_be_swapped_unseen() {
        let sum = |rows: [(&str, &str); 2]| {
            let mut sink = RowSink::new(1);
            for (name, value) in rows {
                sink.replace(&key(name), None, Some(&value));
            }
            sink.finish().1
        };
        assert_ne!(sum([("a", "x"), ("b", "y")]), sum([("a", "y"), ("b", "x")]));
        assert_eq!(sum([("a", "x"), ("b", "y")]), sum([("b", "y"), ("a", "x")]));
    }

    #[test]
    fn a_row_that_stays_as_it_was_is_not_written() {
        let mut sink = RowSink::new(1);
        sink.replace(&key("a"), Some(&1), Some(&1));
        sink.replace::<u8>(&key("a"), None, None);
        assert_eq!(sink.finish(), (vec![], 0));
    }

    #[test]
    fn an_archive_row_carries_its_index_and_counts_for_nothing() {
        let key = Key::new(Table::JobLog).u64(1);
        let mut sink = RowSink::new(300);
        sink.archive(&key, &"text".to_owned());
        sink.remove_archived(&key);
        let (changes, sum) = sink.finish();
        assert_eq!(sum, 0);
        let RowChange::Put { value, .. } = &changes[0] else { panic!("a put") };
        assert_eq!(written_at(&key, value), Ok(300));
        assert_eq!(decode_archive(&key, value), Ok((300, "text".to_owned())));
        assert_eq!(changes[1], RowChange::Delete { key: Bytes::copy_from_slice(&key) });
    }

    #[test]
    fn a_tagged_archive_row_carries_its_index_too() {
        let key = Key::new(Table::Event).u64(1);
        let row = AuthPolicy { confine_monitoring: true, ..AuthPolicy::default() };
        let mut sink = RowSink::new(300);
        sink.archive(&key, &row);
        let RowChange::Put { value, .. } = &sink.finish().0[0] else { panic!("a put") };
        assert_eq!(written_at(&key, value), Ok(300));
        assert_eq!(decode_archive(&key, value), Ok((300, row)));
    }

    #[test]
    fn changes_after_a_mark_can_be_undone() {
        let mut sink = RowSink::new(1);
        sink.replace(&key("a"), None, Some(&1));
        let mark = sink.mark();
        sink.replace(&key("b"), None, Some(&2));
        sink.rewind(mark);
        let mut untouched = RowSink::new(1);
        untouched.replace(&key("a"), None, Some(&1));
        assert_eq!(sink.finish(), untouched.finish());
    }
}
