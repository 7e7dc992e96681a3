//! Captures a stream with the times at which it was read, so that callers can follow a running process.

use std::collections::VecDeque;

use capstan_base::time::Timestamp;

use crate::{
    captured::{Captured, STREAM_BYTES_MAX, Tail},
    clock,
    drain::Sink,
    output::Stream,
    protocol::OutputPiece,
};

/// The most times that the guardian keeps for one stream. Beyond them, the oldest output gets the time of the
/// output after it.
const READS_MAX: usize = 4_096;

/// The last bytes of a stream, and the times of its last reads.
#[derive(Debug, Default)]
pub(crate) struct TimedTail {
    tail: Tail,
    /// The oldest first.
    reads: VecDeque<Read>,
}

#[derive(Debug, Clone, Copy)]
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
    fn push_at(&mut self, at: Timestamp, read: &[u8]) {
        self.tail.push(read);
        // The wall clock may be set back.
        let at = self.reads.back().map_or(at, |last| at.max(last.at));
        self.reads.push_back(Read { at, end: self.tail.end() });
        if self.reads.len() > READS_MAX {
            self.reads.pop_front();
        }
    }

    /// The output after the first `after` bytes of the stream, a piece for each read. At most the last
    /// [`STREAM_BYTES_MAX`] bytes.
    pub(crate) fn after(&self, after: u64, stream: Stream) -> Vec<OutputPiece> {
        let (kept, end) = (self.tail.bytes(), self.tail.end());
        let mut start = after.max(end - kept.len().min(STREAM_BYTES_MAX) as u64);
        let place = |at: u64| kept.len() - usize::try_from(end - at).expect("less is kept than fits memory");
        let first = self.reads.partition_point(|read| read.end <= start);
        let pieces = self.reads.range(first..).map(|read| {
            let bytes = kept[place(start)..place(read.end)].to_vec();
            let piece = OutputPiece { at: read.at, stream, start, bytes };
            start = read.end;
            piece
        });
        pieces.collect()
    }

    pub(crate) fn finish(self) -> Captured {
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
        (0..count).for_each(|number| tail.push_at(Timestamp(number), b"."));
        let pieces = tail.after(0, Stream::Stdout);
        assert_eq!((pieces.len(), pieces[0].at, pieces[0].bytes.len()), (READS_MAX, Timestamp(100), 101));
        assert_eq!(pieces.iter().map(|piece| piece.bytes.len() as u64).sum::<u64>(), count);
    }
}
