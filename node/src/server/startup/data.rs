//! Checks that this user may use the data directory.
//!
//! A node that once ran as another user leaves files that this one cannot use. Only a person can correct
//! that, so the error must differ from a failed disk, after which a supervisor restarts the node again and
//! again.

use std::{fs, io, os::unix::fs::MetadataExt, path::Path};

use capstan_guardian::LOCK_FILE;
use capstan_raft_store::data_files;
use nix::{
    errno::Errno,
    unistd::{AccessFlags, Uid, access, geteuid},
};

use crate::{
    config::{unreadable::user_name, worker_identity},
    net::tls::KEY_FILE,
    server::{error::ServerError, systemd::PULSE},
};

/// The files that the node and its guardian write beside the store. Those of jobs and instances may belong to
/// other users.
const NODE_FILES: [&str; 4] = [KEY_FILE, PULSE, LOCK_FILE, worker_identity::FILE];

/// Creates the directory if needed, and checks that this process may read and write the node's files in it.
///
/// # Errors
/// Names the file, the reason and the remedy.
pub(crate) fn prepare(directory: &Path) -> Result<(), ServerError> {
    let prepared = fs::create_dir_all(directory).and_then(|()| check_files(directory));
    prepared.map_err(ServerError::data(directory))
}

fn check_files(directory: &Path) -> io::Result<()> {
    check(directory)?;
    data_files::ALL
        .iter()
        .chain(&NODE_FILES)
        .map(|name| directory.join(name))
        .filter(|path| path.exists())
        .try_for_each(|path| check_recursively(&path))
}

fn check_recursively(path: &Path) -> io::Result<()> {
    check(path)?;
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            check_recursively(&entry?.path())?;
        }
    }
    Ok(())
}

/// Checks that this process may read and write `path`, and enter it if it is a directory. An error about permissions
/// names the remedy.
fn check(path: &Path) -> io::Result<()> {
    let wanted = if path.is_dir() { AccessFlags::all() } else { AccessFlags::R_OK | AccessFlags::W_OK };
    match access(path, wanted) {
        // Files may disappear if another process uses the directory, which the store detects later.
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(Errno::EACCES) => {
            let owner = Uid::from_raw(fs::metadata(path)?.uid());
            Err(io::Error::new(io::ErrorKind::PermissionDenied, remedy(path, owner, geteuid())))
        }
        Err(error) => Err(io::Error::new(
            io::Error::from(error).kind(),
            format!("{}: {}", path.display(), error.desc()),
        )),
    }
}

fn remedy(path: &Path, owner: Uid, me: Uid) -> String {
    let path = path.display();
    let owner_name = user_name(owner);
    let me_name = user_name(me);
    if owner == me {
        return format!("the mode of {path} denies access to its owner {me_name}: allow it with chmod u+rwX");
    }
    format!(
        "{path} belongs to user {owner_name} and this node runs as {me_name}: run the node as {owner_name}, \
         or give {me_name} the whole directory with chown -R {me_name}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_made_and_used_again() {
        let parent = tempfile::tempdir().unwrap();
        let data = parent.path().join("a/b");
        prepare(&data).unwrap();
        fs::create_dir_all(data.join("state/1")).unwrap();
        fs::write(data.join("state/1/CURRENT"), "").unwrap();
        prepare(&data).unwrap();
    }

    #[test]
    fn the_remedy_depends_on_the_owner() {
        let text = remedy(Path::new("/d/log"), Uid::from_raw(0), Uid::from_raw(4_000_000_001));
        assert!(
            text.starts_with("/d/log belongs to user root and this node runs as 4000000001: run"),
            "{text}"
        );
        let text = remedy(Path::new("/d/log"), Uid::from_raw(0), Uid::from_raw(0));
        assert!(text.starts_with("the mode of /d/log denies access to its owner root"), "{text}");
    }
}
