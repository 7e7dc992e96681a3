//! The file systems of a machine, and what Capstan keeps on them.

use std::{io, path::PathBuf, time::Duration};

use capstan_guardian::{logs::LogDirectory, scratch};
use capstan_os::scarce_inodes;
use capstan_types::cluster::{DiskSpace, DiskUsage};
use tokio::task::spawn_blocking;

use super::{
    DiskKeeper, device, entries,
    sizes::{TreeSize, VolumeSize, disk_at, sizes_of},
};

const MEASURE_MAX: Duration = Duration::from_secs(3);

impl DiskKeeper {
    /// Returns the space on the file systems of the data, work and volume directories, in that order. A file system
    /// that several of them share is listed once.
    pub(crate) fn disks(&self) -> Vec<DiskSpace> {
        let paths = [&self.data, &self.work, &self.volumes];
        let mut disks = Vec::new();
        for (index, path) in paths.iter().enumerate() {
            let is_listed = paths[..index].iter().any(|earlier| device(earlier) == device(path));
            if !is_listed && let Some(disk) = disk_at(path) {
                disks.push(disk);
            }
        }
        disks
    }

    /// Measures what fills each file system, by the kind of the files.
    pub(crate) async fn usage(&self) -> io::Result<Vec<DiskUsage>> {
        let _measuring = self.measuring.lock().await;
        let mut work_files = vec![("caches", self.caches.directory.clone())];
        work_files.extend(self.images.as_ref().map(|store| ("images", store.dir.clone())));
        work_files
            .extend(entries(&self.directories.instances).map(|path| ("files of instances and tasks", path)));
        work_files.extend(entries(&scratch::root(&self.work)).map(|path| ("files of jobs", path)));
        let mut node_files = vec![
            ("downloads", self.directories.downloads.clone()),
            ("output", self.directories.outputs.clone()),
            ("output", LogDirectory::of(&self.data).path().to_owned()),
            ("artifacts and pushed images", self.data.join("blobs")),
        ];

        let is_listed = |path: &PathBuf| {
            self.volumes.starts_with(path)
                || node_files.iter().chain(&work_files).any(|(_, known)| known.starts_with(path))
        };
        let other_data_files: Vec<_> = entries(&self.data).filter(|path| !is_listed(path)).collect();
        node_files.extend(other_data_files.into_iter().map(|path| ("cluster state and history", path)));

        // The node measures its own files. Those of work need the rights of the helper process.
        let paths = |files: &[(&str, PathBuf)]| Vec::from_iter(files.iter().map(|(_, path)| path.clone()));
        let node_paths = paths(&node_files);
        let node_sizes = spawn_blocking(move || sizes_of(&node_paths, MEASURE_MAX));
        let work_paths = paths(&work_files);
        let (work_sizes, volumes) = tokio::try_join!(
            self.measure_with_deleted(&work_paths, MEASURE_MAX),
            self.measure_volumes(MEASURE_MAX)
        )?;

        let mut disks = Vec::new();
        for disk in self.disks() {
            disks.push((device(disk.path.as_ref()), DiskUsage::from(disk)));
        }
        let sizes = [work_sizes, node_sizes.await?].concat();
        for ((name, path), size) in work_files.iter().chain(&node_files).zip(sizes) {
            add(&mut disks, device(path), name, size);
        }

        for VolumeSize { name, size, device, other_disk } in volumes {
            let is_new = disks.iter().all(|(known, _)| *known != device);
            if is_new && let Some(disk) = other_disk {
                disks.push((device, disk.into()));
            }
            let name = name.map_or("other files of volumes".to_owned(), |name| format!("volume {name}"));
            add(&mut disks, device, &name, size);
        }
        for (_, disk) in &mut disks {
            disk.scarce_inodes = scarce_inodes(disk.space.path.as_ref());
        }
        Ok(disks.into_iter().map(|(_, disk)| disk).collect())
    }
}

/// Counts files of one kind for the disk with this device number.
fn add(disks: &mut [(Option<u64>, DiskUsage)], device: Option<u64>, kind: &str, size: TreeSize) {
    let Some((_, disk)) = disks.iter_mut().find(|(known, _)| *known == device) else { return };
    disk.is_partial |= size.is_partial;
    if size.files > 0 {
        *disk.contents.entry(kind.to_owned()).or_default() += size.bytes;
        *disk.files.entry(kind.to_owned()).or_default() += size.files;
    }
}
