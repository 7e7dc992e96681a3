//! Isolates work from its node: jobs, tasks and instances run as another user, in a directory of their own
//! (ADR 35).
//!
//! | path in the work directory | owner | holds |
//! |---|---|---|
//! | `jobs`, `instances` | the node | a directory for each try or instance, which belongs to its user |
//! | `downloads` | the node | archives, which work can only read |
//! | `caches` | the work user | the caches of steps |
//! | `files` | the work user | whatever work wants to keep; Capstan never looks into it |
//!
//! Work can write to no directory on the way to these. So it cannot replace one by a symlink.

use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, lchown},
    },
    path::{self, Path, PathBuf},
    thread,
};

use nix::unistd::{User, geteuid};
use xxhash_rust::xxh3::xxh3_64;

use crate::{capabilities, keeper::find_user, log::log_line, protocol::NotIsolated, scratch};

/// Holds the work directories that cannot be beside their data directories.
const FALLBACK_ROOT: &str = "/var/lib/capstan-work";
/// Other programs need these, so none of them can become a private data directory.
const PUBLIC: [&str; 4] = ["/", "/tmp", "/var/tmp", "/dev/shm"];

/// The user and the directory of isolated work.
#[derive(Debug)]
pub(crate) struct WorkIdentity {
    pub(crate) user: String,
    /// Canonical.
    pub(crate) directory: PathBuf,
}

impl WorkIdentity {
    /// Checks that work can run as `user`, who must be neither root nor the user of the node. Creates the work
    /// directory, and makes the canonical directory `data` inaccessible to all other users.
    pub(crate) fn prepare(data: &Path, user: &str, directory: Option<&Path>) -> Result<Self, NotIsolated> {
        if !capabilities::can_switch_user() {
            return Err(NotIsolated::NoCapabilities);
        }
        let failed = |reason: String| NotIsolated::Failed(reason);
        let found = find_user(user.as_ref()).ok().flatten();
        let user = found.ok_or_else(|| failed(format!("there is no user {user}")))?;
        if user.uid.is_root() || user.uid == geteuid() {
            return Err(failed(format!("the user {} can read the keys of the node", user.name)));
        }
        let directory = match directory {
            Some(directory) => make(directory, data, &user).map_err(failed)?,
            None => make_default(data, &user).map_err(failed)?,
        };
        make_private(data).map_err(|error| failed(format!("{}: {error}", data.display())))?;
        Ok(Self { user: user.name, directory })
    }

    /// Removes the directory of a try or an instance in the background. Refuses any path that is not exactly two levels
    /// below the work directory.
    pub(crate) fn remove(work: Option<&Self>, directory: PathBuf) {
        // A path that ends with `..` has no file name.
        let has_name = directory.file_name().is_some();
        let grandparent = directory.parent().and_then(Path::parent);
        let is_in_work_directory = has_name && work.is_some_and(|work| grandparent == Some(&*work.directory));
        if !is_in_work_directory {
            return log_line(format_args!("cannot remove {}: permission denied", directory.display()));
        }
        let removing = thread::Builder::new().spawn(move || {
            if let Err(error) = scratch::remove_tree(&directory) {
                log_line(format_args!("cannot remove {}: {error}", directory.display()));
            }
        });
        if let Err(error) = removing {
            log_line(format_args!("cannot start a thread to remove a directory: {error}"));
        }
    }
}

/// Makes `DATA-work`, or else a directory in [`FALLBACK_ROOT`].
fn make_default(data: &Path, user: &User) -> Result<PathBuf, String> {
    let mut sibling_path = data.as_os_str().to_owned();
    sibling_path.push("-work");
    make(Path::new(&sibling_path), data, user).or_else(|first_error| {
        let name = format!("node-{:016x}", xxh3_64(data.as_os_str().as_bytes()));
        let root_created =
            create_traversable(Path::new(FALLBACK_ROOT)).map_err(|error| format!("{FALLBACK_ROOT}: {error}"));
        root_created
            .and_then(|()| make(&Path::new(FALLBACK_ROOT).join(name), data, user))
            .map_err(|second_error| format!("{first_error}; {second_error}"))
    })
}

/// Creates a work directory with its subdirectories, and returns its canonical path. Refuses one that overlaps `data`,
/// or that `user` could not reach or could replace.
fn make(directory: &Path, data: &Path, user: &User) -> Result<PathBuf, String> {
    let try_make = || {
        let directory = path::absolute(directory)?;
        let (parent, name) =
            directory.parent().zip(directory.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
        let parent = parent.canonicalize()?;
        let directory = parent.join(name);
        if directory.starts_with(data) || data.starts_with(&directory) {
            return Err(io::Error::other("it overlaps the data directory"));
        }
        parent.ancestors().try_for_each(|directory| check_ancestor(directory, user))?;

        create_traversable(&directory)?;
        create_traversable(&scratch::root(&directory))?;
        for owned_by_user in [directory.join("files"), scratch::caches(&directory)] {
            create(&owned_by_user)?;
            lchown(&owned_by_user, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
        }
        Ok(directory)
    };
    try_make().map_err(|error: io::Error| format!("{}: {error}", directory.display()))
}

/// Checks that the user can pass through a directory, and cannot rename its entries.
fn check_ancestor(directory: &Path, user: &User) -> io::Result<()> {
    let metadata = fs::metadata(directory)?;
    let mode = metadata.mode();
    let is_member = metadata.gid() == user.gid.as_raw();
    // The lowest three bits are the permissions that apply to the user: those of the group, or those of others.
    let rights = if is_member { mode >> 3 } else { mode };
    let is_sticky = mode & 0o1000 != 0;
    let can_enter = rights & 0o1 != 0;
    let can_rename = rights & 0o2 != 0 && !is_sticky;
    let problem = match (can_enter, can_rename) {
        _ if metadata.uid() == user.uid.as_raw() => "owns",
        (false, _) => "cannot enter",
        (true, true) => "can write to",
        (true, false) => return Ok(()),
    };
    Err(io::Error::other(format!("the user {} {problem} {}", user.name, directory.display())))
}

/// Makes a directory of this user that others can pass through. Refuses one that another user has put there.
fn create_traversable(directory: &Path) -> io::Result<()> {
    create(directory)?;
    let metadata = fs::symlink_metadata(directory)?;
    let is_own_directory = metadata.is_dir() && metadata.uid() == geteuid().as_raw();
    let others_can_write = metadata.mode() & 0o022 != 0;
    if !is_own_directory || others_can_write {
        return Err(io::Error::other("it must be a directory that only the user of the node can write to"));
    }
    fs::set_permissions(directory, Permissions::from_mode(metadata.mode() & 0o777 | 0o111))
}

fn create(directory: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Closes the data directory to all users but the guardian's. It also takes ownership, because a manifest could run a
/// process as the previous owner.
fn make_private(data: &Path) -> io::Result<()> {
    if PUBLIC.iter().any(|public| data == Path::new(public)) {
        return Err(io::Error::other("the node needs a data directory of its own"));
    }
    chown(data, Some(geteuid().as_raw()), None)?;
    fs::set_permissions(data, Permissions::from_mode(0o700))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use nix::unistd::{Gid, Uid};

    use super::*;

    #[test]
    fn a_directory_that_work_cannot_reach_or_could_replace_is_refused() {
        let root = User::from_uid(Uid::from_raw(0)).unwrap().unwrap();
        let user = User { name: "w".into(), uid: Uid::from_raw(54_321), gid: Gid::from_raw(54_321), ..root };
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().canonicalize().unwrap().join(name);
        for (name, mode) in [("", 0o755), ("data", 0o755), ("private", 0o700), ("open", 0o777)] {
            create(&at(name)).unwrap();
            fs::set_permissions(at(name), Permissions::from_mode(mode)).unwrap();
        }
        symlink(at("private"), at("link")).unwrap();
        let cases = [
            ("private/work", "the user w cannot enter"),
            ("open/work", "the user w can write to"),
            ("open", "only the user of the node"),
            ("link", "only the user of the node"),
            ("data/work", "overlaps the data directory"),
        ];
        for (name, reason) in cases {
            let error = make(&at(name), &at("data"), &user).unwrap_err();
            assert!(error.contains(reason), "{name}: {error}");
        }
    }
}
