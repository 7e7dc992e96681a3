//! Copies the local files of a compose stack into a volume that programs write to (ADR 70).
//!
//! It is a three-way merge of whole files, as dpkg does for conffiles. The record has the hash of each file as it was
//! last copied. A *conflict* is a file that both the project and a program have changed or created since.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use capstan_os::path_of;
use capstan_types::VolumeComparison;
use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, openat2, renameat, syncfs},
    io::Errno,
};

use super::{
    PARTIAL, Record, hash, open_below, open_parent, open_record, removed_of, save, set_mode, write_below,
};
use crate::{failure::Context, request::FileContent, tools};

/// A comparison names so many files.
const LISTED_FILES_MAX: usize = 10;
/// The files of so many removals are kept.
const REMOVALS_KEPT: u64 = 10;
/// A record remembers so many offers, and so many consents.
const OFFERS_KEPT: usize = 1_024;

/// The local files of a compose stack that one mount may copy into its volume. All paths but `path` are relative to
/// the volume.
#[derive(Debug, Default)]
pub struct Offer {
    pub volume: PathBuf,
    pub subpath: PathBuf,
    /// The path of the mount in the container.
    pub path: String,
    /// The guid of the LRP or the task; `None` for a one-off container.
    pub service: Option<String>,
    pub files: Vec<FileContent>,
    /// With their modes.
    pub directories: Vec<(PathBuf, u32)>,
    /// The paths that other mounts cover, so that the offer says nothing about them.
    pub covered: Vec<PathBuf>,
}

/// What a volume has at a path.
#[derive(PartialEq)]
enum Content {
    Missing,
    /// With its hash.
    File(String),
    Other,
}

/// A three-way merge of local files into a volume, which holds the lock on that volume's record.
pub struct Merge<'a> {
    offer: &'a Offer,
    lock: File,
    record: Record,
    /// Of each file of the offer.
    hashes: Vec<String>,
    digest: String,
}

impl Offer {
    /// Begins a merge: hashes the offered files, and locks the record of the volume until the result is dropped.
    pub fn open(&self) -> io::Result<Merge<'_>> {
        let hashes = self.files.iter().map(|file| hash(file.content()?)).collect::<io::Result<Vec<_>>>()?;
        let files = BTreeSet::from_iter(
            self.files.iter().zip(&hashes).map(|(file, hash)| (&file.path, file.mode, hash)),
        );
        let digest = hash(&*serde_json::to_vec(&(files, &self.directories))?)?;
        let (lock, record) = open_record(&self.volume)?;
        Ok(Merge { offer: self, lock, record, hashes, digest })
    }

    /// Opens a path in the volume with `O_PATH`. It follows no symlink, because running containers may change the
    /// volume at any time.
    fn locate(&self, path: &Path) -> rustix::io::Result<File> {
        let top = rustix::fs::open(&self.volume, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        openat2(top, Path::new(".").join(path), OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)
            .map(File::from)
    }

    fn content(&self, path: &str) -> io::Result<Content> {
        match self.locate(path.as_ref()) {
            Ok(found) if found.metadata()?.is_file() => hash(File::open(path_of(&found))?).map(Content::File),
            Ok(_) | Err(Errno::LOOP | Errno::NOTDIR | Errno::XDEV) => Ok(Content::Other),
            Err(Errno::NOENT) => Ok(Content::Missing),
            Err(error) => Err(error).cannot(format_args!("read {path}")),
        }
    }

    fn is_covered(&self, path: &Path) -> bool {
        self.covered.iter().any(|covered| path.starts_with(covered))
    }

    /// Converts paths in the volume to paths in the container, and returns at most [`LISTED_FILES_MAX`] of them.
    fn container_paths(&self, paths: &[impl AsRef<Path>]) -> Vec<String> {
        let below = paths.iter().filter_map(|path| path.as_ref().strip_prefix(&self.subpath).ok());
        below
            .take(LISTED_FILES_MAX)
            .map(|rest| format!("{}/{}", self.path, rest.display()).trim_end_matches('/').to_owned())
            .collect()
    }
}

impl Merge<'_> {
    /// Reports the conflicts and the surplus files of the mount, and changes no file of the volume. With `backup`, an
    /// empty volume, it records the consent that the next copy of the same files overwrites their conflicts. Without
    /// it, such a consent is withdrawn.
    pub fn compare(mut self, backup: Option<&Path>) -> io::Result<VolumeComparison> {
        let mut comparison = VolumeComparison::default();
        comparison.path = self.offer.path.clone();
        comparison.is_written = self.has_program_writes()?;
        comparison.conflicts = self.offer.container_paths(&self.conflicts()?);
        if comparison.is_written || self.offer.files.is_empty() {
            comparison.surplus = self.offer.container_paths(&self.surplus()?);
        }

        let had_consent = self.record.consents.remove(&self.digest).is_some();
        if let Some(backup) = backup {
            self.record.consents.insert(self.digest.clone(), backup.to_owned());
        }
        if had_consent || backup.is_some() {
            self.save()?;
        }
        Ok(comparison)
    }

    /// The conflicts that stop a deployment, by their paths in the container.
    pub fn obstacles(&self) -> io::Result<Vec<String>> {
        let may_conflict = self.key_if_offer_changed().is_some() && self.consented_backup_dir().is_none();
        Ok(if may_conflict { self.offer.container_paths(&self.conflicts()?) } else { Vec::new() })
    }

    /// Copies the changed files, or none. A restart or a one-off container changes only a volume that no program has
    /// written to. Returns whether nothing was left out.
    pub fn copy(mut self) -> io::Result<bool> {
        let offer = self.offer;
        let changed_offer_key = self.key_if_offer_changed();
        let backup = self.consented_backup_dir().cloned();
        let has_changes = offer
            .files
            .iter()
            .zip(&self.hashes)
            .any(|(file, hash)| self.last_copied_hash(&file.path) != Some(hash));

        let is_service = offer.service.is_some();
        let is_deployment = changed_offer_key.is_some() || backup.is_some();
        if !is_deployment {
            if is_service && !has_changes {
                return Ok(true);
            }
            if self.has_program_writes()? {
                // A service that restarts accepts the volume as it is; only a one-off container misses its files.
                return Ok(is_service || !has_changes);
            }
        }

        // This comes first, because a new directory may take the name of an old file.
        if changed_offer_key.is_some() && !offer.files.is_empty() && !self.has_program_writes()? {
            self.remove(self.surplus()?)?;
        }
        if !self.conflicts()?.is_empty() {
            let Some(backup) = backup else { return Ok(false) };
            self.back_up(&backup)?;
        }

        for (path, mode) in &offer.directories {
            open_below(&offer.volume, path, *mode)?;
        }
        for (file, hash) in offer.files.iter().zip(self.hashes.clone()) {
            self.write(file, &hash).cannot(format_args!(
                "write {} in the volume {}",
                file.path,
                offer.volume.display()
            ))?;
        }
        // `write_below` does not sync files that have a `source`.
        if has_changes && offer.files.iter().any(|file| file.source.is_some()) {
            syncfs(&self.lock)?;
        }

        if is_service {
            self.record.consents.remove(&self.digest);
        } else if has_changes {
            // The next start of each service brings its own files back.
            self.record.offers.clear();
        }
        if let Some(key) = changed_offer_key {
            self.record.offers.insert(key, self.digest.clone());
        }
        self.save().map(|()| true)
    }

    /// Returns the key under which the record stores this mount's digest. Returns `None` if the service offered the
    /// same files last time, and for a one-off container.
    fn key_if_offer_changed(&self) -> Option<String> {
        let key = format!("{} {}", self.offer.service.as_ref()?, self.offer.path);
        let has_same_files = self.record.offers.get(&key) == Some(&self.digest);
        if has_same_files { None } else { Some(key) }
    }

    /// If the user has agreed that these files overwrite the changes of programs, returns the directory for the backup.
    /// The consent does not apply to a one-off container.
    fn consented_backup_dir(&self) -> Option<&PathBuf> {
        self.record
            .consents
            .get(&self.digest)
            .filter(|backup| self.offer.service.is_some() && backup.is_dir())
    }

    /// The hash with which a file was last copied.
    fn last_copied_hash(&self, path: &str) -> Option<&str> {
        let (_mode, hash) = self.record.files.get(path)?.split_once(' ')?;
        Some(hash)
    }

    /// Whether the file at `path` still has the content that was last copied into the volume. A file from an imported
    /// foreign archive never counts as untouched.
    fn is_untouched(&self, path: &str) -> io::Result<bool> {
        let is_imported = self.record.imported.as_ref().is_some_and(|imported| imported.contains(path));
        if is_imported {
            return Ok(false);
        }
        let Some(copied) = self.last_copied_hash(path) else { return Ok(false) };
        Ok(self.offer.content(path)? == Content::File(copied.to_owned()))
    }

    /// Returns the offered files that have changed since the last copy, and whose copy would undo what a program has
    /// written or deleted.
    fn conflicts(&self) -> io::Result<Vec<&String>> {
        let mut conflicts = Vec::new();
        for (FileContent { path, .. }, hash) in self.offer.files.iter().zip(&self.hashes) {
            if self.last_copied_hash(path) == Some(hash) {
                continue;
            }
            let is_safe = match self.offer.content(path)? {
                Content::Missing => self.last_copied_hash(path).is_none(),
                Content::File(present) => present == *hash || self.is_untouched(path)?,
                Content::Other => !self.has_program_writes()?,
            };
            if !is_safe {
                conflicts.push(path);
            }
        }
        Ok(conflicts)
    }

    /// Returns the files that were copied into the volume earlier, are unchanged since, and are missing from this
    /// offer.
    fn surplus(&self) -> io::Result<Vec<String>> {
        let offered = BTreeSet::from_iter(self.offer.files.iter().map(|file| &file.path));
        let mut surplus = Vec::new();
        for path in self.record.files.keys().filter(|path| !offered.contains(path)) {
            let is_in_mount =
                Path::new(path).starts_with(&self.offer.subpath) && !self.offer.is_covered(path.as_ref());
            if is_in_mount && self.is_untouched(path)? {
                surplus.push(path.clone());
            }
        }
        Ok(surplus)
    }

    /// Whether the mount has a file that is not an untouched copy. What cannot be read counts as such.
    fn has_program_writes(&self) -> io::Result<bool> {
        let mut pending = vec![self.offer.subpath.clone()];
        while let Some(path) = pending.pop() {
            // Covered paths, unfinished copies and missing files are not writes of a program.
            match self.offer.locate(&path) {
                _ if self.offer.is_covered(&path) || path.ends_with(PARTIAL) => {}
                Err(Errno::NOENT) => {}
                Ok(found) if found.metadata()?.is_dir() => {
                    let Ok(entries) = fs::read_dir(path_of(&found)) else { return Ok(true) };
                    for entry in entries {
                        pending.push(path.join(entry?.file_name()));
                    }
                }
                Ok(_) if self.is_untouched(&path.to_string_lossy())? => {}
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Copies one file into the volume if its content has changed since the last copy, and applies a new mode. Notes
    /// both in the record.
    fn write(&mut self, file: &FileContent, hash: &str) -> io::Result<()> {
        let path = &file.path;
        let version = format!("{:o} {hash}", file.mode);
        if self.last_copied_hash(path) != Some(hash) {
            let has_same_content = self.offer.content(path)? == Content::File(hash.to_owned());
            // In imported data, a file that is not written here still counts as a program's.
            if let Some(imported) = &mut self.record.imported {
                if has_same_content {
                    imported.insert(path.clone())
                } else {
                    imported.remove(path)
                };
            }
            if !has_same_content {
                write_below(&self.offer.volume, file)?;
            }
        }
        let previous = self.record.files.insert(path.clone(), version.clone());
        if previous.is_some_and(|known| known != version) {
            // The program may have deleted or replaced it.
            let _ = set_mode(&self.offer.volume, file);
        }
        Ok(())
    }

    /// Moves files to [`removed_of`] the volume, and removes the directories that become empty.
    fn remove(&mut self, paths: Vec<String>) -> io::Result<()> {
        if paths.is_empty() {
            return Ok(());
        }
        let Offer { volume, subpath, .. } = self.offer;
        // The directories for removed files are reused in rotation.
        let removed_dir = removed_of(volume).join((self.record.removals % REMOVALS_KEPT).to_string());
        self.record.removals = self.record.removals.wrapping_add(1);
        self.save()?;
        if removed_dir.exists() {
            fs::remove_dir_all(&removed_dir)?;
        }

        for path in paths {
            let (parent, name) = open_parent(volume, path.as_ref())?;
            let destination = removed_dir.join(&path);
            fs::create_dir_all(destination.parent().unwrap_or(&removed_dir))?;
            match renameat(parent, name, CWD, &destination) {
                // The volume is a disk of its own, so the file stays.
                Err(Errno::XDEV) => continue,
                moved => moved.cannot(format_args!("remove {path}"))?,
            }
            self.record.files.remove(&path);
            for directory in Path::new(&path).ancestors().skip(1).take_while(|ancestor| ancestor != subpath) {
                let (parent, name) = open_parent(volume, directory)?;
                if fs::remove_dir(path_of(&parent).join(name)).is_err() {
                    break;
                }
            }
        }
        self.save()
    }

    /// Copies the whole volume to `backup`. A complete backup stays, because it is from before an interrupted merge.
    fn back_up(&self, backup: &Path) -> io::Result<()> {
        let (lock, mut record) = open_record(backup)?;
        // `imported` is set only after the copy has been synced.
        let is_complete = record.imported.is_some();
        if !is_complete {
            let mut copy = tools::command("cp")?;
            copy.args(["-a", "--reflink=auto", "--remove-destination"])
                .arg(self.offer.volume.join("."))
                .arg(backup);
            tools::finish(copy.spawn(), "copy the volume before its files are replaced")?;
            syncfs(&lock)?;
            record.imported = Some(BTreeSet::new());
            save(&lock, &record)?;
        }
        Ok(())
    }

    fn save(&mut self) -> io::Result<()> {
        // Bound the size of the record: when it has too many entries, keep only those for the present files.
        if self.record.offers.len().max(self.record.consents.len()) > OFFERS_KEPT {
            self.record.offers.retain(|_, digest| *digest == self.digest);
            self.record.consents.retain(|digest, _| *digest == self.digest);
        }
        save(&self.lock, &self.record)
    }
}
