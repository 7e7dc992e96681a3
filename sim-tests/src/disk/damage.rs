//! Damaged data: flipped bits, lost files, and older copies of a directory.

use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};

use super::{SimDisk, files::Files};

/// The engine of the log.
const LOG: &str = "log";
/// The directory with the engines of the state.
const STATE: &str = "state";
const SNAPSHOTS: &str = "snapshots";

/// The place of a flipped bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Flips {
    /// An entry, the vote, or another value of the log. The store's own checksum detects it.
    Log,
    /// A row of the state. RocksDB's block checksum detects it when the row is read.
    State,
    /// A file of a snapshot, or its manifest.
    Snapshot,
}

/// A copy of a data directory.
pub struct DiskCopy(Files);

impl SimDisk {
    /// Flips one bit. Its place follows from `choice`. Returns whether there was data to damage.
    pub fn flip(&self, flips: Flips, choice: u64) -> bool {
        let state = &mut *self.lock();
        let mut rng = SmallRng::seed_from_u64(choice);
        match flips {
            Flips::Log => state.files.store(LOG).is_ok_and(|log| log.flip(&mut rng)),
            Flips::State => {
                let engines = state.files.stores_below(STATE);
                let Some(path) = pick(&engines, &mut rng) else { return false };
                state.files.store(path).is_ok_and(|engine| engine.make_row_unreadable(&mut rng))
            }
            Flips::Snapshot => {
                let files = state.files.files_below(SNAPSHOTS);
                let Some(path) = pick(&files, &mut rng) else { return false };
                state.files.flip(path, &mut rng)
            }
        }
    }

    /// Flips one bit of a file in a directory, if it has any.
    pub(crate) fn flip_below(&self, directory: &str, rng: &mut SmallRng) {
        let files = &mut self.lock().files;
        if let Some(path) = pick(&files.files_below(directory), rng) {
            files.flip(path, rng);
        }
    }

    /// Whether a flipped bit is still somewhere in the state or in a snapshot.
    pub fn is_damaged(&self) -> bool {
        self.lock().files.is_damaged()
    }

    /// Loses one file, or all rows of an engine; `choice` decides which. Returns its path. The node must be
    /// down.
    pub fn lose_one(&self, choice: u64) -> Option<String> {
        let state = &mut *self.lock();
        let mut all = state.files.files_below("");
        all.extend(state.files.stores_below(""));
        let lost = pick(&all, &mut SmallRng::seed_from_u64(choice))?.clone();
        state.files.lose(&lost);
        Some(lost)
    }

    /// Removes all data, as a new file system would. The node must be down.
    pub fn wipe(&self) {
        self.lock().files = Files::new();
    }

    /// Copies the data that a power cut at this moment would leave.
    pub fn copy(&self) -> DiskCopy {
        let state = &mut *self.lock();
        let mut files = state.files.clone();
        files.lose_unsynced(&mut state.rng);
        DiskCopy(files)
    }

    /// Replaces all data with the copy. The node must be down.
    pub fn restore(&self, copy: DiskCopy) {
        self.lock().files = copy.0;
    }

    /// Replaces the state with that of the copy, and keeps log and snapshots. The node must be down.
    pub fn restore_state(&self, copy: &DiskCopy) {
        self.lock().files.replace_dir_from(STATE, &copy.0);
    }
}

fn pick<'a>(paths: &'a [String], rng: &mut SmallRng) -> Option<&'a String> {
    (!paths.is_empty()).then(|| &paths[rng.random_range(0..paths.len())])
}

/// Flips one bit, if there are any bytes.
pub(crate) fn flipped(bytes: &[u8], rng: &mut SmallRng) -> Bytes {
    let mut bytes = bytes.to_vec();
    if !bytes.is_empty() {
        let at = rng.random_range(0..bytes.len());
        bytes[at] ^= 1 << rng.random_range(0..8);
    }
    bytes.into()
}
