//! The files, variables and images of a `compose` step. A server reads them with its own rights, so no path may leave them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use capstan_client::Image;

use super::{Disk, Entry, LocalDisk, Variables};

/// The directory, variables and images with which a `compose` step loads a stack.
#[derive(Debug, Default)]
pub(crate) struct StepFiles {
    /// Canonical.
    pub(crate) top: PathBuf,
    pub(crate) dir: PathBuf,
    pub(crate) variables: Variables,
    /// By service.
    pub(crate) images: BTreeMap<String, Image>,
    /// The paths that the stack has used.
    pub(crate) used: Mutex<BTreeSet<PathBuf>>,
}

impl StepFiles {
    /// Tells the packer whether to include `path` in the archive of the step's files. Returns `Some(true)` if the
    /// loader has read `path` or something below it, and otherwise `None`.
    pub(crate) fn select(&self, path: &Path) -> Option<bool> {
        let used = self.used();
        let path = self.top.join(path);
        // The paths below it follow it directly in the sorted set.
        let first_at_or_after = used.range(path.clone()..).next();
        let is_used = first_at_or_after.is_some_and(|other| other.starts_with(&path));
        is_used.then_some(true)
    }

    /// Resolves the symlinks of a path, and notes it as used. Fails if it leads outside `top`.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let outside = || io::Error::other("it is outside the files of the step");
        if !path.starts_with(&self.top) {
            return Err(outside());
        }
        let real = path.canonicalize()?;
        if !real.starts_with(&self.top) {
            return Err(outside());
        }
        self.used().insert(real.clone());
        self.use_links(path)?;
        Ok(real)
    }

    /// Marks all symlinks on the way to `path` as used, including those on the way to their targets.
    fn use_links(&self, path: &Path) -> io::Result<()> {
        for link in path.ancestors().filter(|above| above.is_symlink()) {
            let Some((parent, name)) = link.parent().zip(link.file_name()) else { continue };
            let is_new = self.used().insert(parent.canonicalize()?.join(name));
            if is_new {
                self.use_links(parent.join(fs::read_link(link)?).components().as_path())?;
            }
        }
        Ok(())
    }

    fn used(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Disk for StepFiles {
    fn entry(&self, path: &Path) -> io::Result<Entry> {
        Ok(match LocalDisk.entry(&self.resolve(path)?)? {
            Entry::File { mode } => Entry::File { mode: with_group_access_for_others(mode) },
            other => other,
        })
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        LocalDisk.read(&self.resolve(path)?)
    }

    fn list(&self, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
        self.resolve(directory)?;
        LocalDisk.list(directory)
    }

    fn access(&self, path: &Path) -> Option<(u32, u32, u32)> {
        LocalDisk
            .access(&self.resolve(path).ok()?)
            .map(|(uid, gid, mode)| (uid, gid, with_group_access_for_others(mode)))
    }
}

/// Gives others the read and execute permissions of the group. Steps run with the umask 027, but their checkouts must
/// give the same manifests as those of people.
fn with_group_access_for_others(mode: u32) -> u32 {
    mode | ((mode >> 3) & 0o5)
}
