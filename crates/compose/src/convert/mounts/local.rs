//! Mounts of local paths. A container runs on another machine, so files travel in the manifest or in an image, and
//! the outermost writable directories become volumes. Each local file lives in one volume, for all services.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use capstan_client::{Image, Mount, PathOptions};
use capstan_model::processes::lrp::validate::{FILES_MAX, MANIFEST_BYTES_MAX, PATHS_MAX};

use super::{Converter, MountItem, Project, Service, Volume, VolumeKind, add_tmpfs, add_volume, file, slug};
use crate::{
    convert::Pin,
    finding::{Finding, KeyResult},
    load::{Entry, Loader, join_normalized},
};

/// The most files and directories of one local path.
const ENTRIES_MAX: usize = 200_000;
/// The room in a manifest for what follows the files: further mounts, digests and the annotation.
const SPARE_BYTES: usize = 8 * 1024;
/// Ends the name of a volume that was created around older ones, and has nothing at their paths. Without it, the
/// nested volumes are from 0.3.0, where each had data of its own.
const REST_SUFFIX: &str = ".rest";

/// The names of volumes, by local directory.
pub(super) type DirVolumes = BTreeMap<PathBuf, String>;

/// The volumes for the local directories of a stack.
#[derive(Default)]
pub(crate) struct LocalVolumes {
    /// Those that a service of these files may write to.
    written: DirVolumes,
    /// Those of other files or profiles, or of earlier versions of the file.
    others: DirVolumes,
}

impl LocalVolumes {
    /// Returns the volumes of local directories that the service's mount at `target` may use. The volumes in `written`
    /// are always usable. Those in `others`, which come from other files, profiles or releases, are usable only by a
    /// service with a single instance.
    pub(super) fn usable_by(&self, service: &Service, target: &str, loader: &Loader<'_>) -> DirVolumes {
        let is_copy = loader.existing.copies.contains(&(service.guid().to_owned(), target.to_owned()));
        let is_single =
            !service.has_replicas() && service.manifest.lrp.selector.is_empty() && service.pin != Pin::Any;
        let is_nested = |dir: &Path| self.written.keys().any(|outer| dir.starts_with(outer));
        let shared = self.others.iter().filter(|(dir, name)| {
            // A mount that is deployed as a copy does not switch to an unused volume that an old release has left.
            let stays_copy = is_copy && !is_nested(dir) && !loader.existing.written.contains(*name);
            is_single && !stays_copy
        });
        shared.chain(&self.written).map(|(dir, name)| (dir.clone(), name.clone())).collect()
    }
}

impl Converter<'_> {
    /// Assigns volumes to the local directories. Existing volumes stay. Any other writable directory gets a new one,
    /// unless it is inside a directory that has a volume.
    pub(super) fn local_volumes(
        &self,
        writable: &BTreeSet<PathBuf>,
        mounted: &BTreeSet<PathBuf>,
    ) -> LocalVolumes {
        if self.is_classic {
            let written = writable.iter().map(|dir| (dir.clone(), self.volume_name_for_dir(dir))).collect();
            return LocalVolumes { written, ..LocalVolumes::default() };
        }
        let mut volumes = self.existing_volumes(mounted);
        for dir in writable {
            if !dir.ancestors().any(|outer| volumes.contains_key(outer)) {
                // The suffix marks a volume that is created around older ones.
                let suffix =
                    if volumes.keys().any(|inner| inner.starts_with(dir)) { REST_SUFFIX } else { "" };
                volumes.insert(dir.clone(), self.volume_name_for_dir(dir) + suffix);
            }
        }
        // Split off the volumes that contain a writable directory.
        let written =
            volumes.extract_if(.., |outer, _| writable.iter().any(|dir| dir.starts_with(outer))).collect();
        LocalVolumes { written, others: volumes }
    }

    /// Maps local directories to the volumes that exist for them: those in the stack's record, and those whose name is
    /// derived from a mounted directory or from one above it.
    fn existing_volumes(&self, mounted: &BTreeSet<PathBuf>) -> DirVolumes {
        let Loader { existing, dir: stack_dir, .. } = self.loader;
        let is_mounted = |dir: &PathBuf| mounted.iter().any(|path| path.starts_with(dir));
        let mut volumes = DirVolumes::new();
        for (name, source) in existing.directories.get(self.name).into_iter().flatten() {
            let mut dir = join_normalized(stack_dir, source.as_ref());
            let path_tail = source.trim_start_matches("../");
            // `source` may be relative to a compose file in another directory, so try it with other numbers of `..`.
            if !is_mounted(&dir) && !path_tail.is_empty() {
                let mut candidates = stack_dir.ancestors().map(|above| above.join(path_tail));
                dir = candidates
                    .find(|moved| is_mounted(moved) && !stack_dir.starts_with(moved))
                    .unwrap_or(dir);
            }
            volumes.insert(dir, name.clone());
        }

        let ancestors = mounted.iter().flat_map(|path| path.ancestors());
        for dir in ancestors.filter(|dir| mounted.contains(*dir) || dir.starts_with(stack_dir)) {
            let names = [self.volume_name_for_dir(dir), self.volume_name_for_dir(dir) + REST_SUFFIX];
            if let Some(name) = names.into_iter().find(|name| existing.volumes.contains(name))
                && !self.loader.is_file(dir)
            {
                // If the record has this volume under a directory that is not mounted, this one replaces it.
                volumes.retain(|other, known| *known != name || is_mounted(other));
                volumes.insert(dir.to_owned(), name);
            }
        }
        volumes
    }

    /// A local path relative to the stack's directory, which is the same in every checkout.
    fn relative_to_stack_dir(&self, dir: &Path) -> String {
        for (levels_up, top) in self.loader.dir.ancestors().enumerate() {
            if let Ok(below) = dir.strip_prefix(top) {
                return "../".repeat(levels_up) + &below.to_string_lossy();
            }
        }
        String::new()
    }

    fn volume_name_for_dir(&self, dir: &Path) -> String {
        let home = self.loader.variables.get("HOME").and_then(|home| dir.strip_prefix(home).ok());
        let short = dir.strip_prefix(&self.loader.dir).ok().or(home).unwrap_or(dir);
        format!("{}-dir-{}", self.name, slug(&short.to_string_lossy())).trim_end_matches('-').to_owned()
    }
}

/// A file or directory at or below a mounted path.
#[derive(Debug, Clone)]
pub(crate) struct LocalEntry {
    pub(crate) path: PathBuf,
    /// What follows the mounted path: nothing, or a slash and more.
    pub(crate) below: String,
    /// `None` for a directory.
    pub(crate) file_mode: Option<u32>,
    pub(crate) options: PathOptions,
}

/// Converts one mount of a local path, and adds it to a service.
pub(super) struct LocalMount<'a> {
    pub(super) converter: &'a Converter<'a>,
    pub(super) item: &'a MountItem<'a>,
    pub(super) writable: &'a DirVolumes,
    pub(super) service: &'a mut Service,
    pub(super) project: &'a mut Project,
}

impl LocalMount<'_> {
    /// Mounts a local path: as a part of a volume, as a copy of a file, or as a read-only copy of a directory.
    pub(super) fn add(&mut self, path: &Path, may_be_missing: bool) -> KeyResult {
        let loader = self.converter.loader;
        let writable = self.writable;
        let MountItem { target, read_only, .. } = self.item;
        let display_path = loader.display_path(path);
        let is_missing =
            may_be_missing && loader.disk.entry(path).is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        if !is_missing {
            self.copy(path, target)?;
        }

        let volume_dir = path.ancestors().find(|volume_dir| writable.contains_key(*volume_dir));
        let is_file = loader.is_file(path);
        if is_file
            && !read_only
            && let Some(volume) = self.volume_with_classic_copy(target)
        {
            self.note(format!("{display_path} stays a copy in the volume {volume}"));
            return Ok(());
        }

        let is_writable_dir = !read_only && !is_file;
        let volume_dir = volume_dir
            .filter(|volume_dir| *volume_dir == path || is_writable_dir || self.may_share(volume_dir));
        if let Some(volume_dir) = volume_dir {
            let name = self.mount_volume(volume_dir, path, target)?;
            let verb = if volume_dir == path { "becomes" } else { "is in" };
            self.note(format!("{display_path} {verb} the volume {name}; nothing is copied back"));
        } else if is_file {
            self.service.options(target).mount = if *read_only { "ro" } else { "rw" }.to_owned();
            if !read_only && !self.converter.is_classic && !self.service.is_task {
                self.note(format!("each instance keeps its own copy of {display_path}, so updates stop it first; add :ro to avoid that"));
            } else if !read_only {
                self.note(format!(
                    "is a copy of {display_path}, and each start discards changes to it; add :ro"
                ));
            }
        } else {
            if is_missing {
                self.note(format!("{display_path} does not exist, so the directory is empty"));
            }
            // The copied files go into a tmpfs, which is then read-only.
            add_tmpfs(&mut self.service.manifest.base.lrp, &format!("{target}:mode=755,exec"));
            "ro".clone_into(&mut self.service.options(target).mount);
        }

        // Mount the volumes of the directories below this path too, where the service can share them.
        for inner in writable.keys().filter(|inner| *inner != path) {
            let Ok(relative) = inner.strip_prefix(path) else { continue };
            let target = format!("{target}/{}", relative.display());
            if volume_dir.is_some_and(|volume_dir| !writable[volume_dir].ends_with(REST_SUFFIX)) {
                self.note(format!("is separate from the volume of {}", loader.display_path(inner)));
            } else if !self.is_hidden(&target) && self.may_share(inner) {
                let name = self.mount_volume(inner, inner, &target)?;
                self.note(format!("{target} is the volume {name}"));
            }
        }
        Ok(())
    }

    /// Returns the name of the volume into which 0.3.0 copied the writable file `target`, if it did. That volume has
    /// the program's changes.
    fn volume_with_classic_copy(&self, target: &str) -> Option<&str> {
        let lrp = &self.service.manifest.lrp;
        let key = (lrp.process_guid.clone(), target.to_owned());
        if self.service.packed.contains_key(target) || !self.converter.loader.existing.copied.contains(&key) {
            return None;
        }
        let enclosing = lrp.volumes.iter().rfind(|mount| Path::new(target).starts_with(&mount.path))?;
        if enclosing.name.is_empty() { None } else { Some(&enclosing.name) }
    }

    /// Whether the service can use the volume that another mount has created for `dir`. That needs a single instance,
    /// and a stack that is not in the classic form. Otherwise it adds a note that the two mounts are separate.
    fn may_share(&self, dir: &Path) -> bool {
        let lrp = &self.service.manifest.lrp;
        let own = &self.service.manifest.own;
        let is_single = own.instances <= Some(1) && lrp.everywhere.is_none() && lrp.selector.is_empty();
        let may_share = is_single && !self.converter.is_classic;
        if !may_share {
            self.note(format!("is separate from the volume of {}", self.converter.loader.display_path(dir)));
        }
        may_share
    }

    /// Mounts `path`, which is at or below the writable directory `dir`. Returns the name of the volume.
    fn mount_volume(&mut self, dir: &Path, path: &Path, target: &str) -> KeyResult<String> {
        let loader = self.converter.loader;
        let node = self.item.node;
        // Outside the stack's directory the volume's name has the absolute path, which differs for each try of a step.
        if loader.is_step && !dir.starts_with(&loader.dir) {
            return Err(node.at.error("is outside the stack's directory", "use a named volume, or add :ro"));
        }
        let name = self.writable[dir].clone();
        let mount = Mount {
            name: name.clone(),
            path: target.to_owned(),
            read_only: self.item.read_only,
            ..Mount::default()
        };
        let volume = Volume {
            source: self.converter.relative_to_stack_dir(dir),
            kind: VolumeKind::Directory,
            backup: None,
            at: node.at.clone(),
        };
        add_volume(mount, &volume, node, &mut self.service.manifest.base.lrp, self.project)?;
        let options = self.service.options(target);
        options.nocopy = true;
        options.subpath = path.strip_prefix(dir).unwrap_or(path).display().to_string();
        Ok(name)
    }

    /// Whether another item covers a path in the container.
    fn is_hidden(&self, target: &str) -> bool {
        self.item.hidden.iter().any(|other| Path::new(target).starts_with(other))
    }

    /// Adds a local file, or all files below a local directory, to the manifest. If they do not fit, it marks them for
    /// upload as an image instead.
    fn copy(&mut self, path: &Path, target: &str) -> KeyResult {
        let loader = self.converter.loader;
        let manifest_before = self.service.manifest.clone();
        let mut entries = Vec::new();
        self.walk(path, String::new(), &mut entries)?;
        if self.try_inline(&entries)? {
            // Neither the group nor others may read it.
            let is_private = |mode: u32| mode & 0o044 == 0;
            for entry in entries.iter().filter(|entry| entry.file_mode.is_some_and(is_private)) {
                self.note(format!(
                    "{} is private, but the role read shows it; use secrets",
                    loader.display_path(&entry.path)
                ));
            }
            return Ok(());
        }

        // Undo what `try_inline` has added.
        self.service.manifest = manifest_before;
        if self.converter.is_classic {
            let text = format!("{} does not fit into the 256 KiB of a manifest", loader.display_path(path));
            return Err(self
                .item
                .node
                .at
                .error(text, "upgrade all servers, and run capstan cluster finalize"));
        }
        self.note(format!(
            "{} does not fit into the manifest, so up uploads it as an image",
            loader.display_path(path)
        ));
        let options = self.service.options(target);
        // The first entry is the mounted path itself. The image is a placeholder until the files are packed.
        options.clone_from(&entries[0].options);
        options.image = format!("{}/not-uploaded@sha256:{:064}", Image::STORE, 0);
        self.service.packed.insert(target.to_owned(), entries);
        Ok(())
    }

    /// Puts the entries into the manifest, and returns whether they fit.
    fn try_inline(&mut self, entries: &[LocalEntry]) -> KeyResult<bool> {
        let is_classic = self.converter.is_classic;
        let mut total_bytes = 0;
        for LocalEntry { path, below, file_mode, options } in entries {
            let target = format!("{}{below}", self.item.target);
            if *options != PathOptions::default() {
                self.service.options(&target).clone_from(options);
            }
            let Some(mode) = *file_mode else { continue };
            let bytes = match self.converter.loader.disk.read(path) {
                Err(error) if error.kind() == io::ErrorKind::FileTooLarge => return Ok(false),
                read => read.map_err(|error| self.unreadable(path, &error))?,
            };
            total_bytes += target.len() + bytes.len();
            if total_bytes > MANIFEST_BYTES_MAX {
                return Ok(false);
            }
            let is_executable = mode & 0o100 != 0;
            let classic_mode = if is_executable { 0o755 } else { 0o644 };
            let mode = if is_classic { classic_mode } else { mode };
            let explicit_mode = if mode == 0o644 { None } else { Some(mode) };
            self.service.manifest.lrp.files.push(file(&target, bytes, explicit_mode));
        }
        let manifest = &self.service.manifest;
        let bytes = serde_json::to_vec(manifest).map_or(0, |json| json.len()) + SPARE_BYTES;
        let has_room = manifest.lrp.files.len() <= FILES_MAX && manifest.extras.paths.len() <= PATHS_MAX;
        Ok(is_classic || (has_room && bytes <= MANIFEST_BYTES_MAX))
    }

    /// Appends an entry for `path` to `entries`, and then recurses into its children in the order of their names. It
    /// skips those that another mount hides. `below` is the part of `path` after the mounted path.
    fn walk(&self, path: &Path, below: String, entries: &mut Vec<LocalEntry>) -> KeyResult {
        let loader = self.converter.loader;
        let disk = self.converter.loader.disk;
        if entries.len() == ENTRIES_MAX {
            let text = format!("has more than {ENTRIES_MAX} files and directories");
            return Err(self
                .item
                .node
                .at
                .error(text, "use a named volume, and fill it with capstan volume import"));
        }
        let unreadable = |error: io::Error| self.unreadable(path, &error);
        let (file_mode, children) = match disk.entry(path).map_err(unreadable)? {
            Entry::File { mode } => (Some(mode & 0o777), BTreeSet::new()),
            Entry::Directory => (None, disk.list(path).map_err(unreadable)?),
            Entry::Special => return Err(unreadable(io::Error::other("it is not a file or a directory"))),
        };

        // The owner of the stack's directory maps to the container's user. Any other owner was set on purpose.
        let access = disk.access(path);
        let mut options = PathOptions::default();
        let is_other_user =
            |uid: u32| disk.access(&loader.dir).is_some_and(|(stack_uid, ..)| stack_uid != uid);
        let owner = access.filter(|(uid, ..)| is_other_user(*uid));
        if let Some((uid, gid, _)) = owner {
            options.uid = uid.try_into().ok();
            options.gid = gid.try_into().ok();
        }
        let explicit_mode = access.map(|(.., mode)| mode).filter(|mode| *mode != 0o755);
        let is_directory = file_mode.is_none();
        let is_implied_by_children = !children.is_empty() && explicit_mode.is_none() && owner.is_none();
        if is_directory && !is_implied_by_children {
            options.directory = !below.is_empty();
            options.mode = explicit_mode.map(|mode| format!("{mode:04o}")).unwrap_or_default();
        }
        entries.push(LocalEntry { path: path.to_owned(), below: below.clone(), file_mode, options });

        for child in children {
            let name = child.file_name().and_then(|name| name.to_str());
            let name = name.ok_or_else(|| unreadable(io::Error::other("a name in it is not UTF-8")))?;
            if !self.is_hidden(&format!("{}{below}/{name}", self.item.target)) {
                self.walk(&child, format!("{below}/{name}"), entries)?;
            }
        }
        Ok(())
    }

    fn unreadable(&self, path: &Path, error: &io::Error) -> Finding {
        let text = format!("cannot read {}: {error}", self.converter.loader.display_path(path));
        self.item.node.at.error(text, "create it, or correct its path")
    }

    fn note(&self, text: String) {
        self.converter.add(self.item.node.at.note(text));
    }
}
