//! Writes logs, and keeps them within their bounds. It never syncs: the last lines before a power cut are not worth
//! that time. Output that cannot be written is dropped, and readers see a gap.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    mem,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use capstan_os::Space;

use super::{LogDirectory, LogKey, entries, segment};
use crate::{forwarding::ignore_missing, log::log_line, output::Stream, protocol::OutputPiece};

/// A longer stream loses its middle. At least half of this stays at each end.
const LOG_BYTES_MAX: u64 = 100 * 1024 * 1024;
/// The number of segments of such a stream.
const SEGMENTS: u64 = 100;

/// Writes the output logs of jobs to disk, and keeps them within their size limits.
#[derive(Debug)]
pub(super) struct LogStore {
    directory: LogDirectory,
    pub(super) stream_bytes_max: u64,
    budget: u64,
    /// The bytes that may be written before the logs are measured again.
    room: u64,
    /// For each log of a running try, the offsets of the segments that its streams append to.
    open: BTreeMap<PathBuf, [Option<u64>; 2]>,
    is_failing: bool,
}

impl LogStore {
    /// Creates a store with an unlimited budget, which applies until the node sets one.
    pub(super) fn new(directory: LogDirectory) -> Self {
        let budget = u64::MAX;
        let open = BTreeMap::new();
        Self { directory, stream_bytes_max: LOG_BYTES_MAX, budget, room: 0, open, is_failing: false }
    }

    pub(super) fn set_budget(&mut self, bytes: u64) {
        self.budget = bytes;
        self.room = 0;
    }

    /// Removes an older log of this name. A cluster that was restored from a backup may repeat a try.
    pub(super) fn begin(&self, key: LogKey) {
        let _ = fs::remove_dir_all(self.directory.path_of(key));
    }

    /// Appends the next pieces of a try.
    pub(super) fn append(&mut self, key: LogKey, pieces: &[OutputPiece]) {
        let log = self.directory.path_of(key);
        for same_stream in pieces.chunk_by(|one, next| one.stream == next.stream) {
            let written = self.write(&log, same_stream);
            // Only the first of consecutive failures is logged.
            let was_failing = mem::replace(&mut self.is_failing, written.is_err());
            if !was_failing && let Err(error) = written {
                log_line(format_args!("cannot write output to {}: {error}", log.display()));
            }
        }
    }

    /// Notes the end of a try. From now on its log may be evicted.
    pub(super) fn close(&mut self, key: LogKey) {
        self.open.remove(&self.directory.path_of(key));
    }

    /// Appends consecutive pieces of one stream to its current segment, or to a new one if that is full. `pieces` must
    /// not be empty.
    fn write(&mut self, log: &Path, pieces: &[OutputPiece]) -> io::Result<()> {
        let stream = pieces[0].stream;
        let offset = pieces[0].start;
        let records = segment::encode(pieces);

        // Only a successful write restores the current segment. After a failure, the next write begins a new one.
        let current = self.current_segment(log, stream).take();
        let segment_bytes_max = self.stream_bytes_max / SEGMENTS;
        let start = current.filter(|start| offset - start < segment_bytes_max).unwrap_or(offset);
        let is_new = start == offset;
        if is_new {
            DirBuilder::new().recursive(true).mode(0o700).create(log)?;
            self.cut_middle(log, stream, offset)?;
        }

        self.reserve(records.len() as u64)?;
        let path = segment::path(log, stream, start);
        OpenOptions::new().append(true).create_new(is_new).open(path)?.write_all(&records)?;
        *self.current_segment(log, stream) = Some(start);
        Ok(())
    }

    /// The offset of the segment that a stream appends to.
    fn current_segment(&mut self, log: &Path, stream: Stream) -> &mut Option<u64> {
        &mut self.open.entry(log.to_owned()).or_default()[usize::from(stream == Stream::Stderr)]
    }

    /// Removes the segments in the middle of a stream of `length` bytes, and returns their size to the budget. Keeps
    /// half of `stream_bytes_max` at each end.
    fn cut_middle(&mut self, log: &Path, stream: Stream, length: u64) -> io::Result<()> {
        let half = self.stream_bytes_max / 2;
        for pair in segment::list(log, stream)?.windows(2) {
            let start = pair[0];
            let end = pair[1];
            if start >= half && end <= length.saturating_sub(half) {
                let path = segment::path(log, stream, start);
                let bytes = fs::metadata(&path)?.len();
                fs::remove_file(path)?;
                self.room = self.room.saturating_add(bytes);
            }
        }
        Ok(())
    }

    /// Charges `bytes` to the budget for logs. If the budget or the disk has too little room, first evicts the oldest
    /// logs of tries that have ended.
    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        let disk = Space::at(&self.directory.0)?;
        // Evict logs at twice the disk reserve, well before the node refuses writes.
        let free_min = 2 * disk.reserve();
        let available = self.room.min(disk.free.saturating_sub(free_min));
        if bytes > available {
            let logs = self.measure()?;
            let mut used: u64 = logs.iter().map(|(_, log_bytes, _)| log_bytes).sum();
            let limit = self.budget.min(disk.free.saturating_add(used).saturating_sub(free_min));
            // Free at least a tenth of the limit, because measuring reads every directory and should be rare.
            let target = limit.saturating_sub(bytes.max(limit / 10));
            for (_, log_bytes, log) in logs {
                if used > target && !self.open.contains_key(&log) {
                    ignore_missing(fs::remove_dir_all(log))?;
                    used -= log_bytes;
                }
            }
            self.room = limit.saturating_sub(used);
        }

        let full = || io::Error::other("the disk is nearly full, or running tries use all of jobs.logs_max");
        self.room = self.room.checked_sub(bytes).ok_or_else(full)?;
        Ok(())
    }

    /// The time of the last write, the size and the path of each log; the oldest first.
    fn measure(&self) -> io::Result<Vec<(Option<SystemTime>, u64, PathBuf)>> {
        let mut logs = Vec::new();
        for log in entries(&self.directory.0)? {
            // An entry such as `lost+found` must not stop all logs.
            let Ok(files) = entries(&log.path()) else { continue };
            let files: Vec<_> = files.iter().filter_map(|file| file.metadata().ok()).collect();
            let written = files.iter().filter_map(|file| file.modified().ok()).max();
            logs.push((written, files.iter().map(fs::Metadata::len).sum::<u64>(), log.path()));
        }
        logs.sort();
        Ok(logs)
    }
}
