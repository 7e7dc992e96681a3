//! Reads an output, even while it is written.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Seek, SeekFrom},
    os::unix::fs::FileExt,
    path::Path,
};

use capstan_base::time::Timestamp;

use super::{
    record::{OutputRecord, Stream},
    segments,
};

/// A filter for reading the stored output lines of an instance.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Query {
    /// Only lines from this time on.
    pub since: Option<Timestamp>,
    pub stream: Option<Stream>,
    /// The maximum number of lines. The newest ones that match the rest count.
    pub tail: Option<u64>,
}

/// A read position between two lines of an instance's stored output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The number of the file.
    pub segment: u64,
    /// In bytes, from the start of the file.
    pub offset: u64,
}

/// One page of output records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// Oldest first.
    pub records: Vec<OutputRecord>,
    /// The place of the next line.
    pub next: Cursor,
    /// Whether there were no more lines.
    pub is_last: bool,
}

/// Whether the output has a file, even one without lines.
///
/// # Errors
/// The directory cannot be read.
pub fn exists(directory: &Path) -> io::Result<bool> {
    Ok(!segments::list(directory)?.is_empty())
}

/// Finds the first line that matches, or the end. Reads the newest files first, and no more than needed.
///
/// # Errors
/// The files cannot be read. A missing directory has no lines.
pub fn find(directory: &Path, query: &Query) -> io::Result<Cursor> {
    find_where(directory, query, |_| Ok(true))
}

/// Returns the position of the oldest line that `query` selects, or else the end of the output. Scans backwards from
/// the newest line. `query.tail` counts only the lines that `is_wanted` accepts.
///
/// # Errors
/// As [`find`], and the first error of `is_wanted`.
pub fn find_where(
    directory: &Path,
    query: &Query,
    mut is_wanted: impl FnMut(&OutputRecord) -> io::Result<bool>,
) -> io::Result<Cursor> {
    let segment_numbers = segments::list(directory)?;
    let reads_from_start = query.since.is_none() && query.tail.is_none();
    if reads_from_start && let Some(first) = segment_numbers.first() {
        return Ok(Cursor { segment: *first, offset: 0 });
    }

    let mut lines_left = query.tail.unwrap_or(u64::MAX);
    let mut oldest_match = None;
    for number in segment_numbers.iter().rev() {
        let Some(lines) = Lines::open(directory, Cursor { segment: *number, offset: 0 })? else { continue };
        let lines: Vec<Line> = lines.collect::<io::Result<_>>()?;
        let end = lines.last().map_or(0, |line| line.end);
        // Without a match, the result is the end of the newest file.
        oldest_match.get_or_insert(Cursor { segment: *number, offset: end });
        for (index, line) in lines.iter().enumerate().rev() {
            let start = if index == 0 { 0 } else { lines[index - 1].end };
            let Some(record) = &line.record else { continue };
            if lines_left == 0 || query.since.is_some_and(|since| record.at < since) {
                return Ok(oldest_match.unwrap_or_default());
            }
            let is_of_stream = query.stream.is_none_or(|stream| stream == record.stream);
            if is_of_stream && (query.tail.is_none() || is_wanted(record)?) {
                lines_left -= 1;
                oldest_match = Some(Cursor { segment: *number, offset: start });
            }
        }
    }
    Ok(oldest_match.unwrap_or_default())
}

/// Reads the lines after `from`, at least one if there is one, and about `bytes_max` at most. Skips files
/// that were removed meanwhile.
///
/// # Errors
/// The files cannot be read.
pub fn read_from(directory: &Path, from: Cursor, bytes_max: u64) -> io::Result<Page> {
    let mut page = Page { records: Vec::new(), next: from, is_last: true };
    let mut bytes = 0;
    for number in segments::list(directory)?.into_iter().filter(|number| *number >= from.segment) {
        let start = if number == from.segment { from } else { Cursor { segment: number, offset: 0 } };
        let Some(lines) = Lines::open(directory, start)? else { continue };
        page.next = start;
        for line in lines {
            if bytes >= bytes_max {
                return Ok(Page { is_last: false, ..page });
            }
            let Line { record, end } = line?;
            bytes += end - page.next.offset;
            page.next.offset = end;
            page.records.extend(record);
        }
    }
    Ok(page)
}

/// Returns `stored` if it points just after a line ending. Otherwise a power cut may have truncated the files, and the
/// result is the start of a file, so that lines repeat instead of being skipped.
///
/// # Errors
/// The directory cannot be read.
pub fn valid_cursor(directory: &Path, stored: Cursor) -> io::Result<Cursor> {
    let newest = segments::list(directory)?.last().copied().unwrap_or(0);
    let is_after_line = stored.offset.checked_sub(1).is_some_and(|previous_offset| {
        let mut byte = [0];
        let file = File::open(segments::path(directory, stored.segment));
        file.and_then(|file| file.read_exact_at(&mut byte, previous_offset)).is_ok() && byte == *b"\n"
    });
    Ok(if is_after_line { stored } else { Cursor { segment: stored.segment.min(newest), offset: 0 } })
}

/// Iterates over the complete lines of one file.
struct Lines {
    file: BufReader<File>,
    at: u64,
}

struct Line {
    /// `None` if the line is damaged.
    record: Option<OutputRecord>,
    /// The place of the next line.
    end: u64,
}

impl Lines {
    /// `None` if the file is gone.
    fn open(directory: &Path, from: Cursor) -> io::Result<Option<Self>> {
        let mut file = match File::open(segments::path(directory, from.segment)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        file.seek(SeekFrom::Start(from.offset))?;
        Ok(Some(Self { file: BufReader::new(file), at: from.offset }))
    }
}

impl Iterator for Lines {
    type Item = io::Result<Line>;

    fn next(&mut self) -> Option<io::Result<Line>> {
        let mut bytes = Vec::new();
        if let Err(error) = self.file.read_until(b'\n', &mut bytes) {
            return Some(Err(error));
        }
        // The rest after the last line ending is not written completely yet.
        let complete = bytes.strip_suffix(b"\n")?;
        self.at += bytes.len() as u64;
        Some(Ok(Line { record: OutputRecord::decode(&String::from_utf8_lossy(complete)), end: self.at }))
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write, time::Duration};

    use super::*;
    use crate::output::{Bounds, Writer};

    fn record(number: u64) -> OutputRecord {
        OutputRecord {
            at: Timestamp(number),
            stream: Stream::Stdout,
            version: None,
            event: None,
            source: "APP".into(),
            text: format!("line {number}"),
        }
    }

    fn numbers(records: &[OutputRecord]) -> Vec<u64> {
        records.iter().map(|record| record.at.0).collect()
    }

    fn all(directory: &Path) -> Page {
        read_from(directory, Cursor::default(), u64::MAX).unwrap()
    }

    /// Files of five lines each.
    fn bounds(segments_max: usize) -> Bounds {
        let mut line = Vec::new();
        record(10).encode(&mut line);
        Bounds { segment_bytes: 5 * line.len() as u64, segments_max, ..Bounds::default() }
    }

    #[test]
    fn lines_are_read_back_by_time_and_number() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(directory.path(), bounds(100)).unwrap();
        for number in 10..40 {
            writer.append(&record(number)).unwrap();
        }
        let read = |since: Option<u64>, tail| {
            let query = Query { since: since.map(Timestamp), tail, stream: None };
            let from = find(directory.path(), &query).unwrap();
            numbers(&read_from(directory.path(), from, u64::MAX).unwrap().records)
        };
        assert_eq!(read(None, None), (10..40).collect::<Vec<_>>());
        assert_eq!(read(Some(27), None), (27..40).collect::<Vec<_>>());
        assert_eq!(read(None, Some(7)), (33..40).collect::<Vec<_>>());
        assert_eq!(read(Some(38), Some(7)), [38, 39]);
        assert_eq!(read(Some(40), None), Vec::<u64>::new());
        assert_eq!(read(None, Some(0)), Vec::<u64>::new());
        assert_eq!(read(Some(41), Some(3)), Vec::<u64>::new());
        assert_eq!(read(Some(1), Some(100)), (10..40).collect::<Vec<_>>());
    }

    #[test]
    fn the_last_lines_of_a_stream_are_counted_without_the_other() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(directory.path(), bounds(100)).unwrap();
        for number in 10..40 {
            let stream = if number % 10 == 0 { Stream::Stderr } else { Stream::Stdout };
            writer.append(&OutputRecord { stream, ..record(number) }).unwrap();
        }
        let first = |tail| {
            let query = Query { since: None, stream: Some(Stream::Stderr), tail: Some(tail) };
            let from = find(directory.path(), &query).unwrap();
            read_from(directory.path(), from, u64::MAX).unwrap().records.first().map(|record| record.at.0)
        };
        assert_eq!([0, 1, 2, 3, 4].map(first), [None, Some(30), Some(20), Some(10), Some(10)]);
    }

    #[test]
    fn pages_are_bounded_and_meet() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(directory.path(), bounds(100)).unwrap();
        for number in 10..40 {
            writer.append(&record(number)).unwrap();
        }
        let mut seen = Vec::new();
        let mut next = Cursor::default();
        let mut pages = 0;
        loop {
            let page = read_from(directory.path(), next, 40).unwrap();
            assert!((1..=3).contains(&page.records.len()), "{page:?}");
            seen.extend(numbers(&page.records));
            next = page.next;
            pages += 1;
            if page.is_last {
                break;
            }
        }
        assert_eq!(seen, (10..40).collect::<Vec<_>>());
        assert!(pages >= 10, "{pages}");
        let nothing = read_from(directory.path(), next, 40).unwrap();
        assert_eq!(nothing, Page { records: vec![], next, is_last: true });
    }

    #[test]
    fn the_oldest_files_go_first() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(directory.path(), bounds(3)).unwrap();
        for number in 10..40 {
            writer.append(&record(number)).unwrap();
        }
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 3);
        assert_eq!(numbers(&all(directory.path()).records), (25..40).collect::<Vec<_>>());
    }

    #[test]
    fn old_files_go_when_a_new_one_is_begun() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer =
            Writer::open(directory.path(), Bounds { age_max: Duration::ZERO, ..bounds(100) }).unwrap();
        for number in 10..40 {
            writer.append(&record(number)).unwrap();
        }
        let left = numbers(&all(directory.path()).records);
        assert_eq!(left.last(), Some(&39));
        assert!(left.len() < 30, "{left:?}");
    }

    #[test]
    fn a_reader_follows_across_files() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing");
        let mut cursor = find(&missing, &Query { tail: Some(5), ..Query::default() }).unwrap();
        assert_eq!(all(&missing).records, []);
        assert!(!exists(&missing).unwrap());
        let mut writer = Writer::open(directory.path(), bounds(100)).unwrap();
        let mut seen = Vec::new();
        for number in 10..40 {
            writer.append(&record(number)).unwrap();
            if number % 7 == 0 {
                let page = read_from(directory.path(), cursor, u64::MAX).unwrap();
                seen.extend(numbers(&page.records));
                cursor = page.next;
            }
        }
        seen.extend(numbers(&read_from(directory.path(), cursor, u64::MAX).unwrap().records));
        assert_eq!(seen, (10..40).collect::<Vec<_>>());
    }

    #[test]
    fn a_line_cut_short_by_a_crash_spoils_no_other() {
        let directory = tempfile::tempdir().unwrap();
        Writer::open(directory.path(), bounds(100)).unwrap().append(&record(10)).unwrap();
        let path = segments::path(directory.path(), 1);
        fs::OpenOptions::new().append(true).open(path).unwrap().write_all(b"11 out AP").unwrap();
        let page = all(directory.path());
        assert_eq!(numbers(&page.records), [10]);
        Writer::open(directory.path(), bounds(100)).unwrap().append(&record(12)).unwrap();
        assert_eq!(numbers(&read_from(directory.path(), page.next, u64::MAX).unwrap().records), [12]);
    }
}
