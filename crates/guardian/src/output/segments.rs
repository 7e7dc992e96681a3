//! The files of one output: `FOLDER/0000000001.log`, and a new one whenever the newest is full or old.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use capstan_os::Space;

use crate::forwarding::{ActiveOutput, ForwardingDirectory, SentPosition, ignore_missing};

/// The files that the output of one index keeps.
const SEGMENTS_MAX: usize = 10;
/// How long output stays after its last line.
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The most files of an output while they wait for the log collector, and the disk has room.
pub const UNSENT_SEGMENTS_MAX: usize = 256;

/// The rotation and retention limits of an instance's output files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// A file is full when it has this many bytes.
    pub segment_bytes: u64,
    /// The most files, including the newest.
    pub segments_max: usize,
    /// Older files may be removed. A file takes new lines for a quarter of this time, so that it gets old as
    /// a whole.
    pub age_max: Duration,
}

/// Files of 1 MiB, at most ten of them, and a week.
impl Default for Bounds {
    fn default() -> Self {
        Self { segment_bytes: 1024 * 1024, segments_max: SEGMENTS_MAX, age_max: AGE_MAX }
    }
}

/// The numbers of the files, oldest first; none if the directory is missing.
pub(super) fn list(directory: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut numbers = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

pub(super) fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}.log"))
}

/// Removes the oldest files while there are too many or they are too old, but never the newest. With `forwarding`
/// (`None` while it is off), keeps more of the unsent files if the disk has room, and counts the unsent lines that it
/// drops.
pub(super) fn trim(
    directory: &Path,
    bounds: &Bounds,
    now: SystemTime,
    forwarding: Option<&ForwardingDirectory>,
) -> io::Result<()> {
    let numbers = list(directory)?;
    let Some((_newest, closed)) = numbers.split_last() else { return Ok(()) };
    let sent = forwarding.map(|_| SentPosition::read(directory).unwrap_or_default());
    let unsent_max = if sent.is_some() && has_room(directory) { UNSENT_SEGMENTS_MAX } else { 0 };

    for (position, number) in closed.iter().enumerate() {
        let path = path(directory, *number);
        let is_unsent = sent.is_some_and(|SentPosition { place: [sent_file, _], .. }| *number >= sent_file);
        let files_max = if is_unsent { unsent_max.max(bounds.segments_max) } else { bounds.segments_max };
        let is_old = || {
            let written = fs::metadata(&path)?.modified()?;
            io::Result::Ok(now.duration_since(written).is_ok_and(|age| age > bounds.age_max))
        };
        let files_left = numbers.len() - position;
        if files_left <= files_max && !is_old()? {
            break;
        }

        if let Some((forwarding, sent)) = forwarding.zip(sent) {
            forwarding.note_dropped(unsent_lines(directory, *number, sent)?);
        }
        fs::remove_file(&path)?;
    }
    Ok(())
}

/// Whether the disk has room to keep unsent lines. They are dropped well before the node refuses writes.
fn has_room(directory: &Path) -> bool {
    Space::at(directory).is_ok_and(|disk| disk.free > 3 * disk.reserve())
}

/// Counts the lines of the file `number` that come after the position `sent`.
fn unsent_lines(directory: &Path, number: u64, sent: SentPosition) -> io::Result<u64> {
    let [sent_file, sent_offset] = sent.place;
    if number < sent_file {
        return Ok(0);
    }
    let bytes = fs::read(path(directory, number))?;
    let start = if number == sent_file { usize::try_from(sent_offset).unwrap_or(usize::MAX) } else { 0 };
    Ok(bytes.iter().skip(start).filter(|byte| **byte == b'\n').count() as u64)
}

/// Removes the outputs below `root` that have no line younger than `age_max`. `root` has a directory for each
/// LRP, with a directory for each index. It counts the lines that the log collector still lacks. Blocks.
///
/// # Errors
/// A file or directory cannot be read or removed. A missing `root` is not an error.
pub fn remove_old(root: &Path, age_max: Duration, forwarding: &ForwardingDirectory) -> io::Result<()> {
    let now = SystemTime::now();
    let unsent_outputs = ignore_missing(forwarding.marked())?;
    for lrp_directory in directories(root)? {
        for output_directory in directories(&lrp_directory)? {
            let last_file = list(&output_directory)?.last().map(|number| path(&output_directory, *number));
            let last_written = fs::metadata(last_file.as_ref().unwrap_or(&output_directory))?.modified()?;
            if now.duration_since(last_written).is_ok_and(|age| age > age_max) {
                let has_unsent_lines = ActiveOutput::of_lines(&output_directory)
                    .is_some_and(|output| unsent_outputs.contains(&output));
                if has_unsent_lines {
                    let sent = SentPosition::read(&output_directory).unwrap_or_default();
                    for number in list(&output_directory)? {
                        forwarding.note_dropped(unsent_lines(&output_directory, number, sent)?);
                    }
                }
                fs::remove_dir_all(&output_directory)?;
            }
        }
        if directories(&lrp_directory)?.is_empty() {
            fs::remove_dir(&lrp_directory)?;
        }
    }
    Ok(())
}

fn directories(root: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries.map(|entry| Ok(entry?.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outputs_without_new_lines_are_removed() {
        let root = tempfile::tempdir().unwrap();
        for output in ["a/0", "a/1", "b/0"] {
            fs::create_dir_all(root.path().join(output)).unwrap();
            fs::write(path(&root.path().join(output), 1), "").unwrap();
        }
        let long_ago = SystemTime::now() - Duration::from_secs(1_000);
        for output in ["a/0", "b/0"] {
            let file = fs::File::options().append(true).open(path(&root.path().join(output), 1)).unwrap();
            file.set_modified(long_ago).unwrap();
        }
        let forwarding = ForwardingDirectory::of(root.path());
        remove_old(root.path(), Duration::from_secs(500), &forwarding).unwrap();
        let left = ["a/0", "a/1", "b"].map(|output| root.path().join(output).exists());
        assert_eq!(left, [false, true, false]);
        remove_old(&root.path().join("missing"), Duration::ZERO, &forwarding).unwrap();
    }
}
