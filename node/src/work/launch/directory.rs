//! The directory with the files of a step.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use rustix::{fs::Mode, process::umask};

use super::{JobLaunch, WORK_DIRECTORY};

/// A guard that sets the umask of this process until it is dropped.
pub(super) struct Umask(Mode);

impl Umask {
    /// For the files that a step gets. In an image, other users must read them. No other user of the machine can enter
    /// the directory of a step.
    pub(super) const OF_IMAGES: u32 = 0o022;

    pub(super) fn set(mask: u32) -> Self {
        Self(umask(Mode::from_raw_mode(mask)))
    }
}

impl Drop for Umask {
    fn drop(&mut self) {
        umask(self.0);
    }
}

/// Why a step has no directory to run in.
#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error("cannot write the files of the step: {0}")]
    Write(io::Error),
    #[error("an earlier step has deleted or replaced the workspace, or removed its permissions")]
    WorkspaceLost,
    #[error(transparent)]
    Volume(io::Error),
    #[error("dir: there is no directory {0}")]
    Missing(String),
}

/// Creates the top directory of a step with its files, unless an earlier step of the workspace has done so, and
/// returns its path. Links the volumes into it for a step without a container.
pub(super) fn prepare_top(launch: &JobLaunch, scratch: &Path) -> Result<PathBuf, DirectoryError> {
    let top = launch.workspace.as_ref().map_or(scratch, Path::new).join(WORK_DIRECTORY);
    // This marker file tells a workspace whose files a step has deleted from a new one.
    let used_marker = launch.workspace.as_ref().map(|workspace| Path::new(workspace).join("used"));
    if !used_marker.as_deref().is_some_and(Path::exists) {
        // Steps of a workspace may start side by side. The first complete directory wins.
        let new = scratch.join("new");
        write_files(launch, &new).map_err(DirectoryError::Write)?;
        rename_new(&new, &top).map_err(DirectoryError::Write)?;
        if let Some(used_marker) = used_marker {
            fs::write(used_marker, "").map_err(DirectoryError::Write)?;
        }
    }

    // Looking up `.` also fails if a step has removed the permission to enter the directory.
    if top.is_symlink() || !top.join(".").is_dir() {
        return Err(DirectoryError::WorkspaceLost);
    }
    if launch.container.is_none() {
        super::volumes::link(&launch.volumes, &top).map_err(DirectoryError::Volume)?;
    }
    Ok(top)
}

/// Creates a directory with the files of the job.
fn write_files(launch: &JobLaunch, directory: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    for (path, text) in &launch.files {
        let is_script = text.starts_with("#!") || path.ends_with(".sh");
        let mode = if is_script { 0o755 } else { 0o644 };
        let path = directory.join(&**path);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
    }
    Ok(())
}

/// Returns the working directory of a step: `dir` below `top`, or else `top`. Fails if it is known to be missing.
pub(super) fn working_directory(launch: &JobLaunch, top: &Path) -> Result<PathBuf, DirectoryError> {
    let directory = launch.dir.as_ref().map_or(top.to_owned(), |dir| top.join(dir));
    let may_exist = match directory.metadata() {
        Ok(metadata) => metadata.is_dir(),
        // Another container may own the directories above it.
        Err(error) => launch.owns_workspace && error.kind() == io::ErrorKind::PermissionDenied,
    };
    if !may_exist {
        return Err(DirectoryError::Missing(launch.dir.as_deref().unwrap_or(".").to_owned()));
    }
    Ok(directory)
}

/// Renames a directory, unless the target exists. A plain rename would replace an empty one.
pub(super) fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        Ok(()) | Err(nix::errno::Errno::EEXIST) => Ok(()),
        // Some file systems lack the flag.
        Err(_) => fs::rename(from, to).or_else(|error| if to.is_dir() { Ok(()) } else { Err(error) }),
    }
}
