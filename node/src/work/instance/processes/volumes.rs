//! The directories of a cell's volumes, and the host paths that manifests may mount.
//!
//! | path in `cell.volumes` | holds |
//! |---|---|
//! | `NAME` | the content of a volume |
//! | `.locks/NAME/` | a file for each LRP, which its instance locks |
//! | `.NAME.files` | the record of the `files` that were copied into the volume |
//! | `.NAME.removed/` | copies of the local files that were last removed from it |
//! | `.transfer-NUMBER.new`, `.old` | the data that a transfer brings, and that it has replaced |
//! | `.NAME.before-NUMBER` | an unknown directory that was in the way of a transfer |
//!
//! All of them belong to the work user. The node may be unable to read them, so it runs shell commands.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, lchown},
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_container::{
    request::{Bind, BindSource, Invocation},
    volume::{record_of, removed_of},
};
use capstan_model::processes::lrp::sandbox::{Mount, MountOrigin};
use nix::unistd::{User, geteuid};

use crate::{
    os::work_user::WorkUser,
    work::{
        images::{Images, REMOVAL_MAX},
        instance::driver::DriverError,
    },
};

/// The time limit of finding or creating a directory.
const COMMAND_MAX: Duration = Duration::from_secs(60);

/// The directories of this machine's volumes, and the host paths that manifests may mount.
#[derive(Debug, Clone)]
pub struct Volumes {
    /// `cell.volumes`, absolute.
    pub directory: PathBuf,
    /// `cell.folders`.
    pub allowed: Vec<PathBuf>,
    pub user: WorkUser,
}

impl Volumes {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Finds the source of a mount on this machine. Blocks.
    pub(crate) fn bind(&self, mount: &Mount, may_be_missing: bool) -> Result<Bind, DriverError> {
        let source = match &mount.source {
            MountOrigin::Host(host) => BindSource::Host(allowed_path(host, &self.allowed, may_be_missing)?),
            MountOrigin::Volume(name) => BindSource::Volume(self.path(name.as_str())),
        };
        Ok(Bind { source, path: mount.path.trim_end_matches('/').to_owned(), read_only: mount.read_only })
    }

    /// The file that an instance of this LRP locks while it uses a volume.
    pub(super) fn lock_file(&self, name: &str, process_guid: &str) -> PathBuf {
        self.locks(name).join(format!("{:032x}", xxhash_rust::xxh3::xxh3_128(process_guid.as_bytes())))
    }

    fn locks(&self, name: &str) -> PathBuf {
        self.directory.join(".locks").join(name)
    }

    pub(crate) async fn exists(&self, name: &str) -> Result<bool, DriverError> {
        let found =
            self.shell(&self.user, r#"[ ! -d "$1" ] || echo found"#, &[self.path(name)], COMMAND_MAX).await?;
        Ok(found == "found")
    }

    /// Creates a volume durably. An existing directory stays as it is.
    pub(crate) async fn create(&self, name: &str) -> Result<(), DriverError> {
        // Under root, host processes run as the users in their manifests, who have to pass through.
        let mode = if geteuid().is_root() { 711 } else { 700 };
        // Syncs the volume only if it is readable: an existing directory may belong to a user of containers.
        let script = format!(
            r#"chmod {mode} . && mkdir -p -m 700 "$1" && {{ [ ! -r "$1" ] || sync "$1"; }} && sync ."#
        );
        self.shell(&self.user, &script, &[self.path(name)], COMMAND_MAX).await.map(drop)
    }

    /// Renames a volume to `old`, and `new` to the volume, durably. A repeat continues after any interruption.
    pub(crate) async fn replace(&self, name: &str, new: &str, old: &str) -> Result<(), DriverError> {
        const SCRIPT: &str = r#"set -e; exec 9<.; flock 9
            if [ -d "$2" ]; then
                [ ! -e "$1" ] || mv -T "$1" "$3"
                [ ! -e "$5" ] || mv -fT "$5" "$4"
                mv -T "$2" "$1"
            fi
            sync ."#;
        let [volume, new, old] = [name, new, old].map(|name| self.path(name));
        // The record of the files that were copied into a volume moves with the data.
        let volume_record = record_of(&volume);
        let new_record = record_of(&new);
        let script_args = [volume, new, old, volume_record, new_record];
        self.shell(&self.user, SCRIPT, &script_args, COMMAND_MAX).await.map(drop)
    }

    /// Deletes a volume, which may be missing, with its records and lock files.
    pub(crate) async fn delete(&self, name: &str, images: Option<&Images>) -> Result<(), DriverError> {
        const SCRIPT: &str = r#"[ -L "$1" ] || chmod -R u+rwX "$1" 2>/dev/null; rm -rf "$@""#;
        let volume = self.path(name);
        let mut user = self.user.clone();
        let script = match images {
            // Only root can delete the files of all users.
            _ if geteuid().is_root() => {
                user.name = None;
                r#"rm -rf "$@""#
            }
            Some(images) => {
                // The volume may have files that belong to the users of containers.
                images.remove(volume.clone()).await?;
                SCRIPT
            }
            None => SCRIPT,
        };
        let paths = [volume.clone(), record_of(&volume), removed_of(&volume), self.locks(name)];
        self.shell(&user, script, &paths, REMOVAL_MAX).await.map(drop)
    }

    /// Makes `user` the owner of a volume that is new: empty, and owned by the owner of the volumes directory. Has
    /// an effect only under root. Blocks.
    pub(super) fn chown_if_new(&self, name: &str, user: &str) -> io::Result<()> {
        let account = match user.parse::<u32>() {
            Ok(uid) => User::from_uid(uid.into())?,
            Err(_) => User::from_name(user)?,
        };
        let Some(user) = account else { return Ok(()) };
        if !geteuid().is_root() || user.uid.is_root() {
            return Ok(());
        }

        let volume = self.path(name);
        let has_original_owner = fs::symlink_metadata(&volume)?.uid() == fs::metadata(&self.directory)?.uid();
        if has_original_owner && fs::read_dir(&volume)?.next().is_none() {
            // Creates the record here, because the user may not create files beside the volume.
            let record = record_of(&volume);
            if !record.is_symlink() && !record.exists() {
                File::create_new(&record)?;
            }
            for path in [record, volume] {
                lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
            }
        }
        Ok(())
    }

    /// Runs a shell script as `user` in the volumes directory, with `paths` as its arguments. Returns its output.
    async fn shell(
        &self,
        user: &WorkUser,
        script: &str,
        paths: &[PathBuf],
        limit: Duration,
    ) -> Result<String, DriverError> {
        let paths = paths.iter().map(|path| path.to_string_lossy().into_owned());
        let args = ["-c", script, "sh"].map(str::to_owned).into_iter().chain(paths).collect();
        Ok(user.run("/bin/sh", Invocation::of_host(args, Vec::new()), &self.directory, limit).await?)
    }
}

/// Resolves the symlinks in a host path, and checks that it is at or below an allowed directory. With
/// `may_be_missing` the path need not exist, but the allowed directory must. Blocks.
fn allowed_path(path: &str, allowed: &[PathBuf], may_be_missing: bool) -> Result<PathBuf, DriverError> {
    let refused = || DriverError::HostPathForbidden(path.into());
    let is_missing =
        |path: &Path| path.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    let may_be_created =
        |path: &Path| may_be_missing && is_missing(path) && !allowed.iter().any(|root| root == path);

    // Only the existing part of the path can be resolved. The missing components are appended below.
    let existing = Path::new(path).ancestors().find(|path| !may_be_created(path)).unwrap_or(Path::new(path));
    let mut resolved = existing.canonicalize().map_err(|error| {
        // Manifests must not learn which other paths exist.
        let is_listed = allowed.iter().any(|directory| Path::new(path).starts_with(directory));
        if is_listed { DriverError::HostPath(path.into(), error) } else { refused() }
    })?;

    let is_allowed =
        allowed.iter().flat_map(|directory| directory.canonicalize()).any(|root| resolved.starts_with(root));
    resolved.extend(Path::new(path).components().skip(existing.components().count()));
    if is_allowed { Ok(resolved) } else { Err(refused()) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_host_path_is_checked_after_its_symlinks_are_resolved() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().canonicalize().unwrap().join(name);
        for directory in ["media/films", "media-private", "keys"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        symlink(at("keys"), at("media/link")).unwrap();
        symlink(at("media"), at("listed")).unwrap();
        let check =
            |name: &str| allowed_path(at(name).to_str().unwrap(), &[at("listed"), at("absent")], false);
        assert_eq!(check("media").unwrap(), at("media"));
        assert_eq!(check("listed/films").unwrap(), at("media/films"));
        for name in ["media/link", "media/../keys", "media-private", "unknown"] {
            assert!(check(name).unwrap_err().to_string().ends_with("add it to cell.folders"), "{name}");
        }
        assert!(check("listed/music").unwrap_err().to_string().contains("No such file"));
        let new = |name: &str| allowed_path(at(name).to_str().unwrap(), &[at("listed"), at("absent")], true);
        assert_eq!(new("listed/music/new").unwrap(), at("media/music/new"));
        for name in ["media/link/new", "unknown", "absent/new"] {
            assert!(new(name).is_err(), "{name}");
        }
    }
}
