//! Creates the symlinks to volumes and the files of a host process, in its working directory.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use capstan_container::{
    request::{Bind, BindSource, FileContent},
    volume::copy_files,
};
use serde::{Deserialize, Serialize};

/// The mounts and files to create for a host process. All paths inside the instance are relative.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::work::instance::processes) struct Provision {
    pub(in crate::work::instance::processes) mounts: Vec<Bind>,
    pub(in crate::work::instance::processes) files: Vec<FileContent>,
}

/// Reads a [`Provision`] from a JSON file. Creates a symlink for each of its mounts, and writes its files.
pub(super) fn run(file: &Path) -> io::Result<()> {
    let Provision { mounts, mut files } = serde_json::from_slice(&fs::read(file)?)?;
    for Bind { source, path, .. } in &mounts {
        let (BindSource::Volume(target) | BindSource::Host(target)) = source else { continue };
        create_with_parents(path, |path| symlink(target, path))?;
        if matches!(source, BindSource::Volume(_)) {
            // The files below a volume are copied into it, with paths relative to it.
            let relative_to_mount = |file: FileContent| {
                let mount_depth = Path::new(path).iter().count();
                let below: PathBuf = Path::new(&file.path).iter().skip(mount_depth).collect();
                FileContent { path: below.to_string_lossy().into_owned(), ..file }
            };
            let files_in_volume = files.extract_if(.., |file| Path::new(&file.path).starts_with(path));
            copy_files(target, &files_in_volume.map(relative_to_mount).collect::<Vec<_>>())?;
        }
    }

    // The remaining files are outside all volumes.
    files.iter().try_for_each(|file| {
        create_with_parents(&file.path, |path| {
            fs::write(path, STANDARD.decode(&file.base64).map_err(io::Error::other)?)?;
            fs::set_permissions(path, Permissions::from_mode(file.mode))
        })
    })
}

/// Creates something at a path, after the directories above it.
fn create_with_parents(path: &str, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let above = Path::new(path).parent().map_or(Ok(()), fs::create_dir_all);
    above
        .and_then(|()| create(path.as_ref()))
        .map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
}
