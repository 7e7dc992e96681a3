//! A reader that counts its rows, so that one step of a find ends at a limit.

use std::cell::Cell;

use bytes::Bytes;

use crate::machine::rows::RowReader;

/// Starting to read somewhere costs about as much as reading this many more rows.
pub(super) const ROWS_OF_A_SCAN: usize = 32;
/// The same for reading a row by its key.
const ROWS_OF_A_GET: usize = 16;

/// Counts the rows that may still be read. It refuses nothing: readers check it between pieces of work.
pub(super) struct MeteredRows<'a> {
    rows: &'a dyn RowReader,
    left: Cell<usize>,
}

impl<'a> MeteredRows<'a> {
    pub(super) fn new(rows: &'a dyn RowReader, rows_max: usize) -> Self {
        Self { rows, left: Cell::new(rows_max) }
    }

    /// Whether the limit is reached.
    pub(super) fn is_exhausted(&self) -> bool {
        self.left.get() == 0
    }

    fn spend(&self, rows: usize) {
        self.left.set(self.left.get().saturating_sub(rows));
    }
}

impl RowReader for MeteredRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.spend(ROWS_OF_A_GET);
        self.rows.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        let rows = self.rows.scan(from, to, limit);
        self.spend(ROWS_OF_A_SCAN + rows.len());
        rows
    }

    fn scan_back(&self, from: &[u8], to: &[u8], limit: usize) -> Vec<(Bytes, Bytes)> {
        let rows = self.rows.scan_back(from, to, limit);
        self.spend(ROWS_OF_A_SCAN + rows.len());
        rows
    }
}
