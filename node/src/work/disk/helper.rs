//! `capstan __disk`: measures and deletes files with the rights of the work user and of its containers.

use std::{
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
use capstan_os::Space;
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

#[derive(Serialize, Deserialize)]
pub(super) enum DiskTask {
    /// Prints the [`TreeSize`] of each directory.
    Measure { directories: Vec<PathBuf>, within: Duration },
    /// Deletes layers that have been unused for this long, and then caches, until the disk has `free_bytes`. The `needed`
    /// images stay.
    Free {
        images: Option<Store>,
        needed: Vec<String>,
        unused_for: Duration,
        caches: CacheStore,
        free_bytes: u64,
    },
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

    pub(super) async fn delegate(&self, task: DiskTask) -> io::Result<String> {
        let mut user = self.user.clone();
        // Under root, host processes may run as any user.
        let is_root = geteuid().is_root() && matches!(task, DiskTask::Measure { .. });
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
            // No large directory may take the time of the others.
            let end = Instant::now() + within;
            let share = |left: usize| end.saturating_duration_since(Instant::now()) / left.min(2) as u32;
            let sizes = directories.iter().zip((1..=directories.len()).rev());
            let sizes: Vec<_> =
                sizes.map(|(directory, left)| size_of(directory, share(left).max(within / 20))).collect();
            println!("{}", serde_json::to_string(&sizes)?);
        }
        DiskTask::Free { images, needed, unused_for, caches, free_bytes } => {
            let lacks_room = || Space::at(&caches.directory).is_ok_and(|space| space.free < free_bytes);
            let of_images = images
                .filter(|store| store.dir.join("scratch").exists())
                .map(|store| store.free(&needed, unused_for, lacks_room));
            caches.free(lacks_room)?;
            of_images.transpose()?;
        }
    }
    Ok(())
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
