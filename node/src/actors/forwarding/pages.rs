//! Reads the next lines of one output. All functions block.

use std::{io, path::Path};

use capstan_guardian::{
    logs::{self, LogDirectory, LogKey},
    output::{self, Cursor, Lines, OutputRecord, Query, Stream},
    protocol::OutputPlace,
};
use capstan_model::{forwarding::OutputOrigin, time::Timestamp};

use super::{access, records::LogRecord};
use crate::work::instance::{processes::TASKS, run::LOG_SOURCE};

/// The size of a page of an instance or a task.
const PAGE_BYTES: u64 = 256 * 1024;

/// See [`capstan_guardian::forwarding::SentPosition::place`].
pub(super) type Place = [u64; 2];

/// Lines in their order. The access log has no origin.
pub(super) type LinesByOrigin = Vec<(Option<OutputOrigin>, Vec<LogRecord>)>;

#[derive(Default)]
pub(super) struct Page {
    pub(super) lines: LinesByOrigin,
    /// After the last line of the page.
    pub(super) next: Place,
    /// After the last byte that was read, which may be in an incomplete line.
    pub(super) end: Place,
    pub(super) has_more: bool,
    /// The places at which a log of a try lacks output.
    pub(super) gaps: u64,
}

/// Returns where to continue reading the output of an instance or a task: at the `stored` position, or else at the
/// first line from the time `since` on.
pub(super) fn first_place(directory: &Path, stored: Option<Place>, since: Timestamp) -> io::Result<Place> {
    let cursor = match stored {
        Some([segment, offset]) => output::valid_cursor(directory, Cursor { segment, offset })?,
        None => output::find(directory, &Query { since: Some(since), ..Query::default() })?,
    };
    Ok([cursor.segment, cursor.offset])
}

/// Reads the next page of an instance, a task or the access log. `group` and `name` are the last parts of its path.
pub(super) fn of_lines(
    directory: &Path,
    group: &str,
    name: &str,
    [segment, offset]: Place,
) -> io::Result<Page> {
    let read = output::read_from(directory, Cursor { segment, offset }, PAGE_BYTES)?;
    let origin = |version| match group {
        access::GROUP => None,
        TASKS => Some(OutputOrigin::Task { guid: name.to_owned() }),
        _ => {
            Some(OutputOrigin::Instance { guid: group.to_owned(), index: name.parse().unwrap_or(0), version })
        }
    };
    // During an update, two versions write to the same files.
    let mut by_version: Vec<(Option<u32>, Vec<LogRecord>)> = Vec::new();
    for OutputRecord { at, stream, version, source, text, event } in read.records {
        let mut record = LogRecord::of_stream(at, stream, text);
        if event.is_some() {
            record = record.with("capstan.source", "node");
        } else if source != LOG_SOURCE && group != access::GROUP {
            record = record.with("capstan.source", source);
        }
        match by_version.iter_mut().find(|(known, _)| *known == version) {
            Some((_, records)) => records.push(record),
            None => by_version.push((version, vec![record])),
        }
    }
    let next = [read.next.segment, read.next.offset];
    let lines = by_version.into_iter().map(|(version, records)| (origin(version), records)).collect();
    Ok(Page { lines, next, end: next, has_more: !read.is_last, gaps: 0 })
}

/// Reads the next page of a try's log. With `is_idle`, a last line without a line ending counts as complete.
pub(super) fn of_try(directory: &LogDirectory, key: LogKey, from: Place, is_idle: bool) -> io::Result<Page> {
    let [stdout, stderr] = from;
    let pieces = directory.read(key, OutputPlace { stdout, stderr })?;
    let mut page = Page { end: from, has_more: logs::is_full_page(&pieces), ..Page::default() };
    let mut splitters = [Lines::default(), Lines::default()];
    let mut records = Vec::new();
    for piece in &pieces {
        let stream_index = usize::from(piece.stream == Stream::Stderr);
        let mut add_record =
            |line: &str| records.push(LogRecord::of_stream(piece.at, piece.stream, line.to_owned()));
        if piece.start > page.end[stream_index] {
            // Output is missing before this piece, so the piece does not continue the incomplete line.
            page.gaps += 1;
            splitters[stream_index].finish(&mut add_record);
        }
        splitters[stream_index].push(&piece.bytes, add_record);
        page.end[stream_index] = piece.start + piece.bytes.len() as u64;
    }

    for (stream_index, stream) in [Stream::Stdout, Stream::Stderr].into_iter().enumerate() {
        let last_piece = pieces.iter().rfind(|piece| piece.stream == stream);
        if let Some(piece) = last_piece
            && is_idle
            && !page.has_more
        {
            splitters[stream_index]
                .finish(|line| records.push(LogRecord::of_stream(piece.at, stream, line.to_owned())));
        }
        // The next page begins with the incomplete line, if there is one.
        page.next[stream_index] = page.end[stream_index] - splitters[stream_index].partial().len() as u64;
    }
    if !records.is_empty() {
        let (request, job, try_no) = key;
        page.lines.push((Some(OutputOrigin::Try { request, job, try_no }), records));
    }
    Ok(page)
}
