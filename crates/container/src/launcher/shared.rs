//! Lends a directory of the work user to containers (ADR 55).
//!
//! If only containers use it, the user of the first one becomes the owner of its files. Beside host processes or another
//! user, owners stay as they are, and POSIX ACLs let all use it; see acl(5). The last container that ends gives all files
//! to the work user, and removes the ACLs. Only a workspace without ACLs stays lent, because the next step often has the
//! same user.
//!
//! | file beside the directory | |
//! |---|---|
//! | `.lock` | Locked while owners change. |
//! | `.user` | The user to whom it was given. Each running container has a shared lock on it. |
//! | `.new` | Exists if the work user has added files since then. |

use std::{
    fs::{self, File, Metadata, Permissions, TryLockError},
    io, mem,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use capstan_os::{
    acl::{ACCESS, DEFAULT, OWNING_GROUP, plain_mode},
    path_of,
};
use rustix::fs::{AtFlags, Gid, Uid, XattrFlags, chownat, getxattr, removexattr, setxattr};

use super::tree::{walk, walk_breaking_hard_links};
use crate::{
    failure::report,
    userns::{CONTAINER_ROOT, enter_launcher_namespace},
};

/// The supplementary group of the container's user, to which the directory is open.
pub(super) const GROUP: u32 = 65_533;

/// For the log of a step that does not own all files of its workspace.
pub const SHARING_NOTE: &str = "note: several users share this workspace, so chmod may fail and mode 600 shows as 660; \
                                to avoid that, order the steps with needs";

/// The sticky bit marks the parent of a lent directory. A node can read its mode, but nothing in it.
const LENT: u32 = 0o1000;

/// Whether containers may own files in this directory.
pub fn is_lent(dir: &Path) -> bool {
    let Some(parent) = dir.parent() else { return false };
    parent.symlink_metadata().is_ok_and(|metadata| metadata.mode() & LENT != 0)
}

/// Makes the next container the owner of the files that the work user has added to a lent directory.
///
/// # Errors
/// The parent of the directory is not writable.
pub fn note_new_files(dir: &Path) -> io::Result<()> {
    fs::write(dir.with_extension("new"), "")
}

/// Gives a directory that was lent to containers back to the work user, after they have ended. This process must have
/// only one thread.
pub(crate) fn reclaim(dir: &Path) -> io::Result<()> {
    // A host process has replaced the directory. The next step reports that.
    if dir.is_symlink() || !dir.is_dir() {
        return Ok(());
    }
    enter_launcher_namespace()?;
    end_loan(&File::open(dir)?, &File::open(dir.join(".."))?)
}

/// Makes a user of the container the owner of a lent directory, or shares it with the container that owns it.
pub(super) fn lend_to_user(dir: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    let chown_to_user = |file: &File| -> io::Result<()> {
        let to_user =
            || chownat(file, "", Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)), AtFlags::EMPTY_PATH);
        if to_user().is_err() {
            // This namespace has no rights to a file whose group it lacks. The owner may change that group.
            chownat(file, "", None, Some(Gid::ROOT), AtFlags::EMPTY_PATH)?;
            to_user()?;
        }
        Ok(())
    };
    let owners_lock = File::create(dir.with_extension("lock"))?;
    let top = File::open(dir)?;
    let user_file = dir.with_extension("user");
    owners_lock.lock()?;
    let users_lock = File::options().create(true).append(true).open(&user_file)?;
    let is_owned_by_container = top.metadata()?.uid() != 0;
    let has_same_user = fs::read_to_string(&user_file)? == uid.to_string();
    let has_new_files = fs::remove_file(dir.with_extension("new")).is_ok();

    // `chown_to_user` fails for the files of other users of the machine.
    if is_owned_by_container && has_same_user {
        // The same user owns it already, and needs only the files that the work user has added.
        if has_new_files {
            walk(&top, |file, metadata| {
                if metadata.uid() == 0 {
                    let _ = chown_to_user(file);
                }
            })?;
        }
    } else if !is_owned_by_container || users_lock.try_lock().is_ok() {
        // No running container owns it, so this user takes it over.
        users_lock.set_len(0)?;
        walk_breaking_hard_links(&top, |file, _| drop(chown_to_user(file)))?;
        chown_to_user(&top)?;
        fs::write(&user_file, uid.to_string())?;
    } else {
        share(&top)?;
    }
    users_lock.lock_shared()?;
    // The lock ends with this process, and so with the container.
    mem::forget(users_lock);
    Ok(())
}

/// Adds ACLs to `dir` and all files below it, so that both the work user and containers can use them.
fn share(dir: &File) -> io::Result<()> {
    report(SHARING_NOTE);
    add_acls(dir, &dir.metadata()?)?;
    // Errors are ignored: the files of other users stay inaccessible.
    walk_breaking_hard_links(dir, |file, metadata| drop(add_acls(file, metadata)))
}

/// A host directory that is shared with a container while it runs.
pub(super) struct LentDirectory {
    dir: File,
    /// Each loan has a shared lock on it. A step may want to lock the directory itself.
    parent: File,
    outlasts_container: bool,
}

impl LentDirectory {
    /// Begins a loan of `dir`: takes a shared lock on its parent, marks the parent as lent, and makes `dir` readable
    /// for all. The parent must therefore keep the other users of the machine out.
    pub(super) fn new(dir: &Path) -> io::Result<Self> {
        let parent = File::open(dir.join(".."))?;
        let dir = File::open(dir)?;
        parent.lock_shared()?;
        parent.set_permissions(Permissions::from_mode(parent.metadata()?.mode() | LENT))?;
        open_to_all(&dir)?;
        Ok(Self { dir, parent, outlasts_container: false })
    }

    pub(super) fn workspace(dir: &Path) -> io::Result<Self> {
        let mut loan = Self::new(dir)?;
        loan.outlasts_container = true;
        Ok(loan)
    }

    pub(super) fn shared(dir: &Path) -> io::Result<Self> {
        let loan = Self::new(dir)?;
        share(&loan.dir).map(|()| loan)
    }
}

impl Drop for LentDirectory {
    fn drop(&mut self) {
        let stays_lent = self.outlasts_container && !is_shared(&self.dir);
        let ended = if stays_lent { open_to_all(&self.dir) } else { end_loan(&self.dir, &self.parent) };
        if let Err(error) = ended {
            report(format_args!("cannot take back the files of the container: {error}"));
        }
    }
}

/// A program loses its supplementary groups with `su`, and the launcher of the next step opens the directory as
/// the work user.
fn open_to_all(dir: &File) -> io::Result<()> {
    dir.set_permissions(Permissions::from_mode(dir.metadata()?.mode() | 0o005))
}

fn is_shared(dir: &File) -> bool {
    getxattr(path_of(dir), DEFAULT, &mut [0_u8; 256]).is_ok()
}

/// Gives all files of a lent directory back to the work user. While the directory has another loan, this only opens
/// the new files of a shared one to later steps.
fn end_loan(dir: &File, parent: &File) -> io::Result<()> {
    let try_lock_exclusively = || -> io::Result<bool> {
        parent.unlock()?;
        match parent.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    };
    if !try_lock_exclusively()? {
        parent.lock_shared()?;
        if is_shared(dir) {
            walk_breaking_hard_links(dir, |file, metadata| drop(add_acls(file, metadata)))?;
        }
        // The other loans may have ended meanwhile, which leaves the cleanup to this one.
        if !try_lock_exclusively()? {
            return Ok(());
        }
    }
    if parent.metadata()?.mode() & LENT == 0 {
        return Ok(());
    }
    // This fails for the files of other users of the machine.
    walk(dir, |file, metadata| drop(return_to_work_user(file, metadata)))?;
    return_to_work_user(dir, &dir.metadata()?)?;
    parent.set_permissions(Permissions::from_mode(parent.metadata()?.mode() & !LENT))
}

/// Gives the work user and [`GROUP`] the rights of the owner, also to the future files of a directory.
fn add_acls(file: &File, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_dir() {
        setxattr(path_of(file), DEFAULT, &acl(0o755), XattrFlags::empty())?;
    }
    if metadata.is_dir() || metadata.is_file() {
        setxattr(path_of(file), ACCESS, &acl(plain_mode(file, metadata)), XattrFlags::empty())?;
    }
    Ok(())
}

/// Makes a file the work user's, with the mode that it would have without [`add_acls`].
fn return_to_work_user(file: &File, metadata: &Metadata) -> io::Result<()> {
    if metadata.uid() != 0 {
        chownat(file, "", Some(Uid::ROOT), Some(Gid::ROOT), AtFlags::EMPTY_PATH)?;
    }
    // An untouched file keeps its mode, because it may have a hard link outside the directory.
    let is_untouched = metadata.uid() == 0 && getxattr(path_of(file), ACCESS, &mut [0_u8; 256]).is_err();
    if !metadata.is_symlink() && (metadata.is_dir() || !is_untouched) {
        // The new owner does not inherit the set-id bits of another.
        let mode = plain_mode(file, &file.metadata()?);
        fs::set_permissions(path_of(file), Permissions::from_mode(mode))?;
        for name in [ACCESS, DEFAULT] {
            // The file may lack either.
            let _ = removexattr(path_of(file), name);
        }
    }
    Ok(())
}

/// Encodes an ACL that gives the work user (uid 0 here) and [`GROUP`] the owner's permissions in `mode`. The format is
/// that of `linux/posix_acl_xattr.h`: a version, and then tag, permissions and id of each entry.
fn acl(mode: u32) -> Vec<u8> {
    const VERSION: u32 = 2;
    const OWNER: u32 = 0x01;
    const NAMED_USER: u32 = 0x02;
    const NAMED_GROUP: u32 = 0x08;
    const MASK: u32 = 0x10;
    const OTHERS: u32 = 0x20;
    let owner = mode >> 6 & 0o7;
    let group = mode >> 3 & 0o7;
    let others = mode & 0o7;
    let entries = [
        (OWNER, owner, 0),
        (NAMED_USER, owner, 0),
        (OWNING_GROUP, group, 0),
        (NAMED_GROUP, owner, GROUP + CONTAINER_ROOT),
        (MASK, owner | group, 0),
        (OTHERS, others, 0),
    ];
    let words = entries.into_iter().flat_map(|(tag, permissions, id)| [tag | permissions << 16, id]);
    [VERSION].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
}

/// Lets others read what the group may read, as if the files had been created with the umask 022 instead of 027.
pub(super) fn undo_umask(dir: &File) -> io::Result<()> {
    walk(dir, |file, metadata| {
        // A further link may be outside the private directory.
        let is_file_with_one_name = metadata.is_file() && metadata.nlink() == 1;
        if metadata.is_dir() || is_file_with_one_name {
            let group_read_and_execute = plain_mode(file, metadata) >> 3 & 0o5;
            let mode = metadata.mode() | group_read_and_execute;
            // This fails for the files of other users of the machine.
            let _ = fs::set_permissions(path_of(file), Permissions::from_mode(mode));
        }
    })
}
