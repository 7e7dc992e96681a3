//! Visits the files below a directory. It follows no symlink, even if a container changes the tree meanwhile.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs::{self, File, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
    rc::Rc,
};

use capstan_os::path_of;
use rustix::fs::{Mode, OFlags, openat};

pub(super) fn walk(top: &File, mut visit: impl FnMut(&File, &Metadata)) -> io::Result<()> {
    walk_names(top, |file, metadata, _, _| visit(file, metadata))
}

/// As [`walk`], but it first replaces each file that also has a name elsewhere by a copy. `git clone` and pnpm link the
/// files of other directories, and their owners and modes must stay.
pub(super) fn walk_breaking_hard_links(
    top: &File,
    mut visit: impl FnMut(&File, &Metadata),
) -> io::Result<()> {
    let id = |metadata: &Metadata| (metadata.dev(), metadata.ino());
    // The first pass visits all but the files with several links, and counts the links that are not below `top`.
    let mut outside_link_counts = BTreeMap::new();
    walk(top, |file, metadata| {
        if metadata.is_dir() || metadata.nlink() <= 1 {
            return visit(file, metadata);
        }
        let unseen_links = outside_link_counts.entry(id(metadata)).or_insert(metadata.nlink());
        *unseen_links = unseen_links.saturating_sub(1);
    })?;
    if outside_link_counts.is_empty() {
        return Ok(());
    }

    // The second pass visits those files, or their copies.
    walk_names(top, |file, metadata, dir, name| match outside_link_counts.get(&id(metadata)) {
        Some(0) => visit(file, metadata),
        // A file that cannot be copied stays as it is.
        Some(_) if metadata.is_file() => {
            if let Ok(copy) = &replace_by_copy(file, metadata, &path_of(dir).join(name)) {
                visit(copy, metadata);
            }
        }
        _ => {}
    })
}

/// Atomically replaces the file at `path` by a copy with the same mode and modification time, and returns the copy.
fn replace_by_copy(file: &File, metadata: &Metadata, path: &Path) -> io::Result<File> {
    let part = path.with_file_name(".capstan-copy");
    let mut copy = File::create_new(&part)?;
    let mut replace = || {
        io::copy(&mut File::open(path_of(file))?, &mut copy)?;
        copy.set_permissions(metadata.permissions())?;
        copy.set_modified(metadata.modified()?)?;
        fs::rename(&part, path)
    };
    replace().inspect_err(|_| drop(fs::remove_file(&part))).map(|()| copy)
}

/// Visits all files below `top` without following symlinks, and skips those that it cannot open. `visit` also gets the
/// directory and the name of each file.
fn walk_names(top: &File, mut visit: impl FnMut(&File, &Metadata, &File, &OsStr)) -> io::Result<()> {
    let entries = |dir: File| -> Vec<(Rc<File>, OsString)> {
        let entries = fs::read_dir(path_of(&dir));
        let dir = Rc::new(dir);
        entries.into_iter().flatten().flatten().map(|entry| (Rc::clone(&dir), entry.file_name())).collect()
    };
    let mut pending = entries(top.try_clone()?);
    while let Some((dir, name)) = pending.pop() {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let Ok(file) = openat(&*dir, &name, flags, Mode::empty()).map(File::from) else { continue };
        let metadata = file.metadata()?;
        visit(&file, &metadata, &dir, &name);
        if metadata.is_dir() {
            pending.extend(entries(file));
        }
    }
    Ok(())
}
