//! The newest lines of the log, kept in memory for the support bundle.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use capstan_api::ports::LogLines;

const BYTES_MAX: usize = 4 * 1024 * 1024;

/// The newest lines of this node's log. Cheap to clone; clones share the lines.
#[derive(Debug, Clone, Default)]
pub struct RecentLines(Arc<Mutex<VecDeque<u8>>>);

impl RecentLines {
    fn lock(&self) -> MutexGuard<'_, VecDeque<u8>> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

impl io::Write for RecentLines {
    /// Adds one or more whole lines, and removes the oldest ones to make room. A write that is larger than the whole
    /// buffer is dropped.
    fn write(&mut self, new: &[u8]) -> io::Result<usize> {
        if new.len() <= BYTES_MAX {
            let mut lines = self.lock();
            while lines.len() + new.len() > BYTES_MAX {
                let first_newline = lines.iter().position(|byte| *byte == b'\n');
                let oldest_line_end = first_newline.map_or(lines.len(), |newline| newline + 1);
                lines.drain(..oldest_line_end);
            }
            lines.extend(new);
        }
        Ok(new.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl LogLines for RecentLines {
    fn newest(&self) -> Bytes {
        let lines = self.lock();
        let (older, newer) = lines.as_slices();
        [older, newer].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn new_lines_replace_the_oldest() {
        let mut lines = RecentLines::default();
        let size = BYTES_MAX / 4;
        for number in 0..10 {
            writeln!(lines, "{number}{}", "x".repeat(size - 2)).unwrap();
        }
        let numbers = |lines: &RecentLines| -> String {
            let text = String::from_utf8(lines.newest().to_vec()).unwrap();
            text.lines().filter_map(|line| line.chars().next()).collect()
        };
        assert_eq!((numbers(&lines).as_str(), lines.newest().len()), ("6789", BYTES_MAX));
        lines.write_all(b"last\n").unwrap();
        assert_eq!(numbers(&lines), "789l");
        lines.write_all(&vec![b'y'; BYTES_MAX + 1]).unwrap();
        assert_eq!(numbers(&lines), "789l", "a line without end would leave no others");
    }
}
