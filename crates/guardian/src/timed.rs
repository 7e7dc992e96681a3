//! Captures a stream with the times at which it was read, so that callers can follow a running process.

use std::{collections::VecDeque, mem};

use capstan_base::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    captured::{CapturedOutput, STREAM_BYTES_MAX, Tail},
    clock,
    drain::Sink,
    output::Stream,
    protocol::OutputPiece,
};

/// The most times that the guardian keeps for one stream. Beyond them, the oldest output gets the time of the
/// output after it.
const READS_MAX: usize = 4_096;

/// The last bytes of a stream, and the times of its last reads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimedTail {
    tail: Tail,
    /// The oldest first.
    reads: VecDeque<Read>,
    /// The reads that the log does not have yet; `None` while the stream has no log.
    unlogged: Option<Vec<(Read, Vec<u8>)>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Read {
    at: Timestamp,
    /// The number of all bytes of the stream up to here.
    end: u64,
}

impl Sink for TimedTail {
    fn push(&mut self, read: &[u8]) {
        self.push_at(clock::wall(), read);
    }
}

impl TimedTail {
    /// Appends bytes that were read at `at`. Starts the log before the tail overflows, so that the log misses nothing.
    fn push_at(&mut self, at: Timestamp, read: &[u8]) {
        if self.end() + read.len() as u64 > STREAM_BYTES_MAX as u64 {
            self.begin_log();
        }
        self.tail.push(read);
        // Keep the times monotonic, even if the wall clock is set back.
        let at = self.reads.back().map_or(at, |last| at.max(last.at));
        self.reads.push_back(Read { at, end: self.tail.end() });
        if let Some(unlogged) = &mut self.unlogged {
            unlogged.push((Read { at, end: self.tail.end() }, read.to_vec()));
        }
        if self.reads.len() > READS_MAX {
            self.reads.pop_front();
        }
    }

    /// The output after the first `after` bytes of the stream, a piece for each read. At most the last
    /// [`STREAM_BYTES_MAX`] bytes.
    pub(crate) fn after(&self, after: u64, stream: Stream) -> Vec<OutputPiece> {
        let tail_bytes = self.tail.bytes();
        let end = self.tail.end();
        let oldest_offset = end - tail_bytes.len().min(STREAM_BYTES_MAX) as u64;
        let mut start = after.max(oldest_offset);
        let index_in_tail = |offset: u64| {
            tail_bytes.len() - usize::try_from(end - offset).expect("less is kept than fits memory")
        };
        let first_read = self.reads.partition_point(|read| read.end <= start);
        let pieces = self.reads.range(first_read..).map(|read| {
            let bytes = tail_bytes[index_in_tail(start)..index_in_tail(read.end)].to_vec();
            let piece = OutputPiece { at: read.at, stream, start, bytes };
            start = read.end;
            piece
        });
        pieces.collect()
    }

    /// The number of bytes read so far.
    pub(crate) fn end(&self) -> u64 {
        self.tail.end()
    }

    pub(crate) fn has_log(&self) -> bool {
        self.unlogged.is_some()
    }

    pub(crate) fn begins_before_end_of(&self, other: &Self) -> bool {
        self.reads.front().zip(other.reads.back()).is_some_and(|(first, last)| first.at < last.at)
    }

    /// Takes the output since the last call, or since the start.
    pub(crate) fn take_unlogged(&mut self, stream: Stream) -> Vec<OutputPiece> {
        let reads = mem::take(self.begin_log()).into_iter();
        reads
            .map(|(Read { at, end }, bytes)| OutputPiece {
                at,
                stream,
                start: end - bytes.len() as u64,
                bytes,
            })
            .collect()
    }

    /// Returns the reads that the log lacks. The first call copies them from the tail, which still has it all.
    fn begin_log(&mut self) -> &mut Vec<(Read, Vec<u8>)> {
        self.unlogged.get_or_insert_with(|| {
            let whole = self.tail.bytes();
            let mut start = 0;
            let mut unlogged = Vec::new();
            for read in &self.reads {
                let end = usize::try_from(read.end).expect("the tail fits memory");
                unlogged.push((*read, whole[start..end].to_vec()));
                start = end;
            }
            unlogged
        })
    }

    pub(crate) fn finish(self) -> CapturedOutput {
        self.tail.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time, the beginning and the text of each piece.
    fn shown(tail: &TimedTail, after: u64) -> Vec<(u64, u64, String)> {
        let text = |piece: &OutputPiece| String::from_utf8(piece.bytes.clone()).unwrap();
        let pieces = tail.after(after, Stream::Stdout);
        pieces.iter().map(|piece| (piece.at.0, piece.start, text(piece))).collect()
    }

    fn piece(at: u64, start: u64, text: &str) -> (u64, u64, String) {
        (at, start, text.to_owned())
    }

    #[test]
    fn output_is_read_from_any_place_with_its_times() {
        let mut tail = TimedTail::default();
        assert_eq!(shown(&tail, 0), []);
        tail.push_at(Timestamp(5), b"one\n");
        tail.push_at(Timestamp(9), b"two\n");
        // The clock was set back.
        tail.push_at(Timestamp(7), b"three");
        assert_eq!(shown(&tail, 0), [piece(5, 0, "one\n"), piece(9, 4, "two\n"), piece(9, 8, "three")]);
        assert_eq!(shown(&tail, 4), [piece(9, 4, "two\n"), piece(9, 8, "three")]);
        assert_eq!(shown(&tail, 10), [piece(9, 10, "ree")]);
        assert!(shown(&tail, 13).is_empty() && shown(&tail, 99).is_empty());
        assert_eq!(tail.finish().bytes, b"one\ntwo\nthree");
    }

    #[test]
    fn a_stream_that_outgrows_its_tail_is_logged_from_its_start() {
        let mut tail = TimedTail::default();
        tail.push(&[b'a'; STREAM_BYTES_MAX]);
        assert!(!tail.has_log());
        for _ in 0..3 {
            tail.push(&[b'b'; STREAM_BYTES_MAX]);
        }
        assert!(tail.has_log());
        let logged = tail.take_unlogged(Stream::Stdout);
        let starts: Vec<_> = logged.iter().map(|piece| (piece.start >> 16, piece.bytes[0])).collect();
        assert_eq!(starts, [(0, b'a'), (1, b'b'), (2, b'b'), (3, b'b')]);
        assert_eq!(tail.take_unlogged(Stream::Stdout), []);
    }

    #[test]
    fn the_last_bytes_of_a_flood_can_be_read() {
        let mut tail = TimedTail::default();
        for round in 0..1_000 {
            tail.push_at(Timestamp(round), &[b'x'; 1_000]);
        }
        let pieces = tail.after(0, Stream::Stdout);
        assert_eq!(pieces.iter().map(|piece| piece.bytes.len()).sum::<usize>(), STREAM_BYTES_MAX);
        assert_eq!((pieces[0].start, pieces[0].at), (1_000_000 - STREAM_BYTES_MAX as u64, Timestamp(934)));
        assert_eq!(tail.finish().dropped, pieces[0].start);
    }

    #[test]
    fn the_times_are_bounded_and_no_output_is_lost_with_them() {
        let mut tail = TimedTail::default();
        let count = READS_MAX as u64 + 100;
        for number in 0..count {
            tail.push_at(Timestamp(number), b".");
        }
        let pieces = tail.after(0, Stream::Stdout);
        assert_eq!((pieces.len(), pieces[0].at, pieces[0].bytes.len()), (READS_MAX, Timestamp(100), 101));
        assert_eq!(pieces.iter().map(|piece| piece.bytes.len() as u64).sum::<u64>(), count);
    }
}
