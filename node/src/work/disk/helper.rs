//! `capstan __disk`: measures and deletes files with the rights of the work user and of its containers.

use std::{io, path::PathBuf, process::ExitCode, time::Duration};

use capstan_container::{
    PROGRAM,
    image::own_container_files,
    request::{Invocation, Store},
};
use capstan_os::Space;
use nix::unistd::geteuid;
use serde::{Deserialize, Serialize};

use super::{
    DiskKeeper,
    sizes::{TreeSize, VolumeSize, sizes_of, volume_sizes},
};
use crate::work::{
    cache_store::CacheStore,
    helper::{self, Subcommand},
    images::{REMOVAL_MAX, last_line},
};

/// The most directories whose sizes fit into the output that the guardian holds.
const MEASURED_MAX: usize = 100;

/// The request to `capstan __disk`, the helper process that measures and deletes the files of workloads.
#[derive(Serialize, Deserialize)]
pub(super) enum DiskTask {
    /// Prints the [`TreeSize`] of each directory.
    Measure { directories: Vec<PathBuf>, within: Duration },
    /// Prints the [`VolumeSize`]s of the volumes in this directory.
    MeasureVolumes { directory: PathBuf, within: Duration },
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
    DeleteGarbage(Store),
}

impl DiskKeeper {
    /// Measures `directories` in the helper process, in batches that share the time `within` by their length.
    pub(super) async fn measure(
        &self,
        directories: &[PathBuf],
        within: Duration,
    ) -> io::Result<Vec<TreeSize>> {
        let mut sizes = Vec::new();
        for batch in directories.chunks(MEASURED_MAX) {
            let batch_time = within * batch.len() as u32 / directories.len() as u32;
            let task = DiskTask::Measure { directories: batch.to_vec(), within: batch_time };
            let output = self.run_in_helper(task).await?;
            sizes.extend(serde_json::from_str::<Vec<TreeSize>>(last_line(&output))?);
        }
        Ok(sizes)
    }

    pub(super) async fn measure_volumes(&self, within: Duration) -> io::Result<Vec<VolumeSize>> {
        let output =
            self.run_in_helper(DiskTask::MeasureVolumes { directory: self.volumes.clone(), within }).await?;
        Ok(serde_json::from_str(last_line(&output))?)
    }

    /// Runs a task in the helper process, and returns its output.
    pub(super) async fn run_in_helper(&self, task: DiskTask) -> io::Result<String> {
        let mut user = self.user.clone();
        // Under root, host processes may run as any user, so only root can measure all their files.
        let runs_as_root =
            geteuid().is_root() && matches!(task, DiskTask::Measure { .. } | DiskTask::MeasureVolumes { .. });
        if runs_as_root {
            user.name = None;
        }
        let serves_containers = self.images.is_some() && !runs_as_root;
        let invocation =
            Invocation { serves_containers, ..Invocation::of_host(Subcommand::Disk.args(), Vec::new()) };
        let request = Some(helper::encode(&(serves_containers, task)));
        let directory = if runs_as_root { &self.data } else { &self.caches.directory };
        Ok(user.run_with_input(PROGRAM, invocation, request, directory, REMOVAL_MAX).await?)
    }
}

pub(in crate::work) fn main() -> ExitCode {
    helper::serve(|(has_containers, task)| {
        execute(has_containers, task)
            .map_or_else(|error| helper::fail(1, error).into(), |()| ExitCode::SUCCESS)
    })
}

/// Runs `task` in the helper process, and prints measurements as JSON. With `has_containers`, it first gains access
/// to the files of containers.
fn execute(has_containers: bool, task: DiskTask) -> io::Result<()> {
    if has_containers {
        own_container_files()?;
    }
    match task {
        DiskTask::Measure { directories, within } => {
            println!("{}", serde_json::to_string(&sizes_of(&directories, within))?);
        }
        DiskTask::MeasureVolumes { directory, within } => {
            println!("{}", serde_json::to_string(&volume_sizes(&directory, within))?);
        }
        DiskTask::Free { images, needed, unused_for, caches, free_bytes } => {
            let lacks_room = || Space::at(&caches.directory).is_ok_and(|space| space.free < free_bytes);
            let images_freed =
                images.filter(Store::exists).map(|store| store.free(&needed, unused_for, lacks_room));
            // An error of the images is returned only after the caches are freed.
            caches.free(lacks_room)?;
            images_freed.transpose()?;
        }
        DiskTask::DeleteGarbage(store) => store.delete_garbage()?,
    }
    Ok(())
}
