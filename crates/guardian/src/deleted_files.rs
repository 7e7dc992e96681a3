//! The deleted files that work still has open. They take room on the disk, but no directory lists them.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_os::Space;
use nix::unistd::Pid;

use crate::{
    clock::BootTime,
    processes,
    protocol::{DeletedFiles, Holder},
};

/// The time limit of a search, during which the guardian does nothing else.
const SEARCH_MAX: Duration = Duration::from_millis(300);

/// Counts the deleted files that the processes below the keepers of each holder have open, on a disk of `disk_bytes`.
/// Leaves out the holders without any.
pub(crate) fn of(holders: Vec<(Holder, Vec<Pid>)>, disk_bytes: u64) -> Vec<DeletedFiles> {
    let deadline = BootTime::now().after(SEARCH_MAX);
    let all_processes = processes::all().unwrap_or_default();
    let count_for_holder = |(holder, keepers)| {
        let descriptors = processes::descendants(keepers, &all_processes).into_iter().flat_map(descriptors);
        let until_deadline = descriptors.take_while(|_| BootTime::now() < deadline);
        let bytes_by_inode =
            BTreeMap::from_iter(until_deadline.filter_map(|path| deleted_file(&path, disk_bytes)));
        DeletedFiles { holder, bytes: bytes_by_inode.values().sum(), files: bytes_by_inode.len() as u64 }
    };
    holders.into_iter().map(count_for_holder).filter(|deleted| deleted.files > 0).collect()
}

fn descriptors(pid: Pid) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The inode and the size of the file behind a descriptor, if it is deleted and on a disk of `disk_bytes`. The size
/// identifies the disk, because an overlay has a device number of its own.
fn deleted_file(descriptor: &Path, disk_bytes: u64) -> Option<(u64, u64)> {
    // Check the link before the metadata, because reading a link in `/proc` never waits for a file system.
    let target = fs::read_link(descriptor).ok()?;
    if !target.as_os_str().as_bytes().ends_with(b" (deleted)") {
        return None;
    }
    let file = fs::metadata(descriptor).ok().filter(|file| file.is_file() && file.nlink() == 0)?;
    let disk = Space::at(descriptor).ok()?;
    if disk.total != disk_bytes {
        return None;
    }
    // `stat` counts blocks of 512 bytes on every file system.
    Some((file.ino(), file.blocks() * 512))
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Write};

    use capstan_os::path_of;

    use super::*;

    #[test]
    fn only_a_deleted_file_on_that_disk_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log (deleted)");
        let mut file = File::create(&path).unwrap();
        file.write_all(&[1; 1 << 16]).unwrap();
        let disk_bytes = Space::at(&path).unwrap().total;
        let size = |disk_bytes| deleted_file(&path_of(&file), disk_bytes).map(|(_, bytes)| bytes);

        assert_eq!(size(disk_bytes), None, "it has a name");
        fs::remove_file(&path).unwrap();
        assert_eq!(size(disk_bytes), Some(1 << 16));
        assert_eq!(size(disk_bytes + 1), None, "it is on another disk");
    }
}
