//! The speed of the disk without Capstan.

use std::{
    fs::OpenOptions,
    io::Write,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::Context;

/// About the size of a small batch in the log.
const APPEND_BYTES: usize = 512;

/// Appends to a file under `directory` and calls `fdatasync`, in a loop. Returns the rounds per second.
pub(crate) fn fsyncs_per_second(directory: &Path, during: Duration) -> anyhow::Result<f64> {
    let path = directory.join("fsync-probe");
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&path)
        .with_context(|| format!("cannot write {}", path.display()))?;
    let begun = Instant::now();
    let mut syncs = 0_u32;
    while begun.elapsed() < during {
        file.write_all(&[b'x'; APPEND_BYTES])?;
        file.sync_data()?;
        syncs += 1;
    }
    let rate = f64::from(syncs) / begun.elapsed().as_secs_f64();
    std::fs::remove_file(&path)?;
    Ok(rate)
}
