//! Replaces a file that other programs read.

use std::{
    ffi::OsString,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::{MetadataExt, fchown},
    path::{Path, PathBuf},
};

use capstan_os::DraftFile;

const READABLE_BY_ALL: u32 = 0o004;

/// Replaces the content of a file, so that readers see the old or the new one as a whole. The file keeps its
/// mode, and its owner and group as far as this user may set them. Returns whether the content has changed.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<bool> {
    let path = resolve_symlinks(path)?;
    let before = match path.metadata() {
        Ok(before) if !before.is_file() => return Err(io::Error::other("it is not a regular file")),
        Ok(before) => Some(before),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if before.is_some() && fs::read(&path)? == text.as_bytes() {
        return Ok(false);
    }
    let draft = DraftFile::create(temporary_path(&path), 0o666, text.as_bytes())?;
    if let Some(before) = before {
        copy_access(&before, &draft.file)?;
    }
    draft.sync()?.rename(&path).map(|()| true)
}

/// Returns the target of a symlink, so that replacing the file keeps the link. The target need not exist yet. A missing
/// path that is not a link is returned as it is.
fn resolve_symlinks(path: &Path) -> io::Result<PathBuf> {
    match path.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(match path.read_link() {
            Ok(target) => path.parent().unwrap_or(Path::new("")).join(target),
            Err(_) => path.to_owned(),
        }),
        resolved => resolved,
    }
}

/// Gives a file the owner, the group and the mode of another one.
fn copy_access(like: &Metadata, file: &File) -> io::Result<()> {
    // Owners can choose among their groups, and only root can give a file away.
    let group_change = fchown(file, None, Some(like.gid()));
    if like.mode() & READABLE_BY_ALL == 0 {
        // The group may be what lets the proxy read the file, so it must not change.
        group_change?;
    }
    let _ = fchown(file, Some(like.uid()), None);
    file.set_permissions(like.permissions())
}

/// Returns the path under which a file is written until it is complete. The suffix keeps include patterns such as
/// `*.conf` from matching it.
fn temporary_path(path: &Path) -> PathBuf {
    let mut part = OsString::from(path);
    part.push(".part");
    part.into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_file_keeps_its_mode_and_a_link_its_target() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("web.conf");
        let link = directory.path().join("link");
        assert!(replace(&file, "a").unwrap());
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        symlink(&file, &link).unwrap();
        fs::write(temporary_path(&file), "left over").unwrap();
        assert!(replace(&link, "b").unwrap());
        assert_eq!(fs::read_to_string(&file).unwrap(), "b");
        assert_eq!(file.metadata().unwrap().mode() & 0o777, 0o640);
        assert!(link.is_symlink() && !temporary_path(&file).exists());

        let missing = directory.path().join("api.conf");
        let early = directory.path().join("early");
        symlink("api.conf", &early).unwrap();
        assert!(replace(&early, "c").unwrap());
        assert!(early.is_symlink() && fs::read_to_string(missing).unwrap() == "c");

        let inode = file.metadata().unwrap().ino();
        assert!(!replace(&file, "b").unwrap());
        assert_eq!(file.metadata().unwrap().ino(), inode, "the same content leaves the file alone");
        assert!(replace(directory.path(), "b").is_err());
        assert!(replace(&directory.path().join("none/web.conf"), "b").is_err());
    }
}
