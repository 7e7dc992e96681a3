//! A temporary directory for the data of one run.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

/// A database that closes in the background may write into the directory while it is being removed.
const ATTEMPTS: u32 = 20;
const PAUSE: Duration = Duration::from_millis(100);

/// Removes the directory and its contents when dropped.
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Makes a new directory below `parent`.
    pub(crate) fn below(parent: &Path) -> io::Result<Self> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        fs::create_dir_all(parent)?;
        let path = parent.canonicalize()?.join(format!("capstan-bench-{}-{number}", process::id()));
        fs::create_dir(&path)?;
        Ok(Self(path))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // The removal may fail while a database that closes in the background still writes into the directory.
        for attempt in 1..=ATTEMPTS {
            match fs::remove_dir_all(&self.0) {
                Ok(()) => return,
                Err(_) if attempt < ATTEMPTS => thread::sleep(PAUSE),
                Err(error) => eprintln!("bench: cannot remove {}: {error}", self.0.display()),
            }
        }
    }
}
