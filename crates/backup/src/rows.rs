//! The stream of rows, which the frames cut into parts.

use bytes::{Buf, BytesMut};
use xxhash_rust::xxh3::Xxh3;

use crate::{Row, Summary};

/// The lengths before a row.
const HEAD_BYTES: usize = 8;

/// Encodes the head that precedes a row: the lengths of its key and its value, each as a little-endian `u32`.
pub(crate) fn head(key: &[u8], value: &[u8]) -> [u8; HEAD_BYTES] {
    let length = |part: &[u8]| u32::try_from(part.len()).expect("no stored row has 4 GiB").to_le_bytes();
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(&length(key));
    head[4..].copy_from_slice(&length(value));
    head
}

/// Takes the first row from a stream; `None` if a part of it is still missing.
pub(crate) fn take(stream: &mut BytesMut) -> Option<Row> {
    let mut head = stream.get(..HEAD_BYTES)?;
    let key_len = head.get_u32_le() as usize;
    let value_len = head.get_u32_le() as usize;
    if stream.len() - HEAD_BYTES < key_len.saturating_add(value_len) {
        return None;
    }
    stream.advance(HEAD_BYTES);
    Some((stream.split_to(key_len).freeze(), stream.split_to(value_len).freeze()))
}

/// Counts and hashes the rows of a file. Writer and reader compare the results.
pub(crate) struct RowDigest {
    /// The number of rows by the first byte of their keys.
    rows: [u64; 256],
    hasher: Xxh3,
}

impl Default for RowDigest {
    fn default() -> Self {
        Self { rows: [0; 256], hasher: Xxh3::default() }
    }
}

impl RowDigest {
    pub(crate) fn count(&mut self, key: &[u8]) {
        self.rows[usize::from(key.first().copied().unwrap_or_default())] += 1;
    }

    /// Adds the next part of the stream to the hash.
    pub(crate) fn hash(&mut self, part: &[u8]) {
        self.hasher.update(part);
    }

    /// The number of rows so far.
    pub(crate) fn total(&self) -> u64 {
        self.rows.iter().sum()
    }

    pub(crate) fn summary(&self) -> Summary {
        let rows = (0..=u8::MAX).zip(self.rows).filter(|(_, count)| *count > 0).collect();
        Summary { rows, hash: self.hasher.digest128() }
    }
}
