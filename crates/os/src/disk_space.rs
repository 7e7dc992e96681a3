//! The disk reserve: room kept free so that a full disk never stops the cluster from deleting data.

use std::{fs::File, io, path::Path};

use rustix::fs::{StatVfs, fstatvfs, statvfs};

const RESERVE_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The room on a file system, in bytes. When its inodes run out first, the same share of its size counts as free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub free: u64,
    pub total: u64,
}

/// The room that one more file takes of [`Space::free`] while inodes are scarce; otherwise 0.
pub fn bytes_per_scarce_inode(path: &Path) -> u64 {
    statvfs(path).ok().and_then(|disk| inode_bytes(&disk)).unwrap_or(0)
}

/// Returns the number of free inodes, if the file system at `path` will run out of inodes before it runs out of bytes.
pub fn scarce_inodes(path: &Path) -> Option<u64> {
    let disk = statvfs(path).ok()?;
    let bytes_in_free_blocks = disk.f_bavail.saturating_mul(disk.f_frsize);
    let are_scarce = Space::from_blocks(&disk).free < bytes_in_free_blocks;
    are_scarce.then_some(disk.f_favail)
}

/// Returns the size of the file system per inode. `None` while a fifth of the inodes is free, and on file systems
/// without a fixed number.
fn inode_bytes(disk: &StatVfs) -> Option<u64> {
    let are_few_free = disk.f_favail < disk.f_files / 5;
    are_few_free.then(|| disk.f_blocks.saturating_mul(disk.f_frsize) / disk.f_files)
}

impl Space {
    /// # Errors
    /// The path cannot be reached.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::from_blocks(&statvfs(path)?))
    }

    /// # Errors
    /// The file system does not respond.
    pub fn of(file: &File) -> io::Result<Self> {
        Ok(Self::from_blocks(&fstatvfs(file)?))
    }

    /// Converts the block counts of a file system to bytes. If few inodes are left, they limit the free space, with
    /// each inode counting for its share of the total size.
    fn from_blocks(disk: &StatVfs) -> Self {
        let [free, total] = [disk.f_bavail, disk.f_blocks].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let of_inodes = inode_bytes(disk).map_or(u64::MAX, |bytes| bytes.saturating_mul(disk.f_favail));
        Self { free: free.min(of_inodes), total }
    }

    /// The smaller of 5 % and 1 GiB. With less than this free, the leader refuses client writes and hands
    /// leadership over.
    pub fn reserve(self) -> u64 {
        (self.total / 20).min(RESERVE_BYTES_MAX)
    }

    pub fn is_low(self) -> bool {
        !self.fits(0)
    }

    /// Whether the reserve stays free after a write of this size.
    pub fn fits(self, bytes: u64) -> bool {
        self.free.saturating_sub(bytes) >= self.reserve()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_a_twentieth_and_at_most_a_gibibyte() {
        let gib = 1 << 30;
        let cases = [
            (Space { free: gib, total: 10 * gib }, gib / 2, false),
            (Space { free: gib / 2 - 1, total: 10 * gib }, gib / 2, true),
            (Space { free: gib, total: 1_000 * gib }, gib, false),
            (Space { free: gib - 1, total: 1_000 * gib }, gib, true),
            (Space { free: 0, total: 0 }, 0, false),
        ];
        for (space, reserve, low) in cases {
            assert_eq!((space.reserve(), space.is_low()), (reserve, low), "{space:?}");
        }
    }
}
