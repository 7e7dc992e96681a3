//! The output of a try on stdout or stderr: the last part of it, compressed.
//!
//! The owner cuts and compresses it, apply refuses output that is too large, and readers expand it.

use std::io::{Read, Write};

use bytes::Bytes;
pub use capstan_base::STREAM_BYTES_MAX;
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use serde::{Deserialize, Serialize};

/// Replaces [`STREAM_BYTES_MAX`] once the request holds [`REQUEST_OUTPUT_BYTES_MAX`].
pub const STREAM_BYTES_LEFT: usize = 1024;
/// From this many stored bytes of output on, a request's tries keep only [`STREAM_BYTES_LEFT`] of each
/// stream.
pub const REQUEST_OUTPUT_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Room for the line that marks a cut, and for the overhead of compressing bytes without a pattern.
const STORED_BYTES_EXTRA: usize = 256;
/// Shorter output is not compressed.
const PLAIN_BYTES_MAX: usize = 128;
/// The limit of expanded output. Replacing bytes that are not UTF-8 triples their number at worst.
const TEXT_BYTES_MAX: u64 = 4 * STREAM_BYTES_MAX as u64;

/// The end of one stream of one try, as text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    Plain(Bytes),
    /// Compressed with raw deflate.
    Deflated(Bytes),
}

impl Default for Output {
    fn default() -> Self {
        Self::Plain(Bytes::new())
    }
}

/// The end of a stream, as the process wrote it.
#[derive(Debug, Clone, Copy)]
pub struct Tail<'a> {
    pub bytes: &'a [u8],
    /// Bytes that came before them and were dropped.
    pub dropped: u64,
}

/// The end of a stream, as text without the mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutputTail {
    /// Bytes that came before the text and were dropped.
    pub dropped: u64,
    pub text: String,
}

/// The line that stands for dropped bytes.
pub fn cut_mark(dropped: u64) -> String {
    format!("[{dropped} bytes were cut here]")
}

/// The number of bytes at the beginning that belong to a character whose first byte was cut off. The rest of
/// such a character is dropped too.
pub fn cut_character_bytes(bytes: &[u8]) -> usize {
    bytes.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count()
}

impl Output {
    /// Keeps at most the last `bytes_max` bytes, with a mark where it was cut. Bytes that are not UTF-8
    /// become U+FFFD.
    pub fn new(tail: Tail<'_>, bytes_max: usize) -> Self {
        let excess = tail.bytes.len().saturating_sub(bytes_max);
        let is_cut = excess > 0 || tail.dropped > 0;
        let cut_bytes = if is_cut { excess + cut_character_bytes(&tail.bytes[excess..]) } else { 0 };
        let dropped = tail.dropped + cut_bytes as u64;

        let kept = String::from_utf8_lossy(&tail.bytes[cut_bytes..]);
        let text = match dropped {
            0 => kept.into_owned(),
            _ => format!("{}\n{kept}", cut_mark(dropped)),
        };

        if text.len() <= PLAIN_BYTES_MAX {
            return Self::Plain(text.into());
        }
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).expect("a vector takes every write");
        Self::Deflated(encoder.finish().expect("a vector takes every write").into())
    }

    /// Returns the output as text. Of damaged data, returns the part that can be decompressed.
    pub fn text(&self) -> String {
        match self {
            Self::Plain(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Deflated(bytes) => {
                let mut text = Vec::new();
                // A broken stream ends the reading; the text before that is still useful.
                let _ = DeflateDecoder::new(&**bytes).take(TEXT_BYTES_MAX).read_to_end(&mut text);
                String::from_utf8_lossy(&text).into_owned()
            }
        }
    }

    /// Splits the output into its text and the number of dropped bytes, which the cut mark in its first line states.
    pub fn kept(&self) -> OutputTail {
        let text = self.text();
        let marked_tail = text.split_once('\n').and_then(|(mark, rest)| {
            let dropped = mark.strip_prefix('[')?.split(' ').next()?.parse::<i64>().ok()?;
            // It was parsed as `i64`, because readers add to it. A line with a larger number is no mark, only text.
            let dropped = u64::try_from(dropped).ok()?;
            // A cut leaves at least `STREAM_BYTES_LEFT` bytes, less up to 3 of a split character. If a shorter stream
            // begins with such a line, the job wrote that line.
            let is_cut = mark == cut_mark(dropped) && rest.len() + 3 >= STREAM_BYTES_LEFT;
            is_cut.then(|| OutputTail { dropped, text: rest.to_owned() })
        });
        marked_tail.unwrap_or(OutputTail { dropped: 0, text })
    }

    /// Whether a host may have cut it to [`STREAM_BYTES_LEFT`] already. Each byte becomes at most one character.
    pub(crate) fn is_cut_to_minimum(&self) -> bool {
        self.kept().text.chars().count() <= STREAM_BYTES_LEFT
    }

    /// Drops the beginning of the output, if its stored size exceeds what apply accepts for `bytes_max`.
    pub(crate) fn cut_to(&mut self, bytes_max: usize) {
        if self.stored_bytes() > stored_bytes_max(bytes_max) {
            let OutputTail { dropped, text } = self.kept();
            let excess = text.len().saturating_sub(bytes_max);
            let (cut, rest) = text.split_at(excess + cut_character_bytes(&text.as_bytes()[excess..]));
            // The count is an offset in the stream, where a replaced byte took one byte instead of three.
            let replacements = cut.matches(char::REPLACEMENT_CHARACTER).count();
            let dropped = dropped + (cut.len() - 2 * replacements) as u64;
            *self = Self::new(Tail { bytes: rest.as_bytes(), dropped }, bytes_max);
        }
    }

    /// The stored size.
    pub fn stored_bytes(&self) -> usize {
        match self {
            Self::Plain(bytes) | Self::Deflated(bytes) => bytes.len(),
        }
    }
}

/// The bytes of each stream that a try may keep, if its request already has `stored` bytes of output.
pub fn stream_bytes_max(stored: u64) -> usize {
    if stored < REQUEST_OUTPUT_BYTES_MAX { STREAM_BYTES_MAX } else { STREAM_BYTES_LEFT }
}

/// The largest stored size of a stream of which `bytes_max` bytes were kept.
pub fn stored_bytes_max(bytes_max: usize) -> usize {
    bytes_max + STORED_BYTES_EXTRA
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_stream_is_kept_with_a_mark() {
        let cases: [(&[u8], u64, usize, &str); 6] = [
            (b"", 0, 10, ""),
            (b"all of it", 0, 10, "all of it"),
            (b"0123456789abc", 0, 10, "[3 bytes were cut here]\n3456789abc"),
            (b"0123456789", 7, 10, "[7 bytes were cut here]\n0123456789"),
            ("ab\u{e4}cd".as_bytes(), 0, 3, "[4 bytes were cut here]\ncd"),
            (b"\x80\xffx", 0, 10, "\u{fffd}\u{fffd}x"),
        ];
        for (bytes, dropped, bytes_max, text) in cases {
            assert_eq!(Output::new(Tail { bytes, dropped }, bytes_max).text(), text, "{bytes:?}");
        }
    }

    #[test]
    fn the_mark_is_told_from_the_text() {
        let long = "x".repeat(2 * STREAM_BYTES_LEFT);
        let cut = Output::new(Tail { bytes: long.as_bytes(), dropped: 7 }, STREAM_BYTES_LEFT);
        let text = "x".repeat(STREAM_BYTES_LEFT);
        assert_eq!(cut.kept(), OutputTail { dropped: 7 + STREAM_BYTES_LEFT as u64, text });
        for whole in ["", "a\nb", "[3 bytes were cut here]\n", "[3 bytes were cut here]\nshort\n", "[x] \n"] {
            let output = Output::new(Tail { bytes: whole.as_bytes(), dropped: 0 }, STREAM_BYTES_LEFT);
            assert_eq!(output.kept(), OutputTail { dropped: 0, text: whole.to_owned() });
        }
    }

    #[test]
    fn a_second_cut_counts_the_bytes_of_the_stream() {
        let mut output = Output::Plain(("\u{fffd}".repeat(500) + &"x".repeat(STREAM_BYTES_LEFT)).into());
        output.cut_to(STREAM_BYTES_LEFT);
        assert_eq!(output.kept().dropped, 500);
    }

    #[test]
    fn the_shortest_cut_is_recognised_although_it_has_grown() {
        let cut = |bytes_max| Output::new(Tail { bytes: &[0xff; 5_000], dropped: 0 }, bytes_max);
        assert!(
            cut(STREAM_BYTES_LEFT).is_cut_to_minimum() && !cut(STREAM_BYTES_LEFT + 1).is_cut_to_minimum()
        );
    }

    #[test]
    fn a_mark_with_an_impossible_number_is_text() {
        let text = format!("{}\n{}", cut_mark(u64::MAX), "x".repeat(STREAM_BYTES_LEFT));
        assert_eq!(Output::Plain(text.clone().into()).kept(), OutputTail { dropped: 0, text });
    }

    #[test]
    fn even_bytes_without_a_pattern_fit_the_bound() {
        let mut seed = 1_u32;
        let noise: Vec<u8> = (0..STREAM_BYTES_MAX)
            .map(|_| {
                seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                b' ' + (seed >> 24) as u8 % 95
            })
            .collect();
        let output = Output::new(Tail { bytes: &noise, dropped: 9 }, STREAM_BYTES_MAX);
        assert!(output.stored_bytes() <= stored_bytes_max(STREAM_BYTES_MAX));
        assert!(output.text().ends_with(std::str::from_utf8(&noise).unwrap()));
    }

    #[test]
    fn a_broken_stream_reads_without_a_panic() {
        assert_eq!(Output::Deflated(Bytes::from_static(&[0xff; 9])).text(), "");
    }
}
