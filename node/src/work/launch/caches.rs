//! Puts the caches of a step at their paths, and returns them to the [`CacheStore`].

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use bytesize::ByteSize;
use capstan_container::request::{Bind, BindSource};
use capstan_guardian::protocol::End;
use capstan_model::requests::steps::CacheUser;
use capstan_os::path_of;
use rustix::fs::{Mode, OFlags, mkdirat, openat};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{JobLaunch, Masks, directory::rename_new, program::exit_code};
use crate::work::cache_store::{CacheStore, CopyCondition};

/// The copy of a cache, in [`TakenCache::directory`].
const FILES: &str = "files";
/// The exit code of git after an error.
const GIT_FATAL: i32 = 128;

/// The caches that a pipeline step uses, with their paths and the store that keeps them between runs.
#[derive(Serialize, Deserialize)]
pub struct Caches {
    pub store: CacheStore,
    #[serde(default)]
    pub user: Option<CacheUser>,
    /// By the full names of the caches. An absolute path is one in the image.
    pub paths: BTreeMap<Arc<str>, Arc<str>>,
}

/// A cache that one try of a step has checked out of the machine's cache store.
pub(super) struct TakenCache<'a> {
    caches: &'a Caches,
    name: &'a str,
    path: &'a Path,
    /// In the scratch directory.
    directory: PathBuf,
    /// The top directory of the step.
    top: File,
    /// All steps that use this path in a workspace have a shared lock on it.
    workspace_lock: Option<File>,
    condition: CopyCondition,
}

/// How a try has ended its use of its caches.
#[derive(Debug, Clone, Copy)]
pub(super) enum CacheUse {
    Unused,
    Succeeded,
    Failed,
    Interrupted,
    /// It got SIGKILL, or one of its processes still runs.
    Abandoned,
}

impl CacheUse {
    /// Classifies a try by the end of its process. `is_stopped` says whether it got SIGTERM.
    pub(super) fn of(end: End, is_stopped: bool) -> Self {
        // Shells and containers report a signal as 128 plus its number.
        const KILLED: u8 = 128 + 9;
        match (exit_code(end), is_stopped) {
            (KILLED, _) => Self::Abandoned,
            (129..=192, _) | (_, true) => Self::Interrupted,
            (0, _) => Self::Succeeded,
            _ => Self::Failed,
        }
    }

    /// Returns the condition of a cache's copy after a try has used it in this way, or `None` if the copy must be
    /// dropped. An interrupted try makes the copy suspect. A suspect copy is dropped unless the next try that uses it
    /// succeeds, so a damaged copy fails at most one try.
    fn condition_after(self, before: CopyCondition) -> Option<CopyCondition> {
        match (self, before) {
            (Self::Unused, _) => Some(before),
            (Self::Succeeded, _) | (Self::Failed, CopyCondition::Sound) => Some(CopyCondition::Sound),
            (Self::Interrupted, CopyCondition::Sound) => Some(CopyCondition::Suspect),
            (Self::Abandoned, _) | (_, CopyCondition::Suspect) => None,
        }
    }
}

/// The I/O error for a cache of a step that cannot be used, with the cache's path.
#[derive(Debug, thiserror::Error)]
#[error("cannot provide the cache at {0}: {1}")]
pub(super) struct NoCache(Arc<str>, io::Error);

/// Moves each cache of a step from the store into the scratch directory, or creates an empty one. For a cache in a
/// workspace it also takes a shared lock, which shows other steps that the cache is in use.
pub(super) fn take<'a>(
    launch: &'a JobLaunch,
    scratch: &Path,
    top: &Path,
) -> Result<Vec<TakenCache<'a>>, NoCache> {
    let Some(caches @ Caches { store, user, paths }) = &launch.caches else { return Ok(Vec::new()) };
    let take_one = |name: &'a str, path: &'a str| -> io::Result<_> {
        let mut workspace_lock = None;
        if let Some(workspace) = &launch.workspace
            && !path.starts_with('/')
        {
            let lock_file = File::create(entry_for(Path::new(workspace), path))?;
            lock_file.lock_shared()?;
            workspace_lock = Some(lock_file);
        }

        let directory = entry_for(scratch, path);
        fs::create_dir(&directory)?;
        let files = directory.join(FILES);
        let condition = match store.take(name, *user, &files)? {
            Some(condition) => condition,
            None => {
                fs::create_dir(&files)?;
                CopyCondition::Sound
            }
        };
        let top = File::open(top)?;
        Ok(TakenCache { caches, name, path: Path::new(path), directory, top, workspace_lock, condition })
    };

    let mut taken = Vec::new();
    for (name, path) in paths {
        let cache = take_one(name, path).map_err(|error| NoCache(path.clone(), error))?;
        taken.push(cache);
    }
    Ok(taken)
}

/// Moves a taken cache to its relative path.
pub(super) fn place(scratch: &Path, top: &Path, path: &Arc<str>) -> Result<(), NoCache> {
    move_into_place(scratch, top, path).map_err(|error| NoCache(path.clone(), error))
}

/// Moves a cache from the scratch directory to `path` below `top`. If a directory exists there, it stays, and the
/// step is told so.
fn move_into_place(scratch: &Path, top: &Path, path: &str) -> io::Result<()> {
    let top = File::open(top)?;
    let source = files(scratch, path);
    let (_parent, target) = open_target(&top, Path::new(path))?;
    rename_new(&source, &target)?;
    // `rename_new` leaves the source alone if the target exists.
    let was_occupied = source.exists();
    if was_occupied {
        // Fails unless the path is a real directory.
        open_directory(&top, Path::new(path))?;
        eprintln!("capstan: {path} exists already, and replaces the cache");
    }
    Ok(())
}

pub(super) fn relative_paths(launch: &JobLaunch) -> impl Iterator<Item = &Arc<str>> {
    launch.caches.iter().flat_map(|caches| caches.paths.values()).filter(|path| !path.starts_with('/'))
}

/// Returns a bind mount for each cache whose path is absolute.
pub(super) fn mounts(launch: &JobLaunch, scratch: &Path) -> Vec<Bind> {
    let paths = launch.caches.iter().flat_map(|caches| caches.paths.values());
    let mount = |path: &Arc<str>| Bind {
        source: BindSource::Owned(files(scratch, path)),
        path: path.to_string(),
        read_only: false,
    };
    paths.filter(|path| path.starts_with('/')).map(mount).collect()
}

/// Puts the caches back into the store, except those that the try may have damaged. A failure is only printed, and
/// does not fail the step.
pub(super) fn save(caches: &[TakenCache<'_>], cache_use: CacheUse, masks: &Masks) {
    for cache in caches {
        let condition = cache_use.condition_after(cache.condition);
        let condition = condition.ok_or_else(|| io::Error::other("an interrupted try may have damaged it"));
        if let Err(error) = condition.and_then(|condition| cache.save(condition)) {
            let error = masks.text(&error.to_string());
            eprintln!("capstan: cannot keep the cache at {}: {error}", cache.path.display());
        }
    }
}

/// Prints a hint if the end of the step suggests a mistake with a relative cache path: `git clone` has failed
/// because the cache was in its directory, or the cache stayed empty because its path ignores `dir`.
pub(super) fn print_hints(launch: &JobLaunch, top: &Path, end: End) {
    let has_clone_failed = || launch.command.join(" ").contains("git clone") && !top.join(".git").exists();
    let is_empty = |path: &str| fs::read_dir(top.join(path)).is_ok_and(|mut files| files.next().is_none());
    for path in relative_paths(launch) {
        if end == End::Exited(GIT_FATAL) && has_clone_failed() {
            eprintln!(
                "capstan: git clones only into an empty directory, and the cache at {path} exists from the start\n\
                 next: clone in an earlier step of a workspace, or use git init && git pull URL"
            );
        } else if end == End::Exited(0) && launch.dir.is_some() && is_empty(path) {
            eprintln!(
                "capstan: the cache at {path} is empty; paths begin at the top directory, not at 'dir'"
            );
        }
    }
}

/// The directory of the cache with an absolute path.
pub(super) fn files(scratch: &Path, path: &str) -> PathBuf {
    entry_for(scratch, path).join(FILES)
}

/// The entry for the cache at `path`: its directory in a scratch directory, or its lock file in a workspace.
fn entry_for(parent: &Path, path: &str) -> PathBuf {
    parent.join(format!("cache-{:016x}", xxh3_64(path.as_bytes())))
}

impl TakenCache<'_> {
    /// Puts the copy into the store, unless another step of the workspace still uses it. Fails if it exceeds the
    /// store's limit.
    fn save(&self, condition: CopyCondition) -> io::Result<()> {
        let Caches { store, user, .. } = self.caches;
        let mut files = self.directory.join(FILES);
        if self.path.is_relative() {
            // The cache is among the files of the step, so this first brings it back to the scratch directory.
            files.set_file_name("saved");
            let source = open_directory(&self.top, self.path)?;
            match self.workspace_lock.as_ref().map(File::try_lock) {
                // Another step of the workspace still uses the cache.
                Some(Err(TryLockError::WouldBlock)) => return Ok(()),
                // Copies the files, because later steps of the workspace still need them.
                Some(locked) => {
                    locked?;
                    output_of(
                        Command::new("cp")
                            .args(["-a", "--no-preserve=ownership", "."])
                            .arg(&files)
                            .current_dir(path_of(&source)),
                    )?;
                }
                // Without a workspace, no other step needs the files.
                None => {
                    let (_parent, target) = open_target(&self.top, self.path)?;
                    fs::rename(target, &files)?;
                }
            }
        }

        // `du` prints the size in KiB, a tab, and the path.
        let usage = output_of(Command::new("du").arg("-sk").arg(&files))?;
        let kib = usage.split('\t').next().unwrap_or_default().parse().map_err(io::Error::other)?;
        let size = ByteSize::kib(kib);
        let budget = ByteSize(store.bytes_max);
        if size > budget {
            return Err(io::Error::other(format!(
                "it has {size}, and the setting jobs.caches_max is {budget}"
            )));
        }
        store.put(self.name, user.map(|user| user.request), &files, size.as_u64(), condition)?;
        store.evict(&self.directory)
    }
}

/// Opens the parent directory of a cache. Returns it, and a path to the cache that is valid while it stays open.
fn open_target(top: &File, path: &Path) -> io::Result<(OwnedFd, PathBuf)> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let parent = open_directory(top, parent)?;
    let target = path_of(&parent).join(name);
    Ok((parent, target))
}

/// Opens the directory `path` below `top`, and creates it if needed. It follows no symlinks, because one that a
/// container has created could lead out of `top`.
fn open_directory(top: &File, path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut directory = OwnedFd::from(top.try_clone()?);
    for name in path {
        // If it is still missing, the next call reports that.
        let _ = mkdirat(&directory, name, Mode::from_raw_mode(0o755));
        directory = openat(&directory, name, flags, Mode::empty())?;
    }
    Ok(directory)
}

/// Runs a command, and returns the first line of its output. The error has the first line of its standard error.
fn output_of(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    let first_line =
        |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().next().unwrap_or_default().to_owned();
    if output.status.success() {
        Ok(first_line(&output.stdout))
    } else {
        Err(io::Error::other(first_line(&output.stderr)))
    }
}
