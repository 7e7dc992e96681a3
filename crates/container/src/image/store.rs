//! The directory with the images of a cell.
//!
//! | path | holds |
//! |---|---|
//! | `layers/HEX/fs` | a layer, unpacked. `HEX` is the digest of its archive |
//! | `layers/HEX/bytes` | its size on disk |
//! | `layers/HEX/blob` | a sparse file of the archive's size, which keeps skopeo from downloading it again |
//! | `images/HEX` | a [`ImageRecord`] |
//! | `tags/HASH` | the digest that a tag had last |
//! | `scratch/NAME` | a pull or a deletion in progress |
//!
//! Everything appears and disappears by rename. The users of a layer hold a shared `flock` on its directory,
//! whose modification time is that of the last use. A directory in `scratch` without a lock is garbage.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
    process,
    time::{Duration, SystemTime},
};

use capstan_os::{DraftFile, Space};
use capstan_types::Image;
use serde::{Deserialize, Serialize};

use super::{ImageConfig, at, sha256};
use crate::request::Store;

/// An unpacked image. Nothing deletes its layers until it is dropped.
#[derive(Debug)]
pub struct LocalImage {
    pub digest: String,
    /// Lowest first. None occurs twice, because overlayfs refuses that.
    pub layers: Vec<PathBuf>,
    pub config: ImageConfig,
    _in_use: Vec<Layer>,
}

/// What the store keeps of the manifest and the configuration of an image.
#[derive(Serialize, Deserialize)]
pub(super) struct ImageRecord {
    /// Digests in hex, lowest first.
    pub(super) layers: Vec<String>,
    /// Unparsed, so that a later version finds the fields that this one ignores.
    pub(super) config: serde_json::Value,
}

/// A shared file lock that marks an image layer as in use.
#[derive(Debug)]
pub(super) struct Layer(File);

impl Layer {
    /// `None` if there is none at `dir`.
    pub(super) fn open(dir: &Path) -> io::Result<Option<Self>> {
        let locked_dir = lock(dir, File::lock_shared)?;
        Ok(locked_dir.map(Self).inspect(Self::touch))
    }

    /// A failure only changes the order of deletion.
    fn touch(&self) {
        let _ = self.0.set_modified(SystemTime::now());
    }
}

impl Drop for Layer {
    fn drop(&mut self) {
        self.touch();
    }
}

/// A directory in `scratch` that belongs to this process, and is removed when this is dropped.
pub(super) struct Scratch {
    pub(super) dir: PathBuf,
    _lock: File,
}

impl Drop for Scratch {
    /// After a failure, [`Store::shrink`] tries again, and reports it.
    fn drop(&mut self) {
        let _ = remove_all(&self.dir);
    }
}

impl Store {
    /// Creates the directories of the store. They are closed to other users, because the layers contain setuid
    /// programs.
    pub(super) fn create(&self) -> io::Result<()> {
        ["layers", "images", "tags", "scratch"].iter().try_for_each(|name| {
            DirBuilder::new().recursive(true).mode(0o700).create(self.dir.join(name)).map_err(at(&self.dir))
        })
    }

    pub(super) fn layer_dir(&self, hex: &str) -> PathBuf {
        self.dir.join("layers").join(hex)
    }

    pub(super) fn layer_dirs(&self) -> io::Result<Vec<PathBuf>> {
        list(&self.dir.join("layers"))
    }

    fn record_file(&self, digest: &str) -> PathBuf {
        self.dir.join("images").join(digest.trim_start_matches("sha256:"))
    }

    fn tag_file(&self, image: &Image) -> PathBuf {
        self.dir.join("tags").join(sha256(image.to_string().as_bytes()))
    }

    /// Opens an image, and locks its layers against deletion. Returns `None` unless the whole image is present.
    pub(super) fn open(&self, digest: &str) -> io::Result<Option<LocalImage>> {
        let Some(record) = read_record(&self.record_file(digest))? else { return Ok(None) };
        let mut layers = Vec::new();
        let mut in_use = Vec::new();
        let mut seen = BTreeSet::new();
        // The highest copy of a layer hides all that a lower copy would add.
        for hex in record.layers.iter().rev() {
            if !seen.insert(hex) {
                continue;
            }
            let Some(layer) = Layer::open(&self.layer_dir(hex))? else { return Ok(None) };
            layers.insert(0, self.layer_dir(hex).join("fs"));
            in_use.push(layer);
        }
        let config = serde_json::from_value(record.config)?;
        Ok(Some(LocalImage { digest: digest.to_owned(), layers, config, _in_use: in_use }))
    }

    pub(super) fn write_record(&self, digest: &str, record: &ImageRecord) -> io::Result<()> {
        self.replace(&self.record_file(digest), &serde_json::to_vec(record)?)
    }

    /// The image that a tag had last, if it is present.
    pub(super) fn cached_image(&self, image: &Image) -> io::Result<Option<LocalImage>> {
        self.cached_digest(image)?.map_or(Ok(None), |digest| self.open(&digest))
    }

    fn cached_digest(&self, image: &Image) -> io::Result<Option<String>> {
        read(&self.tag_file(image))
    }

    pub(super) fn remember_digest(&self, image: &Image, digest: &str) -> io::Result<()> {
        if self.cached_digest(image)?.as_deref() == Some(digest) {
            return Ok(());
        }
        self.replace(&self.tag_file(image), digest.as_bytes())
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let scratch = self.scratch(&process::id().to_string(), || ())?;
        DraftFile::create(scratch.dir.join("new"), 0o666, bytes)?.sync()?.rename(path).map_err(at(path))
    }

    /// Creates, locks and empties the scratch directory `name`. If another process holds the lock, this calls
    /// `on_wait`, and waits.
    pub(super) fn scratch(&self, name: &str, mut on_wait: impl FnMut()) -> io::Result<Scratch> {
        let dir = self.dir.join("scratch").join(name);
        loop {
            match fs::create_dir(&dir) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                made => made.map_err(at(&dir))?,
            }
            let held = lock(&dir, |file| {
                file.try_lock().or_else(|_| {
                    on_wait();
                    file.lock()
                })
            })?;
            // Without a lock, the previous holder has removed the directory, so the loop creates it again.
            if let Some(held) = held {
                list(&dir)?.iter().try_for_each(|garbage| remove_all(garbage))?;
                return Ok(Scratch { dir, _lock: held });
            }
        }
    }

    /// Fails unless the disk has room for `bytes` more.
    pub(super) fn check_free_space(&self, bytes: u64) -> io::Result<()> {
        if Space::at(&self.dir)?.fits(bytes) { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }

    /// Deletes garbage, and then the layers that were unused longest, until at most `bytes_max` are left or all
    /// are in use.
    pub(super) fn shrink(&self, bytes_max: u64) -> io::Result<()> {
        self.delete_layers(|total, _| total > bytes_max)
    }

    /// Deletes garbage, and then the layers that have been unused for `unused_for`, as long as the disk lacks room.
    /// The images in `needed` stay.
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn free(
        &self,
        needed: &[String],
        unused_for: Duration,
        lacks_room: impl Fn() -> bool,
    ) -> io::Result<()> {
        let open = |image: Image| match &image.digest {
            Some(digest) => self.open(digest),
            None => self.cached_image(&image),
        };
        // Open images lock their layers, which protects them from the deletion.
        let _in_use: Vec<_> =
            needed.iter().filter_map(|reference| super::parse(reference).ok()).map(open).collect();
        self.delete_layers(|_, used_at| {
            let idle_time = used_at.and_then(|at| at.elapsed().ok());
            let is_stale = idle_time.is_none_or(|idle_time| idle_time >= unused_for);
            is_stale && lacks_room()
        })
    }

    /// Whether a pull has ever created its directories.
    pub fn exists(&self) -> bool {
        self.dir.join("scratch").exists()
    }

    /// Deletes the files of pulls and deletions that were killed.
    ///
    /// # Errors
    /// A file cannot be deleted.
    pub fn delete_garbage(&self) -> io::Result<()> {
        if !self.exists() {
            return Ok(());
        }
        for dir in list(&self.dir.join("scratch"))? {
            if let Some(_lock) = lock_if_unused(&dir)? {
                remove_all(&dir)?;
            }
        }
        Ok(())
    }

    /// Deletes garbage, and then the unused layers that `should_delete` selects, least recently used first. It gets the
    /// size of all remaining layers, and the last use of the next one.
    fn delete_layers(&self, should_delete: impl Fn(u64, Option<SystemTime>) -> bool) -> io::Result<()> {
        self.delete_garbage()?;
        let mut layers = Vec::new();
        for dir in self.layer_dirs()? {
            let used_at = dir.metadata().and_then(|metadata| metadata.modified()).ok();
            layers.push((used_at, layer_bytes(&dir)?, dir));
        }
        layers.sort();
        let mut total: u64 = layers.iter().map(|(_, bytes, _)| bytes).sum();
        for (used_at, bytes, dir) in layers {
            if should_delete(total, used_at)
                && let Some(_lock) = lock_if_unused(&dir)?
            {
                // Move the layer away first, so that a partly deleted one is never visible.
                let garbage = self.dir.join("scratch").join(format!("layer-{}", dir.metadata()?.ino()));
                fs::rename(&dir, &garbage).map_err(at(&dir))?;
                remove_all(&garbage)?;
                total -= bytes;
            }
        }
        self.delete_dangling_records()
    }

    /// Deletes the records of images that lack a layer, and then the tags whose image has no record.
    fn delete_dangling_records(&self) -> io::Result<()> {
        for file in list(&self.dir.join("images"))? {
            let is_whole = |record: ImageRecord| record.layers.iter().all(|hex| self.layer_dir(hex).exists());
            if !read_record(&file)?.is_some_and(is_whole) {
                remove_all(&file)?;
            }
        }
        for file in list(&self.dir.join("tags"))? {
            if read(&file)?.is_some_and(|digest| !self.record_file(&digest).exists()) {
                remove_all(&file)?;
            }
        }
        Ok(())
    }
}

/// The size on disk of the layer at `dir`; 0 if it is gone.
pub(super) fn layer_bytes(dir: &Path) -> io::Result<u64> {
    Ok(read(&dir.join("bytes"))?.and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
}

/// Removes a file or a tree, if it exists. Follows no link.
pub(super) fn remove_all(path: &Path) -> io::Result<()> {
    let is_dir = path.symlink_metadata().is_ok_and(|file| file.is_dir());
    let removed = if is_dir { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    none_if_not_found(removed).map(drop).map_err(at(path))
}

fn lock_if_unused(dir: &Path) -> io::Result<Option<File>> {
    lock(dir, |file| Ok(file.try_lock()?))
}

/// Locks a directory. `None` if it is missing, was removed meanwhile, or `take` would block.
fn lock(dir: &Path, take: impl FnOnce(&File) -> io::Result<()>) -> io::Result<Option<File>> {
    let Some(file) = none_if_not_found(File::open(dir)).map_err(at(dir))? else { return Ok(None) };
    match take(&file) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
        taken => taken.map_err(at(dir))?,
    }
    let locked_inode = file.metadata()?.ino();
    let is_same_directory =
        none_if_not_found(dir.metadata())?.is_some_and(|current| current.ino() == locked_inode);
    Ok(is_same_directory.then_some(file))
}

/// A damaged record counts as missing, so that the next pull replaces it.
fn read_record(path: &Path) -> io::Result<Option<ImageRecord>> {
    Ok(read(path)?.and_then(|json| serde_json::from_str(&json).ok()))
}

fn read(path: &Path) -> io::Result<Option<String>> {
    none_if_not_found(fs::read_to_string(path)).map_err(at(path))
}

fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    fs::read_dir(dir).map_err(at(dir))?.map(|entry| Ok(entry?.path())).collect()
}

/// Turns `NotFound` into `None`.
fn none_if_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
