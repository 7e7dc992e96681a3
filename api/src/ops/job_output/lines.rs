//! Makes lines of the output of one try, first from its bytes, and then from the text in the archive.

use std::mem;

use capstan_model::requests::output::{Output, OutputTail, cut_character_bytes, cut_mark};
use capstan_types::{cluster::JobOutputLine, receptor::OutputStream as Stream, spin_cycle::UtcTime};

use crate::{
    context::ports::{JobOutputPiece, JobOutputPlace, OutputStream},
    http::times::utc,
};

/// A longer line is cut into several.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Splits the stdout and stderr of a job's try into lines, as they are read.
#[derive(Debug)]
pub(crate) struct Lines {
    stdout: StreamLines,
    stderr: StreamLines,
}

#[derive(Debug)]
struct StreamLines {
    stream: Stream,
    /// The number of bytes read so far.
    place: u64,
    /// The time of the last bytes.
    at: Option<UtcTime>,
    /// The beginning of a line whose end was not read yet.
    line: Vec<u8>,
    /// Whether the last byte was a carriage return. A line feed after it ends the same line.
    is_after_cr: bool,
}

impl Default for Lines {
    fn default() -> Self {
        Self { stdout: StreamLines::new(Stream::Stdout), stderr: StreamLines::new(Stream::Stderr) }
    }
}

impl Lines {
    pub(crate) fn place(&self) -> JobOutputPlace {
        JobOutputPlace { stdout: self.stdout.place, stderr: self.stderr.place }
    }

    /// Skips the bytes that are too far before `end` to belong to the last `count` lines. No note about missing output
    /// is added for them.
    pub(crate) fn skip_to_last(&mut self, count: usize, end: JobOutputPlace) {
        // The first line after the skip may be a fragment, and a line ending has up to two bytes.
        let bytes = count.saturating_add(2).saturating_mul(LINE_BYTES_MAX + 2) as u64;
        self.stdout.place = end.stdout.saturating_sub(bytes);
        self.stderr.place = end.stderr.saturating_sub(bytes);
    }

    /// Appends a note that lines are missing, with the `reason`, for each stream that has not been read up to `end`.
    pub(crate) fn explain_gap(&mut self, end: JobOutputPlace, reason: &str, out: &mut Vec<JobOutputLine>) {
        for (lines, end) in [(&mut self.stdout, end.stdout), (&mut self.stderr, end.stderr)] {
            if lines.place < end {
                lines.finish(out);
                out.push(JobOutputLine::note(lines.stream, format!("[lines are missing: {reason}]")));
            }
        }
    }

    /// Consumes pieces of output from the try's node, and appends the lines that they complete to `out`.
    pub(crate) fn take(&mut self, pieces: &[JobOutputPiece], out: &mut Vec<JobOutputLine>) {
        for piece in pieces {
            let lines = match piece.stream {
                OutputStream::Stdout => &mut self.stdout,
                OutputStream::Stderr => &mut self.stderr,
            };
            lines.take(piece.start, &piece.bytes, Some(utc(piece.at)), out);
        }
    }

    /// Consumes the stored output of a finished try, and appends the lines that were not read while it ran to `out`.
    pub(crate) fn take_rest(&mut self, stdout: &Output, stderr: &Output, out: &mut Vec<JobOutputLine>) {
        for (lines, output) in [(&mut self.stdout, stdout), (&mut self.stderr, stderr)] {
            let kept = output.kept();
            let (start, rest) = rest_of(&kept, lines.place);
            lines.take(start, rest, None, out);
            lines.finish(out);
        }
    }

    /// Adds the lines that have no end yet.
    pub(crate) fn finish(&mut self, out: &mut Vec<JobOutputLine>) {
        self.stdout.finish(out);
        self.stderr.finish(out);
    }
}

impl StreamLines {
    fn new(stream: Stream) -> Self {
        Self { stream, place: 0, at: None, line: Vec::new(), is_after_cr: false }
    }

    /// Splits `bytes`, which begin at offset `start` of the stream, and appends the complete lines to `out`. If bytes
    /// are missing before `start`, it first appends a note with their number.
    fn take(&mut self, start: u64, bytes: &[u8], at: Option<UtcTime>, out: &mut Vec<JobOutputLine>) {
        // The tail overlaps the log, so skip the bytes that were read before.
        let mut already_read = usize::try_from(self.place.saturating_sub(start)).unwrap_or(usize::MAX);
        capstan_model::mutant!("tail-repeats-log", already_read = 0);
        let Some(mut rest) = bytes.get(already_read..) else { return };
        if start > self.place {
            self.finish(out);
            let broken_character_bytes = cut_character_bytes(bytes);
            rest = &bytes[broken_character_bytes..];
            self.at = at;
            let missing_bytes = start + broken_character_bytes as u64 - self.place;
            out.push(JobOutputLine { is_note: true, ..self.line_from_text(cut_mark(missing_bytes)) });
        }
        self.place = start + bytes.len() as u64;
        self.at = at;

        for segment in rest.split_inclusive(ends_line) {
            let was_after_cr = mem::take(&mut self.is_after_cr);
            // CRLF is one line ending, and the CR has already ended the line.
            if was_after_cr && segment == b"\n" {
                continue;
            }
            match segment.split_last().filter(|(last, _)| ends_line(last)) {
                Some((line_ending, text)) => {
                    self.extend(text, out);
                    let line = mem::take(&mut self.line);
                    out.push(self.line_from_bytes(&line));
                    self.is_after_cr = *line_ending == b'\r';
                }
                None => self.extend(segment, out),
            }
        }
    }

    /// Appends `text` to the unfinished line. While that exceeds [`LINE_BYTES_MAX`], it moves the front to `out` as a
    /// partial line, cut at a character boundary.
    fn extend(&mut self, text: &[u8], out: &mut Vec<JobOutputLine>) {
        self.line.extend_from_slice(text);
        while self.line.len() > LINE_BYTES_MAX {
            let cut = whole_characters(&self.line[..LINE_BYTES_MAX]);
            let rest = self.line.split_off(cut);
            let line = mem::replace(&mut self.line, rest);
            out.push(JobOutputLine { is_partial: true, ..self.line_from_bytes(&line) });
        }
    }

    fn finish(&mut self, out: &mut Vec<JobOutputLine>) {
        self.is_after_cr = false;
        let line = mem::take(&mut self.line);
        if !line.is_empty() {
            out.push(self.line_from_bytes(&line));
        }
    }

    fn line_from_bytes(&self, line: &[u8]) -> JobOutputLine {
        self.line_from_text(String::from_utf8_lossy(line).into_owned())
    }

    fn line_from_text(&self, text: String) -> JobOutputLine {
        JobOutputLine { at: self.at, ..JobOutputLine::new(self.stream, text) }
    }
}

/// Whether a byte ends a line. Programs that draw their progress end its lines with carriage returns.
fn ends_line(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

/// Returns the length of `bytes`, without an incomplete UTF-8 character at the end.
fn whole_characters(bytes: &[u8]) -> usize {
    match std::str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => bytes.len(),
    }
}

/// Skips the first `place` bytes of the stream in the kept output. Returns the stream offset at which the rest begins,
/// and the rest. It walks by character, because the text is longer than the stream where that was not UTF-8.
fn rest_of(kept: &OutputTail, place: u64) -> (u64, &[u8]) {
    let text = kept.text.as_bytes();
    let mut stream_offset = kept.dropped;
    if place <= stream_offset {
        return (stream_offset, text);
    }
    for (text_offset, character) in kept.text.char_indices() {
        // This character stands for a byte that was not UTF-8.
        let is_replaced = character == char::REPLACEMENT_CHARACTER;
        let end = stream_offset + if is_replaced { 1 } else { character.len_utf8() as u64 };
        if end > place {
            let offset_in_character =
                usize::try_from(place - stream_offset).expect("a character has at most four bytes");
            return (place, &text[text_offset + offset_in_character..]);
        }
        stream_offset = end;
    }
    (place, &[])
}

#[cfg(test)]
mod tests {
    use capstan_model::{requests::output::Tail, time::Timestamp};

    use super::*;

    const BYTES_MAX: usize = 2_048;

    fn piece(stream: OutputStream, start: u64, bytes: &[u8]) -> JobOutputPiece {
        JobOutputPiece { at: Timestamp(start), stream, start, bytes: bytes.to_vec().into() }
    }

    fn kept(bytes: &[u8]) -> Output {
        Output::new(Tail { bytes, dropped: 0 }, BYTES_MAX)
    }

    fn texts(lines: &[JobOutputLine]) -> Vec<&str> {
        lines.iter().map(|line| &*line.text).collect()
    }

    /// The lines of a standard output that is read up to `position` while the try runs, and then from the
    /// archive.
    fn read_in_two(output: &[u8], position: usize) -> Vec<String> {
        let mut lines = Lines::default();
        let mut found = Vec::new();
        lines.take(&[piece(OutputStream::Stdout, 0, &output[..position])], &mut found);
        lines.take_rest(&kept(output), &kept(b""), &mut found);
        texts(&found).into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn lines_end_with_line_feeds_and_carriage_returns() {
        let output = "one\n\n10%\r20%\rtwo\r\n\r\nGrüße, 世界\nend".as_bytes();
        let expected = ["one", "", "10%", "20%", "two", "", "Grüße, 世界", "end"];
        for position in 0..=output.len() {
            assert_eq!(read_in_two(output, position), expected, "{position}");
        }
    }

    #[test]
    fn no_line_is_lost_or_repeated_if_the_output_is_not_text() {
        let output = b"caf\xe9\nna\xefve\xff\n\x80\nend\n";
        for position in 0..=output.len() {
            let expected = ["caf\u{fffd}", "na\u{fffd}ve\u{fffd}", "\u{fffd}", "end"];
            assert_eq!(read_in_two(output, position), expected, "{position}");
        }
    }

    #[test]
    fn lines_have_the_time_at_which_they_ended_until_the_try_has() {
        let mut lines = Lines::default();
        let mut found = Vec::new();
        let pieces = [
            piece(OutputStream::Stdout, 0, b"on"),
            piece(OutputStream::Stderr, 0, b"oh\n"),
            piece(OutputStream::Stdout, 2, b"e\ntw"),
        ];
        lines.take(&pieces, &mut found);
        assert_eq!(lines.place(), JobOutputPlace { stdout: 6, stderr: 3 });
        lines.take_rest(&kept(b"one\ntwo\n"), &kept(b"oh\nno\n"), &mut found);
        let times: Vec<_> = found.iter().map(|line| line.at).collect();
        assert_eq!(texts(&found), ["oh", "one", "two", "no"]);
        assert_eq!(times, [Some(utc(Timestamp(0))), Some(utc(Timestamp(2))), None, None]);
    }

    #[test]
    fn a_mark_stands_for_dropped_bytes() {
        let mut lines = Lines::default();
        let mut found = Vec::new();
        lines.take(&[piece(OutputStream::Stdout, 0, b"one\nhal")], &mut found);
        // The first byte ends a character.
        lines.take(&[piece(OutputStream::Stdout, 100, b"\xbcnext\n")], &mut found);
        assert_eq!(texts(&found), ["one", "hal", "[94 bytes were cut here]", "next"]);

        let output = "x".repeat(9_999) + "\n";
        found.clear();
        lines.take_rest(&kept(output.as_bytes()), &kept(b""), &mut found);
        let rest = "x".repeat(BYTES_MAX - 1);
        let mark = format!("[{} bytes were cut here]", 10_000 - BYTES_MAX - 106);
        assert_eq!(texts(&found), [&*mark, &*rest]);
    }

    #[test]
    fn a_line_without_an_end_is_cut_between_characters() {
        let mut lines = Lines::default();
        let mut found = Vec::new();
        let output = "x".to_owned() + &"é".repeat(LINE_BYTES_MAX);
        lines.take(&[piece(OutputStream::Stdout, 0, output.as_bytes())], &mut found);
        assert!(found.len() == 2 && lines.stdout.line.len() <= LINE_BYTES_MAX);
        lines.finish(&mut found);
        assert!(found.iter().all(|line| line.text.len() <= LINE_BYTES_MAX));
        assert_eq!(texts(&found).concat(), output);
    }
}
