//! The files through which the guardian, which writes output, works with the node, which forwards it (ADR 79).
//!
//! | file | written by | means |
//! |---|---|---|
//! | `forwarding/` | the node | forwarding is on |
//! | `forwarding/active/NAME` | the guardian | this output may have lines that the node has not sent |
//! | `forwarding/dropped` | both | lines that were deleted before they were sent, as numbers to add up |
//! | `forwarded`, beside an output | the node | the position up to which the collector has that output |
//!
//! Nothing is synced. After a power cut, the node sends some lines again.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_base::time::Timestamp;

use crate::log::log_line;

/// A writer marks its output as active at most this often.
pub const MARK_EVERY: Duration = Duration::from_secs(1);
/// Separates the parts of an output's path in the name of its mark.
const SEPARATOR: char = '+';
/// The first part of the marks of tries. No LRP has this name.
const TRIES: &str = ".tries";
const POSITION_FILE: &str = "forwarded";

/// The directory `forwarding` of a data directory. All methods block.
#[derive(Debug, Clone)]
pub struct ForwardingDirectory(PathBuf);

/// An output that may have unsent lines.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ActiveOutput {
    /// Files of lines, in `GROUP/NAME` below the directory of outputs.
    Lines { group: String, name: String },
    /// The log of a try, by the name of its directory.
    Try(String),
}

/// How far an output has been sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SentPosition {
    /// The time at which the forwarding began. A position from an earlier period does not count.
    pub period: Timestamp,
    /// A file and an offset in it, or the offsets in both streams of a try.
    pub place: [u64; 2],
}

impl ForwardingDirectory {
    pub fn of(data: &Path) -> Self {
        Self(data.join("forwarding"))
    }

    pub fn is_on(&self) -> bool {
        self.active().exists()
    }

    /// Turns forwarding on unless it is, and returns the time since which it has been.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn turn_on(&self, now: Timestamp) -> io::Result<Timestamp> {
        fs::create_dir_all(self.active())?;
        let since_path = self.0.join("since");
        if let Some(since) = fs::read_to_string(&since_path).ok().and_then(|text| text.parse().ok()) {
            return Ok(Timestamp(since));
        }
        let mut file = File::create(since_path)?;
        file.write_all(now.0.to_string().as_bytes())?;
        // If a power cut lost the file, the next call would store a later time, and the node would skip lines.
        file.sync_all()?;
        Ok(now)
    }

    /// # Errors
    /// The directory cannot be removed.
    pub fn turn_off(&self) -> io::Result<()> {
        ignore_missing(fs::remove_dir_all(&self.0))
    }

    /// Marks an output as having unsent lines. Call it after a write. It does nothing while forwarding is off.
    pub fn mark(&self, output: &ActiveOutput) {
        let path = self.active().join(output.file_name());
        let created = OpenOptions::new().create(true).append(true).open(&path).map(drop);
        if let Err(error) = ignore_missing(created) {
            log_line(format_args!("cannot create {}: {error}", path.display()));
        }
    }

    /// # Errors
    /// The mark cannot be removed.
    pub fn unmark(&self, output: &ActiveOutput) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.active().join(output.file_name())))
    }

    /// Returns the outputs that are marked as having unsent lines.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn marked(&self) -> io::Result<Vec<ActiveOutput>> {
        let mut marked = Vec::new();
        for entry in fs::read_dir(self.active())? {
            marked.extend(entry?.file_name().to_str().and_then(ActiveOutput::from_file_name));
        }
        Ok(marked)
    }

    /// Counts lines that the collector will never get.
    pub fn note_dropped(&self, lines: u64) {
        if lines == 0 {
            return;
        }
        let opened = OpenOptions::new().create(true).append(true).open(self.0.join("dropped"));
        let written = opened.and_then(|mut file| file.write_all(format!("{lines}\n").as_bytes()));
        if let Err(error) = ignore_missing(written) {
            log_line(format_args!("cannot count {lines} lines that were not forwarded: {error}"));
        }
    }

    /// Returns the number of dropped lines that the previous call set aside, and sets aside those counted since.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn take_dropped(&self) -> io::Result<u64> {
        // A writer may still have the renamed file open, so only the next call reads it.
        let taken = self.0.join("dropped-before");
        let text = ignore_missing(fs::read_to_string(&taken))?;
        ignore_missing(fs::remove_file(&taken))?;
        ignore_missing(fs::rename(self.0.join("dropped"), &taken))?;
        Ok(text.lines().filter_map(|line| line.parse::<u64>().ok()).sum())
    }

    /// A file in which the node keeps a note for as long as forwarding is on.
    pub fn note_path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    fn active(&self) -> PathBuf {
        self.0.join("active")
    }
}

impl ActiveOutput {
    /// `None` if the path has fewer than two parts.
    pub fn of_lines(directory: &Path) -> Option<Self> {
        let name_of = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
        Some(Self::Lines { group: name_of(directory.parent()?)?, name: name_of(directory)? })
    }

    fn file_name(&self) -> String {
        match self {
            Self::Lines { group, name } => format!("{group}{SEPARATOR}{name}"),
            Self::Try(name) => format!("{TRIES}{SEPARATOR}{name}"),
        }
    }

    fn from_file_name(file_name: &str) -> Option<Self> {
        Some(match file_name.split_once(SEPARATOR)? {
            (TRIES, name) => Self::Try(name.to_owned()),
            (group, name) => Self::Lines { group: group.to_owned(), name: name.to_owned() },
        })
    }
}

impl SentPosition {
    /// Reads how far the output in the directory `output` has been sent. Returns `None` if nothing was sent yet, or the
    /// position file is damaged.
    pub fn read(output: &Path) -> Option<Self> {
        let text = fs::read_to_string(output.join(POSITION_FILE)).ok()?;
        let mut numbers = text.split_whitespace().map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        Some(Self { period: Timestamp(next()?), place: [next()?, next()?] })
    }

    /// Stores the position in the directory `output`. Overwrites the file in place with numbers of a fixed width, so
    /// that it also works on a full disk.
    ///
    /// # Errors
    /// The file cannot be written. An output that was removed needs none.
    pub fn write(&self, output: &Path) -> io::Result<()> {
        let [first, second] = self.place;
        let text = format!("{:020} {first:020} {second:020}\n", self.period.0);
        let file =
            OpenOptions::new().create(true).write(true).truncate(false).open(output.join(POSITION_FILE));
        ignore_missing(file.and_then(|file| file.write_all_at(text.as_bytes(), 0)))
    }
}

/// Turns `NotFound` into the default value. A file may vanish at any time, because both the guardian and the node
/// remove files.
pub(crate) fn ignore_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}
