//! Captures a stream: reads it whole, and keeps its last [`STREAM_BYTES_MAX`] bytes.

pub use capstan_base::STREAM_BYTES_MAX;
use serde::{Deserialize, Serialize};

use crate::drain::Sink;

/// The last bytes of a process's output stream, and the number of bytes dropped before them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CapturedOutput {
    /// At most [`STREAM_BYTES_MAX`].
    pub bytes: Vec<u8>,
    /// The number of bytes before them.
    pub dropped: u64,
}

/// Keeps the last bytes of a stream while it is read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tail {
    kept: Vec<u8>,
    dropped: u64,
}

/// Holds at most twice the bound, so that a byte is moved once on average.
impl Sink for Tail {
    fn push(&mut self, read: &[u8]) {
        self.kept.extend_from_slice(read);
        // Trimming moves all kept bytes, so it waits until the buffer has twice the limit.
        if self.kept.len() > 2 * STREAM_BYTES_MAX {
            self.trim_to_limit();
        }
    }
}

impl Tail {
    /// The last bytes of the stream: at least [`STREAM_BYTES_MAX`], or all if there are fewer.
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.kept
    }

    /// The number of bytes read so far.
    pub(crate) fn end(&self) -> u64 {
        self.dropped + self.kept.len() as u64
    }

    pub(crate) fn finish(mut self) -> CapturedOutput {
        self.trim_to_limit();
        CapturedOutput { bytes: self.kept, dropped: self.dropped }
    }

    fn trim_to_limit(&mut self) {
        let excess = self.kept.len().saturating_sub(STREAM_BYTES_MAX);
        self.kept.drain(..excess);
        self.dropped += excess as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_bytes_are_kept() {
        let mut tail = Tail::default();
        for round in 0..1_000_u32 {
            tail.push(&[round.to_le_bytes()[0]; 1_000]);
            assert!(tail.kept.len() <= 2 * STREAM_BYTES_MAX);
        }
        let captured = tail.finish();
        assert_eq!(captured.bytes.len(), STREAM_BYTES_MAX);
        assert_eq!(captured.dropped, 1_000_000 - STREAM_BYTES_MAX as u64);
        assert_eq!(captured.bytes.last(), Some(&999_u32.to_le_bytes()[0]));
    }

    #[test]
    fn a_short_stream_is_kept_whole() {
        let mut tail = Tail::default();
        tail.push(b"hello ");
        tail.push(b"world");
        assert_eq!(tail.finish(), CapturedOutput { bytes: b"hello world".to_vec(), dropped: 0 });
    }
}
