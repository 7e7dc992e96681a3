//! Plans that once failed, one in each file. A seed alone does not last, because it means another run as soon
//! as the code changes.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context;

use crate::plan::Plan;

/// The directory that comes with the simulator.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus")
}

/// Reads all plans in a directory, in the order of the file names. Fails if one cannot be read or is not a plan.
pub fn read(directory: &Path) -> anyhow::Result<Vec<(PathBuf, Plan)>> {
    let entries = fs::read_dir(directory).with_context(|| format!("read {}", directory.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<anyhow::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "ron"));
    paths.sort_unstable();
    paths.into_iter().map(|path| Ok((path.clone(), Plan::read(&path)?))).collect()
}
