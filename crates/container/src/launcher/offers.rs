//! The `files` of a launch that belong into volumes.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use super::{Plan, packed};
use crate::{
    request::{Bind, BindSource, FileContent, Launch},
    volume::local_files::Offer,
};

impl Launch {
    pub(super) fn only_compares(&self) -> bool {
        self.extras.one_off.as_ref().is_some_and(|one_off| one_off.compare)
    }

    /// Collects the files and directories to copy into the volume of a mount, and the paths in it that other mounts
    /// cover. Returns `None` unless the mount is a volume.
    pub(super) fn offer(&self, mount: &Bind) -> Option<Offer> {
        let BindSource::Volume(volume) = &mount.source else { return None };
        let subpath = PathBuf::from(self.options(&mount.path).subpath);
        let in_volume = |rest: &Path| PathBuf::from_iter(subpath.join(rest).components());
        let files = self.files.iter().filter_map(|file| {
            let (_, rest) = self.volume_of(file).filter(|(top, _)| *top == mount.path)?;
            Some(FileContent { path: in_volume(rest).to_string_lossy().into_owned(), ..file.clone() })
        });
        let directories = self
            .directories(&mount.path)
            .map(|(path, rest)| (in_volume(rest), self.options(path).permissions().unwrap_or(0o755)));
        let mounted = self
            .extras
            .paths
            .iter()
            .filter(|(_, options)| !options.mount.is_empty() || !options.secret.is_empty())
            .map(|(path, _)| path);
        let others = self.mounts.iter().map(|other| &other.path).chain(mounted).chain(self.unmounted_paths());
        let others = others.map(String::as_str).chain(self.tmpfs_paths()).filter(|path| *path != mount.path);
        let covered =
            others.filter_map(|path| Path::new(path).strip_prefix(&mount.path).ok()).map(in_volume).collect();
        Some(Offer {
            volume: volume.clone(),
            path: mount.path.clone(),
            service: self.extras.one_off.is_none().then(|| self.guid.clone()),
            files: files.collect(),
            directories: directories.collect(),
            covered,
            subpath,
        })
    }

    pub(super) fn unmounted_paths(&self) -> impl Iterator<Item = &String> {
        self.extras.one_off.iter().flat_map(|one_off| &one_off.unmounted)
    }

    /// Returns the files in all volumes that both the project and a program have changed. A single conflict stops the
    /// copy into every volume, because the volumes may belong together.
    pub(super) fn conflicts(&self) -> io::Result<Vec<String>> {
        let mut conflicts = Vec::new();
        for offer in self.mounts.iter().filter_map(|mount| self.offer(mount)) {
            if self.extras.like_docker && !offer.files.is_empty() {
                conflicts.extend(offer.open()?.obstacles()?);
            }
        }
        Ok(conflicts)
    }
}

/// Compares each volume with the local files that would be copied into it, and prints one line of JSON for each.
pub(super) fn compare(plan: &Plan) -> io::Result<()> {
    let launch = packed::launch_with_packed_files(plan)?;
    let offers = Vec::from_iter(launch.mounts.iter().filter_map(|mount| launch.offer(mount)));
    for offer in &offers {
        // `replace` names another mounted volume, which gets a backup before conflicting files are overwritten.
        let backup_path = launch.extras.one_off.as_ref().and_then(|one_off| one_off.replace.get(&offer.path));
        let backup =
            offers.iter().find(|other| Some(&other.path) == backup_path && other.volume != offer.volume);
        let comparison = offer.open()?.compare(backup.map(|backup| &*backup.volume))?;
        writeln!(io::stdout(), "{}", serde_json::json!(comparison))?;
    }
    Ok(())
}
