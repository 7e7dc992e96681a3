//! Lends a directory of the work user to containers, with POSIX ACLs; see acl(5).
//!
//! Owners stay as they are, so host processes and several containers can use the directory at the same time.
//! The last container that ends gives the new files to the work user.

use std::{
    ffi::OsString,
    fs::{self, File, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    rc::Rc,
};

use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
};
use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, XattrFlags, chownat, openat, setxattr};

use crate::{channel::path_of, failure::report, userns::CONTAINER_ROOT};

/// The further group of the container's user, to which the directory is open.
pub(super) const GROUP: u32 = 65_533;

/// A lent directory. Its read lock shows the loan to other launchers.
pub(super) struct Loan(File);

impl Loan {
    pub(super) fn new(dir: &Path) -> io::Result<Self> {
        let dir = File::open(dir)?;
        fcntl(&dir, FcntlArg::F_OFD_SETLK(&lock(libc::F_RDLCK)))?;
        grant(&dir, &dir.metadata()?)?;
        // The files of other users stay closed.
        walk(&dir, |file, metadata| drop(grant(file, metadata)))?;
        Ok(Self(dir))
    }

    fn hand_back(&self) -> io::Result<()> {
        fcntl(&self.0, FcntlArg::F_OFD_SETLK(&lock(libc::F_UNLCK)))?;
        let mut other = lock(libc::F_WRLCK);
        fcntl(&self.0, FcntlArg::F_OFD_GETLK(&mut other))?;
        if i32::from(other.l_type) != libc::F_UNLCK {
            return Ok(());
        }
        walk(&self.0, |file, metadata| {
            if metadata.uid() != 0 {
                // This fails for the files of other users of the machine.
                let _ = chownat(file, "", Some(Uid::ROOT), Some(Gid::ROOT), AtFlags::EMPTY_PATH);
            }
        })
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if let Err(error) = self.hand_back() {
            report(format_args!("cannot take back the files of the container: {error}"));
        }
    }
}

fn lock(kind: i32) -> libc::flock {
    libc::flock { l_type: kind as libc::c_short, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 }
}

/// Gives the work user and [`GROUP`] the rights of the owner, also to the future files of a directory.
fn grant(file: &File, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_dir() {
        setxattr(path_of(file), "system.posix_acl_default", &acl(0o755), XattrFlags::empty())?;
    }
    if metadata.is_dir() || metadata.is_file() {
        setxattr(path_of(file), "system.posix_acl_access", &acl(metadata.mode()), XattrFlags::empty())?;
    }
    Ok(())
}

/// The format of `linux/posix_acl_xattr.h`: a version, and then tag, permissions and id of each entry.
fn acl(mode: u32) -> Vec<u8> {
    // The group bits of a file with an ACL are its mask, which must not give the group the right to write.
    let (owner, group, others) = (mode >> 6 & 0o7, mode >> 3 & 0o5, mode & 0o7);
    let entries = [
        (0x01, owner, 0),
        (0x02, owner, 0),
        (0x04, group, 0),
        (0x08, owner, GROUP + CONTAINER_ROOT),
        (0x10, owner, 0),
        (0x20, others, 0),
    ];
    let words = entries.into_iter().flat_map(|(tag, permissions, id)| [tag | permissions << 16, id]);
    [2].into_iter().chain(words).flat_map(u32::to_le_bytes).collect()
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
