//! The scratch directory of a registered process: `jobs/KEY` in the work directory, or in the data directory if
//! work is not isolated.
//!
//! The keeper makes it, and removes it if it stays empty. Otherwise the node reads and removes it. So the
//! guardian never waits for a disk.

use std::{
    ffi::OsString,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use capstan_os::path_of;
use nix::fcntl::OFlag;

use crate::{clock::BootTime, protocol::key::ProcessKey};

pub(crate) const RESULT: &str = "result";
const STATUS: &str = "status";

/// The directory of all scratch directories.
pub fn root(data: &Path) -> PathBuf {
    data.join("jobs")
}

/// The directory from which tries move their caches into their scratch directories.
pub fn caches(data: &Path) -> PathBuf {
    data.join("caches")
}

/// Removes all scratch directories. No job may run. Each incarnation numbers its calls from 1, so it would find
/// the results of another one.
pub(crate) fn remove_all(data: &Path) -> io::Result<()> {
    let jobs = root(data);
    match remove_tree(&jobs) {
        // A killed container leaves files of other users. They must not keep the node from starting,
        // so their directories are only renamed.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let leftovers = fs::read_dir(&jobs)?.collect::<io::Result<Vec<_>>>()?;
            for (number, entry) in leftovers.iter().enumerate() {
                fs::rename(entry.path(), jobs.join(format!("ended-{}-{number}", BootTime::now().0)))?;
            }
            Ok(())
        }
        removed => removed,
    }
}

/// Removes a directory that work has written to. It may be missing.
///
/// Unlike [`fs::remove_dir_all`], this needs neither stack nor a descriptor for each level, so no depth
/// crashes the caller. It also removes read-only directories. It follows no symlink, even if other work
/// replaces a directory meanwhile, because it names each file relative to an open directory.
///
/// # Errors
/// A file cannot be removed.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    /// A directory on the way down, with the entries that are left in it.
    struct Level {
        name: OsString,
        id: (u64, u64),
        remaining: Vec<OsString>,
    }
    let id_of = |directory: &File| directory.metadata().map(|metadata| (metadata.dev(), metadata.ino()));
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
    let (parent_path, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut current_directory = match File::open(parent_path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };

    let mut level =
        Level { name: OsString::new(), id: id_of(&current_directory)?, remaining: vec![name.to_owned()] };
    let mut levels_above = Vec::new();
    loop {
        if let Some(name) = level.remaining.pop() {
            // Unlink the next entry, or descend into it if it is a directory.
            let entry = path_of(&current_directory).join(&name);
            match fs::remove_file(&entry) {
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => {}
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => continue,
            }
            current_directory = File::options().read(true).custom_flags(flags.bits()).open(entry)?;
            // If this fails and was needed, the next removal reports it.
            let _ = current_directory.set_permissions(Permissions::from_mode(0o700));
            let remaining = fs::read_dir(path_of(&current_directory))?.map(|entry| Ok(entry?.file_name()));
            let child_level = Level {
                name,
                id: id_of(&current_directory)?,
                remaining: remaining.collect::<io::Result<_>>()?,
            };
            levels_above.push(std::mem::replace(&mut level, child_level));
        } else {
            // The directory is empty: go up, and remove it.
            let Some(parent_level) = levels_above.pop() else { return Ok(()) };
            let parent = File::open(path_of(&current_directory).join(".."))?;
            // Keep the emptied directory open during its removal, for the reason given at `hold`.
            let _emptied = std::mem::replace(&mut current_directory, parent);
            if id_of(&current_directory)? != parent_level.id {
                return Err(io::Error::other("a directory was moved during its removal"));
            }
            fs::remove_dir(path_of(&current_directory).join(&level.name))?;
            level = parent_level;
        }
    }
}

/// Keeps a directory open during its removal. Otherwise the kernel frees its blocks while it locks the parent, and
/// all jobs that start or end meanwhile wait for the disk.
pub(crate) fn hold(directory: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags((OFlag::O_PATH | OFlag::O_NOFOLLOW).bits()).open(directory)
}

pub fn directory(data: &Path, key: &ProcessKey) -> PathBuf {
    root(data).join(key.to_string())
}

/// The file that `CAPSTAN_RESULT` names. A process may write one JSON object to it.
pub fn result_file(data: &Path, key: &ProcessKey) -> PathBuf {
    directory(data, key).join(RESULT)
}

/// The two places of the file that `CAPSTAN_STATUS` names: in the scratch directory, and beside it. A process may append
/// lines to it.
pub fn status_files(data: &Path, key: &ProcessKey) -> [PathBuf; 2] {
    let directory = directory(data, key);
    [directory.join(STATUS), directory.with_added_extension(STATUS)]
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, thread};

    use super::*;

    #[test]
    fn a_tree_of_any_depth_is_removed_without_following_symlinks() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        fs::create_dir_all(at("keys")).unwrap();
        fs::write(at("keys/token"), "secret").unwrap();
        fs::create_dir_all(at("tree/read-only")).unwrap();
        symlink(at("keys"), at("tree/read-only/link")).unwrap();
        fs::set_permissions(at("tree/read-only"), Permissions::from_mode(0o500)).unwrap();
        for _ in 0..2_000 {
            fs::create_dir(at("above")).unwrap();
            fs::rename(at("tree"), at("above/tree")).unwrap();
            fs::rename(at("above"), at("tree")).unwrap();
        }
        symlink(at("keys"), at("link")).unwrap();
        for path in ["tree", "link", "missing", "missing/below"].map(at) {
            let small = thread::Builder::new().stack_size(64 * 1024);
            small.spawn(move || remove_tree(&path)).unwrap().join().unwrap().unwrap();
        }
        assert_eq!(fs::read_dir(top.path()).unwrap().count(), 1);
        assert!(at("keys/token").exists());
    }
}
