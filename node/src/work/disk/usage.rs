//! The file systems of a machine, and what Capstan keeps on them.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_guardian::{logs::LogDirectory, scratch};
use capstan_os::{Space, scarce_inodes};
use capstan_types::cluster::{DiskSpace, DiskUsage};
use tokio::task::spawn_blocking;

use super::{DiskKeeper, device, entries, helper::size_of};

const MEASURE_MAX: Duration = Duration::from_secs(3);

impl DiskKeeper {
    /// Each file system once, that of the data directory first.
    pub(crate) fn disks(&self) -> Vec<DiskSpace> {
        let all = [&self.data, &self.work, &self.volumes];
        let distinct = all
            .iter()
            .enumerate()
            .filter(|(at, path)| all[..*at].iter().all(|other| device(other) != device(path)));
        let describe = |path: &Path| {
            let space = Space::at(path).ok()?;
            let (path, reserve_bytes) = (path.display().to_string(), space.reserve());
            Some(DiskSpace {
                path,
                free_bytes: space.free,
                total_bytes: space.total,
                reserve_bytes,
                full_in_hours: None,
            })
        };
        distinct.filter_map(|(_, path)| describe(path)).collect()
    }

    pub(crate) async fn usage(&self) -> io::Result<Vec<DiskUsage>> {
        let _turn = self.measuring.lock().await;
        let mut of_work = vec![("caches", self.caches.directory.clone())];
        of_work.extend(self.images.as_ref().map(|store| ("images", store.dir.clone())));
        of_work.extend(entries(&self.folders.instances).map(|path| ("files of instances and tasks", path)));
        of_work.extend(entries(&scratch::root(&self.work)).map(|path| ("files of jobs", path)));
        let mut of_node = vec![
            ("downloads", self.folders.downloads.clone()),
            ("output", self.folders.outputs.clone()),
            ("output", LogDirectory::of(&self.data).path().to_owned()),
            ("artifacts and pushed images", self.data.join("blobs")),
        ];
        let is_counted = |path: &PathBuf| {
            self.volumes.starts_with(path)
                || of_node.iter().chain(&of_work).any(|(_, known)| known.starts_with(path))
        };
        let rest: Vec<_> = entries(&self.data).filter(|path| !is_counted(path)).collect();
        of_node.extend(rest.into_iter().map(|path| ("cluster state and history", path)));

        let paths = |all: &[(&str, PathBuf)]| Vec::from_iter(all.iter().map(|(_, path)| path.clone()));
        let own = paths(&of_node);
        let own =
            spawn_blocking(move || Vec::from_iter(own.iter().map(|path| size_of(path, MEASURE_MAX / 3))));
        let work_paths = paths(&of_work);
        let (sizes, volumes) =
            tokio::try_join!(self.measure(&work_paths, MEASURE_MAX), self.measure_volumes(MEASURE_MAX))?;
        let sizes = [sizes, own.await?].concat();
        let kinds = of_work.iter().chain(&of_node).map(|(name, path)| ((*name).to_owned(), path));
        let volumes = volumes.into_iter().map(|(name, size)| {
            let name = name.map_or("other files of volumes".to_owned(), |name| format!("volume {name}"));
            ((name, &self.volumes), size)
        });

        let mut disks: Vec<DiskUsage> = self.disks().into_iter().map(Into::into).collect();
        for ((name, path), size) in kinds.zip(sizes).chain(volumes).filter(|(_, size)| size.files > 0) {
            if let Some(disk) = disks.iter_mut().find(|disk| device(disk.space.path.as_ref()) == device(path))
            {
                *disk.contents.entry(name.clone()).or_default() += size.bytes;
                *disk.files.entry(name).or_default() += size.files;
                disk.is_partial |= size.is_partial;
            }
        }
        for disk in &mut disks {
            disk.scarce_inodes = scarce_inodes(disk.space.path.as_ref());
        }
        Ok(disks)
    }
}
