//! Keeps room on the disks of a machine (ADR 72).
//!
//! * `sweep` deletes unused files of all stores.
//! * `eviction` ends running work that takes the reserve, and `limits` work that exceeds its `disk_mb`.
//! * `usage` tells people what fills a disk.
//! * `sizes` measures directories.
//! * `helper` reads and deletes the files that the node has no right to.

mod eviction;
pub(super) mod helper;
mod limits;
mod sizes;
mod sweep;
mod usage;

use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_container::request::Store;
use tokio::sync::{Mutex, watch};

use crate::{
    os::work_user::WorkUser,
    work::{
        cache_store::CacheStore, cell::Drivers, executor::local::HostExecutor,
        instance::processes::CellDirectories,
    },
};

/// Keeps free space on the disks of a machine.
#[derive(Debug)]
pub struct DiskKeeper {
    /// The data directory. All paths are absolute.
    pub(crate) data: PathBuf,
    /// The work directory, or the data directory if work is not isolated.
    pub(crate) work: PathBuf,
    pub(crate) volumes: PathBuf,
    pub(crate) directories: CellDirectories,
    pub(crate) caches: CacheStore,
    /// `None` without `cell.images`.
    pub(crate) images: Option<Store>,
    pub(crate) user: WorkUser,
    pub(crate) executor: Arc<HostExecutor>,
    /// Callers measure the whole disk one at a time.
    pub(crate) measuring: Mutex<()>,
}

impl DiskKeeper {
    /// Runs the loops that keep the disks from filling up: they delete unused files, and end work that uses too much
    /// space. Never returns. `is_cell` tells whether the cluster has registered this incarnation as a cell. `refused`
    /// reports how many bytes the data directory lacked when it last refused a blob.
    pub(crate) async fn run(
        self: Arc<Self>,
        is_cell: impl Fn() -> bool,
        drivers: Option<Arc<dyn Drivers>>,
        refused: Option<watch::Receiver<u64>>,
    ) {
        tokio::join!(
            self.keep_sweeping(is_cell, drivers.as_ref(), refused),
            self.keep_deleting_garbage(),
            self.guard_reserve(drivers.as_deref()),
            self.enforce_limits(drivers.as_deref()),
        );
    }
}

/// Identifies the file system of a path; `None` if the path is missing.
fn device(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|metadata| metadata.dev())
}

/// The paths in a directory; none if it cannot be read.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}
