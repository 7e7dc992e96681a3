//! `capstan __disk`: measures and deletes files with the rights of the work user and of its containers.

use std::{
    cmp::Reverse,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use capstan_container::{
    PROGRAM,
    image::own_container_files,
    request::{Invocation, Store},
};
use capstan_os::{Space, bytes_per_scarce_inode};
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};

use super::{DiskKeeper, device, entries};
use crate::work::{
    cache_store::CacheStore,
    helper::{self, Subcommand},
    images::{REMOVAL_MAX, last_line},
};

/// The most directories whose sizes fit into the output that the guardian holds.
const MEASURED_MAX: usize = 100;
const PARTS_NAMED: usize = 10;

#[derive(Serialize, Deserialize)]
pub(super) enum DiskTask {
    /// Prints the [`TreeSize`] of each directory.
    Measure { directories: Vec<PathBuf>, within: Duration },
    /// Prints the names and sizes of the largest directories in this one, and the sum of the others without a name.
    MeasureParts { directory: PathBuf, within: Duration },
    /// Deletes layers that have been unused for this long, and then caches, until the disk has `free_bytes`. The `needed`
    /// images stay.
    Free {
        images: Option<Store>,
        needed: Vec<String>,
        unused_for: Duration,
        caches: CacheStore,
        free_bytes: u64,
    },
    /// Deletes the files of pulls that were killed.
    DeleteLeftovers(Store),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TreeSize {
    pub(super) bytes: u64,
    pub(super) files: u64,
    /// Whether the time ran out.
    pub(super) is_partial: bool,
}

impl DiskKeeper {
    pub(super) async fn measure(
        &self,
        directories: &[PathBuf],
        within: Duration,
    ) -> io::Result<Vec<TreeSize>> {
        let mut sizes = Vec::new();
        for some in directories.chunks(MEASURED_MAX) {
            let output = self.delegate(DiskTask::Measure { directories: some.to_vec(), within }).await?;
            sizes.extend(serde_json::from_str::<Vec<TreeSize>>(last_line(&output))?);
        }
        Ok(sizes)
    }

    pub(super) async fn measure_volumes(
        &self,
        within: Duration,
    ) -> io::Result<Vec<(Option<String>, TreeSize)>> {
        let output =
            self.delegate(DiskTask::MeasureParts { directory: self.volumes.clone(), within }).await?;
        Ok(serde_json::from_str(last_line(&output))?)
    }

    pub(super) async fn delegate(&self, task: DiskTask) -> io::Result<String> {
        let mut user = self.user.clone();
        // Under root, host processes may run as any user.
        let is_root =
            geteuid().is_root() && matches!(task, DiskTask::Measure { .. } | DiskTask::MeasureParts { .. });
        user.name.take_if(|_| is_root);
        let serves_containers = self.images.is_some() && !is_root;
        let invocation =
            Invocation { serves_containers, ..Invocation::of_host(Subcommand::Disk.args(), Vec::new()) };
        let request = Some(helper::encode(&(serves_containers, task)));
        let directory = if is_root { &self.data } else { &self.caches.directory };
        Ok(user.run_with_input(PROGRAM, invocation, request, directory, REMOVAL_MAX).await?)
    }
}

pub(in crate::work) fn main() -> ExitCode {
    helper::serve(|(has_containers, task)| {
        execute(has_containers, task)
            .map_or_else(|error| helper::fail(1, error).into(), |()| ExitCode::SUCCESS)
    })
}

fn execute(has_containers: bool, task: DiskTask) -> io::Result<()> {
    if has_containers {
        own_container_files()?;
    }
    match task {
        DiskTask::Measure { directories, within } => {
            println!("{}", serde_json::to_string(&sizes_of(&directories, within))?);
        }
        DiskTask::MeasureParts { directory, within } => {
            println!("{}", serde_json::to_string(&parts_of(&directory, within))?);
        }
        DiskTask::Free { images, needed, unused_for, caches, free_bytes } => {
            let lacks_room = || Space::at(&caches.directory).is_ok_and(|space| space.free < free_bytes);
            let of_images =
                images.filter(Store::exists).map(|store| store.free(&needed, unused_for, lacks_room));
            caches.free(lacks_room)?;
            of_images.transpose()?;
        }
        DiskTask::DeleteLeftovers(store) => store.delete_garbage()?,
    }
    Ok(())
}

/// No large directory may take the time of the others.
fn sizes_of(directories: &[PathBuf], within: Duration) -> Vec<TreeSize> {
    let end = Instant::now() + within;
    let share = |left: usize| end.saturating_duration_since(Instant::now()) / left.min(2) as u32;
    let turns = directories.iter().zip((1..=directories.len()).rev());
    turns.map(|(directory, left)| size_of(directory, share(left).max(within / 20))).collect()
}

fn parts_of(directory: &Path, within: Duration) -> Vec<(Option<String>, TreeSize)> {
    let (paths, inode_bytes) = (Vec::from_iter(entries(directory)), bytes_per_scarce_inode(directory));
    let mut all = Vec::from_iter(paths.iter().zip(sizes_of(&paths, within)));
    all.sort_by_key(|(_, size)| Reverse(size.bytes.max(size.files * inode_bytes)));
    let (mut parts, mut rest) = (Vec::new(), TreeSize::default());
    for (path, size) in all {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if parts.len() < PARTS_NAMED && !name.starts_with('.') {
            parts.push((Some(name.into_owned()), size));
        } else {
            rest.bytes += size.bytes;
            rest.files += size.files;
            rest.is_partial |= size.is_partial;
        }
    }
    parts.push((None, rest));
    parts
}

/// Counts what it can read within this time. It follows no symlink, and stays on one file system.
pub(super) fn size_of(top: &Path, within: Duration) -> TreeSize {
    let (mut size, mut pending, own, began) =
        (TreeSize::default(), vec![top.to_owned()], device(top), Instant::now());
    while let Some(directory) = pending.pop() {
        for path in entries(&directory) {
            if began.elapsed() > within {
                return TreeSize { is_partial: true, ..size };
            }
            let Some(found) = path.symlink_metadata().ok().filter(|it| Some(it.dev()) == own) else {
                continue;
            };
            size.bytes += found.blocks() * 512 / if found.is_dir() { 1 } else { found.nlink().max(1) };
            size.files += 1;
            pending.extend(found.is_dir().then_some(path));
        }
    }
    size
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_largest_volumes_are_named_and_the_others_are_added_up() {
        let top = tempfile::tempdir().unwrap();
        for (name, files) in (1..=12).map(|files| (format!("v{files}"), files)).chain([(".old".into(), 20)]) {
            let volume = top.path().join(name);
            fs::create_dir(&volume).unwrap();
            (0..files).for_each(|file| fs::write(volume.join(file.to_string()), [1; 4_096]).unwrap());
        }
        let parts = parts_of(top.path(), Duration::from_secs(600));
        let files = Vec::from_iter(parts.iter().map(|(name, size)| (name.as_deref(), size.files)));
        assert_eq!((files[0], &files[9..]), ((Some("v12"), 12), &[(Some("v3"), 3), (None, 23)][..]));
    }
}
