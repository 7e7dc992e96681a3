//! The volumes of a step without an image, which are symlinks among its files.

use std::{fs, io, os::unix::fs::symlink, path::Path};

use capstan_container::request::{Bind, BindSource};

/// Creates the symlinks below a directory. Another step of its workspace may have done so.
pub(super) fn link(volumes: &[Bind], top: &Path) -> io::Result<()> {
    for Bind { source, path, .. } in volumes {
        let (BindSource::Volume(target) | BindSource::Host(target)) = source else { continue };
        let failed = |error: io::Error, remedy: &str| {
            io::Error::other(format!("cannot mount the volume at {path}: {error}{remedy}"))
        };
        if matches!(source, BindSource::Volume(_)) {
            // Only checks that this user can read the volume.
            fs::read_dir(target)
                .map_err(|error| failed(error, "; if a container owns its files, give the step an image"))?;
        }
        let link = top.join(path);
        let created = link.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| symlink(target, &link));
        // A failure does not matter if another step has created the same link.
        let is_linked = fs::read_link(&link).is_ok_and(|actual| actual == *target);
        if !is_linked {
            created.map_err(|error| failed(error, "; choose another path"))?;
        }
    }
    Ok(())
}
