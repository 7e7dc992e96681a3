//! The last lines of an output that is read page by page.

use std::collections::VecDeque;

use capstan_types::cluster::JobOutputLine;

/// The most memory for the lines of one `tail`.
const TAIL_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A bounded buffer of the last lines of a job's output.
#[derive(Debug)]
pub(super) struct LastLines {
    pub(super) count: usize,
    lines: VecDeque<JobOutputLine>,
    bytes: usize,
    seen: usize,
}

impl LastLines {
    pub(super) fn new(count: usize) -> Self {
        Self { count, lines: VecDeque::new(), bytes: 0, seen: 0 }
    }

    /// Estimates its memory when it is full: that of `count` ordinary lines, but at least what it holds now.
    pub(super) fn expected_bytes(&self) -> usize {
        self.count.saturating_mul(256).clamp(self.bytes, TAIL_BYTES_MAX)
    }

    pub(super) fn extend(&mut self, lines: Vec<JobOutputLine>) {
        let size = |line: &JobOutputLine| size_of::<JobOutputLine>() + line.text.len();
        self.seen += lines.len();
        self.bytes += lines.iter().map(size).sum::<usize>();
        self.lines.extend(lines);
        while self.lines.len() > self.count || self.bytes > TAIL_BYTES_MAX {
            self.bytes -= self.lines.pop_front().as_ref().map_or(0, size);
        }
    }

    /// Returns the buffered lines. If the size limit dropped some of the wanted lines, a note at the start says how
    /// many.
    pub(super) fn finish(mut self) -> Vec<JobOutputLine> {
        let missing = self.count.min(self.seen) - self.lines.len();
        if missing > 0
            && let Some(stream) = self.lines.front().map(|first| first.stream)
        {
            let text = format!("[{missing} more lines do not fit a tail: read the output without tail]");
            self.lines.push_front(JobOutputLine::note(stream, text));
        }
        self.lines.into()
    }
}

#[cfg(test)]
mod tests {
    use capstan_types::receptor::OutputStream;

    use super::*;

    #[test]
    fn lines_beyond_the_memory_of_a_tail_are_counted() {
        let mut last = LastLines::new(5);
        last.extend(vec![JobOutputLine::new(OutputStream::Stdout, "x".repeat(TAIL_BYTES_MAX / 4)); 6]);
        let lines = last.finish();
        assert_eq!((lines.len(), &lines[0].text[..13]), (4, "[2 more lines"));
    }
}
