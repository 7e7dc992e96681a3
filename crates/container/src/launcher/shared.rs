//! Lends a directory of the work user to containers (ADR 55).
//!
//! If only containers use it, the user of the first one becomes the owner of its files. Beside host processes or another
//! user, owners stay as they are, and POSIX ACLs let all use it; see acl(5). The last container that ends gives all files
//! to the work user, and removes the ACLs.

use std::{
    ffi::OsString,
    fs::{self, File, Metadata, Permissions, TryLockError},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    rc::Rc,
};

use capstan_os::{
    acl::{ACCESS, DEFAULT, OWNING_GROUP, plain_mode},
    path_of,
};
use rustix::fs::{
    AtFlags, Gid, Mode, OFlags, Uid, XattrFlags, chownat, getxattr, openat, removexattr, setxattr,
};

use crate::{
    failure::report,
    userns::{CONTAINER_ROOT, enter_launcher_namespace},
};

/// The further group of the container's user, to which the directory is open.
pub(super) const GROUP: u32 = 65_533;

/// For the log of a step that does not own all files of its workspace.
pub const SHARING_NOTE: &str = "note: several users share this workspace, so chmod may fail and mode 600 shows as 660; \
                                to avoid that, order the steps with needs";

/// The sticky bit marks the parent of a lent directory. A node can read its mode, but nothing in it.
const LENT: u32 = 0o1000;

/// Whether a container uses this directory, or was killed before it could hand it back.
pub fn is_lent(dir: &Path) -> bool {
    dir.parent().and_then(|parent| parent.symlink_metadata().ok()).is_some_and(|it| it.mode() & LENT != 0)
}

/// Ends the loan of a killed container. This process must have only one thread.
pub(crate) fn reclaim(dir: &Path) -> io::Result<()> {
    // The next step reports that a host process has replaced it.
    if dir.is_symlink() || !dir.is_dir() {
        return Ok(());
    }
    enter_launcher_namespace()?;
    hand_back(&File::open(dir)?, &File::open(dir.join(".."))?)
}

/// Makes a user of the container the owner of a lent directory, or shares it with the container that owns it.
pub(super) fn give(dir: &Path, (uid, gid): (u32, u32)) -> io::Result<()> {
    let give = |file: &File| -> io::Result<()> {
        let chown = |uid, gid| chownat(file, "", uid, Some(gid), AtFlags::EMPTY_PATH);
        let to_user = || chown(Some(Uid::from_raw(uid)), Gid::from_raw(gid));
        // This namespace has no rights to a file whose group it lacks. The owner may change that group.
        Ok(to_user().or_else(|_| chown(None, Gid::ROOT).and_then(|()| to_user()))?)
    };
    let (turn, dir) = (File::create(dir.with_extension("lock"))?, File::open(dir)?);
    turn.lock()?;
    match dir.metadata()?.uid() {
        // This fails for the files of other users of the machine.
        0 => walk(&dir, |file, _| drop(give(file))).and_then(|()| give(&dir)),
        owner if owner == uid => Ok(()),
        _ => share(&dir),
    }
}

fn share(dir: &File) -> io::Result<()> {
    report(SHARING_NOTE);
    grant(dir, &dir.metadata()?)?;
    // The files of other users stay closed.
    walk(dir, |file, metadata| drop(grant(file, metadata)))
}

/// A lent directory.
pub(super) struct Loan {
    dir: File,
    /// Each loan has a shared lock on it. A step may want to lock the directory itself.
    parent: File,
}

impl Loan {
    /// The parent of `dir` has to keep the other users of the machine out.
    pub(super) fn new(dir: &Path) -> io::Result<Self> {
        let (parent, dir) = (File::open(dir.join(".."))?, File::open(dir)?);
        parent.lock_shared()?;
        parent.set_permissions(Permissions::from_mode(parent.metadata()?.mode() | LENT))?;
        // A program loses its further groups with `su`.
        dir.set_permissions(Permissions::from_mode(dir.metadata()?.mode() | 0o005))?;
        Ok(Self { dir, parent })
    }

    pub(super) fn shared(dir: &Path) -> io::Result<Self> {
        let loan = Self::new(dir)?;
        share(&loan.dir).map(|()| loan)
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Err(error) = hand_back(&self.dir, &self.parent) {
            report(format_args!("cannot take back the files of the container: {error}"));
        }
    }
}

/// While the directory has another loan, this only opens the new files of a shared one to later steps.
fn hand_back(dir: &File, parent: &File) -> io::Result<()> {
    let is_last = || -> io::Result<bool> {
        parent.unlock()?;
        match parent.try_lock() {
            Err(TryLockError::WouldBlock) => Ok(false),
            locked => Ok(locked.map(|()| true)?),
        }
    };
    if !is_last()? {
        parent.lock_shared()?;
        if getxattr(path_of(dir), DEFAULT, &mut [0_u8; 256]).is_ok() {
            walk(dir, |file, metadata| drop(grant(file, metadata)))?;
        }
        if !is_last()? {
            return Ok(());
        }
    }
    // This fails for the files of other users of the machine.
    walk(dir, |file, metadata| drop(revoke(file, metadata)))?;
    revoke(dir, &dir.metadata()?)?;
    parent.set_permissions(Permissions::from_mode(parent.metadata()?.mode() & !LENT))
}

/// Gives the work user and [`GROUP`] the rights of the owner, also to the future files of a directory.
fn grant(file: &File, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_dir() {
        setxattr(path_of(file), DEFAULT, &acl(0o755), XattrFlags::empty())?;
    }
    if metadata.is_dir() || metadata.is_file() {
        setxattr(path_of(file), ACCESS, &acl(plain_mode(file, metadata)), XattrFlags::empty())?;
    }
    Ok(())
}

/// Makes a file the work user's, with the mode that it would have without [`grant`].
fn revoke(file: &File, metadata: &Metadata) -> io::Result<()> {
    if metadata.uid() != 0 {
        chownat(file, "", Some(Uid::ROOT), Some(Gid::ROOT), AtFlags::EMPTY_PATH)?;
    }
    if !metadata.is_symlink() {
        // The new owner does not inherit the set-id bits of another.
        let mode = plain_mode(file, &file.metadata()?);
        fs::set_permissions(path_of(file), Permissions::from_mode(mode))?;
        // The file may lack either.
        let _ = [ACCESS, DEFAULT].map(|name| removexattr(path_of(file), name));
    }
    Ok(())
}

/// The format of `linux/posix_acl_xattr.h`: a version, and then tag, permissions and id of each entry.
fn acl(mode: u32) -> Vec<u8> {
    let (owner, group, others) = (mode >> 6 & 0o7, mode >> 3 & 0o7, mode & 0o7);
    let entries = [
        (0x01, owner, 0),
        (0x02, owner, 0),
        (OWNING_GROUP, group, 0),
        (0x08, owner, GROUP + CONTAINER_ROOT),
        (0x10, owner | group, 0),
        (0x20, others, 0),
    ];
    let words = entries.into_iter().flat_map(|(tag, permissions, id)| [tag | permissions << 16, id]);
    [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
}

/// Lets others read what the group may read, as if the files had been created with the umask 022 instead of 027.
pub(super) fn undo_umask(dir: &File) -> io::Result<()> {
    walk(dir, |file, metadata| {
        // A further link may be outside the private directory.
        if metadata.is_dir() || metadata.is_file() && metadata.nlink() == 1 {
            let mode = metadata.mode() | (plain_mode(file, metadata) >> 3 & 0o5);
            // This fails for the files of other users of the machine.
            let _ = fs::set_permissions(path_of(file), Permissions::from_mode(mode));
        }
    })
}

/// Visits everything below a directory. It follows no symlink, even if a container changes the tree meanwhile.
fn walk(top: &File, visit: impl Fn(&File, &Metadata)) -> io::Result<()> {
    let entries = |dir: File| -> Vec<(Rc<File>, OsString)> {
        let (entries, dir) = (fs::read_dir(path_of(&dir)), Rc::new(dir));
        entries.into_iter().flatten().flatten().map(|entry| (Rc::clone(&dir), entry.file_name())).collect()
    };
    let mut pending = entries(top.try_clone()?);
    while let Some((dir, name)) = pending.pop() {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(file) = openat(&*dir, name, flags, Mode::empty()).map(File::from) else { continue };
        let metadata = file.metadata()?;
        visit(&file, &metadata);
        if metadata.is_dir() {
            pending.extend(entries(file));
        }
    }
    Ok(())
}
