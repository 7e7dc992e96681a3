//! Writes lines to an output.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Instant, SystemTime},
};

use super::{
    record::OutputRecord,
    segments::{self, Bounds},
};
use crate::forwarding::{ActiveOutput, ForwardingDirectory, MARK_EVERY};

/// The only writer of an instance's output files. It passes lines to the operating system at once and never syncs: the
/// last lines before a power cut are not worth that time.
#[derive(Debug)]
pub struct Writer {
    directory: PathBuf,
    bounds: Bounds,
    current: Segment,
    forwarding: Option<ForwardingDirectory>,
    marked_at: Option<Instant>,
}

/// The newest file.
#[derive(Debug)]
struct Segment {
    number: u64,
    file: File,
    bytes: u64,
    begun: SystemTime,
}

impl Writer {
    /// Continues after the existing lines. Ends a line that a crash has cut off, so that the next one is
    /// complete.
    ///
    /// # Errors
    /// The directory cannot be made, or its files cannot be written.
    pub fn open(directory: &Path, bounds: Bounds) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let number = segments::list(directory)?.last().copied().unwrap_or(1);
        let current = Segment::open(directory, number)?;
        Ok(Self { directory: directory.to_owned(), bounds, current, forwarding: None, marked_at: None })
    }

    /// While forwarding is on there, the writer announces its lines, and keeps unsent ones longer.
    #[must_use]
    pub fn forwarded_by(self, forwarding: Option<ForwardingDirectory>) -> Self {
        Self { forwarding, ..self }
    }

    /// Appends a record as one line, after rotating the file if necessary, and marks the output for forwarding.
    ///
    /// # Errors
    /// The line cannot be written, or not completely.
    pub fn append(&mut self, record: &OutputRecord) -> io::Result<()> {
        self.rotate_if_needed(SystemTime::now())?;
        let mut line = Vec::new();
        record.encode(&mut line);
        self.current.file.write_all(&line)?;
        self.current.bytes += line.len() as u64;
        self.mark();
        Ok(())
    }

    /// Marks the output as having lines to forward, at most once in [`MARK_EVERY`].
    fn mark(&mut self) {
        if self.marked_at.is_some_and(|at| at.elapsed() < MARK_EVERY) {
            return;
        }
        self.marked_at = Some(Instant::now());
        if let Some(forwarding) = &self.forwarding
            && let Some(output) = ActiveOutput::of_lines(&self.directory)
        {
            forwarding.mark(&output);
        }
    }

    /// Begins a new file if this one is full or old, and removes files beyond the bounds.
    fn rotate_if_needed(&mut self, now: SystemTime) -> io::Result<()> {
        let age = now.duration_since(self.current.begun).unwrap_or_default();
        let is_full = self.current.bytes >= self.bounds.segment_bytes;
        let is_old = self.current.bytes > 0 && age > self.bounds.age_max / 4;
        if is_full || is_old {
            self.current = Segment::open(&self.directory, self.current.number + 1)?;
            let forwarding = self.forwarding.as_ref().filter(|forwarding| forwarding.is_on());
            segments::trim(&self.directory, &self.bounds, now, forwarding)?;
        }
        Ok(())
    }
}

impl Segment {
    /// Opens or creates the file `number` for appending. Ends its last line if a crash has cut that off.
    fn open(directory: &Path, number: u64) -> io::Result<Self> {
        let path = segments::path(directory, number);
        let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
        let metadata = file.metadata()?;
        let bytes = metadata.len();
        if bytes > 0 && !fs::read(&path)?.ends_with(b"\n") {
            file.write_all(b"\n")?;
        }
        // Some file systems do not store when a file was made. The time of its last line stands in for it.
        let begun = metadata.created().or_else(|_| metadata.modified())?;
        Ok(Self { number, file, bytes, begun })
    }
}
