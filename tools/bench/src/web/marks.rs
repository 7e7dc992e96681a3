//! Files that servers leave in the directory of their version: `INDEX-PID` for each start. The file is empty
//! until its server crashes. The time of its last change is then that of the crash.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Write},
    path::Path,
    process,
    time::SystemTime,
};

use anyhow::Context;

/// The file of a running server.
pub(super) struct Mark(File);

impl Mark {
    pub(super) fn create_for_start(directory: &Path, index: u32) -> io::Result<Self> {
        File::create(directory.join(format!("{index}-{}", process::id()))).map(Self)
    }

    pub(super) fn note_crash(&self) -> io::Result<()> {
        (&self.0).write_all(b"crashed")
    }
}

/// The indexes that ever started a version, each with the times of its crashes in order.
pub(crate) struct Starts(BTreeMap<u32, Vec<SystemTime>>);

impl Starts {
    /// Reads the marker files in `directory`: one `INDEX-PID` for each start of a server. Returns the indexes that have
    /// started, each with the times of its crashes.
    pub(crate) fn read(directory: &Path) -> anyhow::Result<Self> {
        let mut starts: BTreeMap<u32, Vec<SystemTime>> = BTreeMap::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let (index, _) = name.split_once('-').context("a mark has no index in its name")?;
            let crashes = starts.entry(index.parse()?).or_default();
            let file = entry.metadata()?;
            // A server writes to its file only when it crashes.
            if file.len() > 0 {
                crashes.push(file.modified()?);
            }
        }
        for crashes in starts.values_mut() {
            crashes.sort_unstable();
        }
        Ok(Self(starts))
    }

    /// The number of indexes.
    pub(crate) fn indexes(&self) -> usize {
        self.0.len()
    }

    /// The time of the first crash that was the third of its index.
    pub(crate) fn third_crash(&self) -> Option<SystemTime> {
        self.0.values().filter_map(|crashes| crashes.get(2)).min().copied()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::scratch::Scratch;

    #[test]
    fn the_third_crash_of_one_index_counts() {
        let directory = Scratch::below(&std::env::temp_dir()).unwrap();
        let second = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        // The names of the marks, and the times of their crashes.
        for (name, crash) in [
            ("4-10", Some(1)),
            ("4-11", Some(9)),
            ("4-12", Some(5)),
            ("0-13", Some(2)),
            ("0-14", None),
            ("7-15", None),
        ] {
            let file = File::create(directory.path().join(name)).unwrap();
            if let Some(crash) = crash {
                Mark(file.try_clone().unwrap()).note_crash().unwrap();
                file.set_modified(second(crash)).unwrap();
            }
        }
        let starts = Starts::read(directory.path()).unwrap();
        assert_eq!((starts.indexes(), starts.third_crash()), (3, Some(second(9))));
    }
}
