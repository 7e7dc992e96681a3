//! Measures directories within a time limit.

use std::{
    cmp::Reverse,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use capstan_os::{Space, bytes_per_scarce_inode};
use capstan_types::cluster::DiskSpace;
use serde::{Deserialize, Serialize};

use super::{device, entries};

/// How many volumes are listed by name on the disk of the volumes, and how many on other disks.
const VOLUMES_NAMED: usize = 10;

/// The disk usage of a directory tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TreeSize {
    pub(super) bytes: u64,
    pub(super) files: u64,
    /// Whether the time ran out.
    pub(super) is_partial: bool,
}

impl TreeSize {
    /// The room that it takes, if each file counts as at least `inode_bytes`.
    pub(super) fn weight(self, inode_bytes: u64) -> u64 {
        self.bytes.max(self.files.saturating_mul(inode_bytes))
    }
}

/// The disk usage of one volume, or the sum for the smaller ones.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct VolumeSize {
    /// `None` for the sum of the smaller volumes.
    pub(super) name: Option<String>,
    pub(super) size: TreeSize,
    pub(super) device: Option<u64>,
    /// Its file system, if the volume is a mount point or a symlink to another one.
    pub(super) other_disk: Option<DiskSpace>,
}

/// `None` if the path cannot be reached.
pub(super) fn disk_at(path: &Path) -> Option<DiskSpace> {
    let space = Space::at(path).ok()?;
    Some(DiskSpace {
        path: path.display().to_string(),
        free_bytes: space.free,
        total_bytes: space.total,
        reserve_bytes: space.reserve(),
        full_in_hours: None,
    })
}

/// Measures each directory. Takes at most one and a half times `within`, however many directories are large.
pub(super) fn sizes_of(directories: &[PathBuf], within: Duration) -> Vec<TreeSize> {
    let began = Instant::now();
    let count = directories.len();
    let measure = |(index, directory): (usize, &PathBuf)| {
        size_of(directory, time_share(within, began.elapsed(), index, count))
    };
    directories.iter().enumerate().map(measure).collect()
}

/// Returns the time for measuring directory `index` of `count`. It leaves half of the remaining time to the next
/// ones, and a late one still gets a minimum.
fn time_share(within: Duration, elapsed: Duration, index: usize, count: usize) -> Duration {
    let minimum = within / 2 / count.max(10) as u32;
    let remaining = within.saturating_sub(elapsed);
    let shares = (count - index).min(2) as u32;
    (remaining / shares).max(minimum)
}

/// Measures the volumes in `directory`. Returns the largest ones on its disk, then the largest ones on other disks,
/// and last an unnamed entry with the sum of all else on its disk.
pub(super) fn volume_sizes(directory: &Path, within: Duration) -> Vec<VolumeSize> {
    let paths = Vec::from_iter(entries(directory));
    let inode_bytes = bytes_per_scarce_inode(directory);
    let mut by_size = Vec::from_iter(paths.iter().zip(sizes_of(&paths, within)));
    by_size.sort_by_key(|(_, size)| Reverse(size.weight(inode_bytes)));

    let mut remainder = VolumeSize { device: device(directory), ..VolumeSize::default() };
    let mut on_this_disk = Vec::new();
    let mut on_other_disks = Vec::new();
    for (path, size) in by_size {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let device = device(path);
        let is_on_this_disk = device == remainder.device;
        let named = if is_on_this_disk { &mut on_this_disk } else { &mut on_other_disks };
        if named.len() < VOLUMES_NAMED && !name.starts_with('.') {
            let other_disk = if is_on_this_disk { None } else { disk_at(path) };
            named.push(VolumeSize { name: Some(name.into_owned()), size, device, other_disk });
        } else if is_on_this_disk {
            remainder.size.bytes += size.bytes;
            remainder.size.files += size.files;
            remainder.size.is_partial |= size.is_partial;
        }
    }
    on_this_disk.into_iter().chain(on_other_disks).chain([remainder]).collect()
}

/// Measures the directory tree at `top`, and skips entries that it cannot read. If that takes longer than `within`,
/// returns a partial size. It follows no symlink below `top`, and stays on one file system.
pub(super) fn size_of(top: &Path, within: Duration) -> TreeSize {
    let mut size = TreeSize::default();
    let mut pending = vec![top.to_owned()];
    let top_device = device(top);
    let began = Instant::now();
    while let Some(directory) = pending.pop() {
        for path in entries(&directory) {
            if began.elapsed() > within {
                return TreeSize { is_partial: true, ..size };
            }
            let Ok(metadata) = path.symlink_metadata() else { continue };
            if Some(metadata.dev()) != top_device {
                continue;
            }
            // Each hard link of a file counts for its share.
            let links = if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
            size.bytes += metadata.blocks() * 512 / links;
            size.files += 1;
            if metadata.is_dir() {
                pending.push(path);
            }
        }
    }
    size
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn the_largest_volumes_are_named_and_the_others_are_added_up() {
        let top = tempfile::tempdir().unwrap();
        for (name, files) in (1..=12).map(|files| (format!("v{files}"), files)).chain([(".old".into(), 20)]) {
            let volume = top.path().join(name);
            fs::create_dir(&volume).unwrap();
            for file in 0..files {
                fs::write(volume.join(file.to_string()), [1; 4_096]).unwrap();
            }
        }
        let volumes = volume_sizes(top.path(), Duration::from_secs(600));
        let files = Vec::from_iter(volumes.iter().map(|it| (it.name.as_deref(), it.size.files)));
        assert_eq!((files[0], &files[9..]), ((Some("v12"), 12), &[(Some("v3"), 3), (None, 23)][..]));
        assert!(volumes.iter().all(|it| it.other_disk.is_none()));
    }

    #[test]
    fn a_volume_on_another_file_system_names_that_and_adds_nothing_to_this_one() {
        let top = tempfile::tempdir().unwrap();
        // Every Linux has this directory, on a file system of its own.
        let other = Path::new("/proc/sys/kernel/random");
        for name in &["db", ".old"] {
            symlink(other, top.path().join(name)).unwrap();
        }
        let [db, rest] = &volume_sizes(top.path(), Duration::from_secs(600))[..] else { panic!() };
        assert_eq!((db.name.as_deref(), db.device), (Some("db"), device(other)));
        assert!(db.size.files > 0 && db.other_disk.as_ref().is_some_and(|disk| disk.path.ends_with("/db")));
        assert_eq!((rest.size, rest.device), (TreeSize::default(), device(top.path())));
    }

    #[test]
    fn many_large_directories_each_get_time_and_stay_within_the_limit() {
        let within = Duration::from_secs(2);
        for count in [1, 2, 10, 11, 1_000] {
            let total = (0..count).fold(Duration::ZERO, |elapsed, at| {
                let share = time_share(within, elapsed, at, count);
                assert!(share >= Duration::from_millis(1), "{at} of {count}");
                elapsed + share
            });
            assert!((within..=within * 3 / 2).contains(&total), "{count}: {total:?}");
        }
    }
}
