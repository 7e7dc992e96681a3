//! Replaces a file atomically: writes it under another name, and renames it.

#![expect(clippy::missing_errors_doc, reason = "the errors are those of the file system")]

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

/// A file under a temporary name. Dropping it removes it.
///
/// The name is fixed, so that the next attempt removes what a crash has left. With random names, old keys and
/// partial backups would pile up.
#[derive(Debug)]
#[must_use]
pub struct DraftFile {
    pub file: File,
    path: PathBuf,
    mode: u32,
}

impl DraftFile {
    /// Replaces any file or symlink at `path`, and never writes through one. The umask applies to `mode`.
    pub fn create(path: PathBuf, mode: u32, content: &[u8]) -> io::Result<Self> {
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = File::options().write(true).create_new(true).mode(mode).open(&path)?;
        let mut draft = Self { file, path, mode };
        draft.file.write_all(content).map(|()| draft)
    }

    pub fn ignore_umask(self) -> io::Result<Self> {
        self.file.set_permissions(Permissions::from_mode(self.mode)).map(|()| self)
    }

    /// Syncs the content. Call it before [`Self::rename`], so that a power cut leaves the old content or the new one.
    pub fn sync(self) -> io::Result<Self> {
        self.file.sync_all().map(|()| self)
    }

    /// Replaces `target` without a sync. Fails if another draft has taken the temporary name.
    pub fn rename(self, target: &Path) -> io::Result<()> {
        if !is_at(&self.file, &self.path) {
            return Err(io::Error::other("another command has replaced it"));
        }
        fs::rename(&self.path, target)
    }

    /// Replaces `target` so that the new content survives a power cut.
    pub fn commit(self, target: &Path) -> io::Result<()> {
        self.sync()?.rename(target)?;
        let directory = target.parent().filter(|directory| !directory.as_os_str().is_empty());
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Drop for DraftFile {
    fn drop(&mut self) {
        if is_at(&self.file, &self.path) {
            // An error is harmless: the next `create` with this path removes the file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Whether the path leads to this open file.
pub fn is_at(file: &File, path: &Path) -> bool {
    let inode = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|found| (found.dev(), found.ino()));
    let file_inode = inode(file.metadata());
    file_inode.is_some() && file_inode == inode(fs::metadata(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_draft_replaces_the_file_and_none_is_left() {
        let directory = tempfile::tempdir().unwrap();
        let part = directory.path().join("part");
        let target = directory.path().join("target");
        let draft = |content| DraftFile::create(part.clone(), 0o666, content).unwrap();
        let first = draft(b"1");
        let second = draft(b"2");
        assert!(first.commit(&target).is_err() && !target.exists());
        second.ignore_umask().unwrap().commit(&target).unwrap();

        std::os::unix::fs::symlink(&target, &part).unwrap();
        drop(draft(b"3"));
        assert_eq!(fs::read(&target).unwrap(), b"2");
        assert_eq!(target.metadata().unwrap().mode() & 0o777, 0o666);
        assert!(!part.exists());
    }
}
