//! The disks of a machine.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::DiskSpace;

/// One element of the body of `GET /cluster/v1/machines/{machine}/disks`: a file system, and what Capstan keeps on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DiskUsage {
    /// Its room. The path is the first directory of the node on it.
    pub space: DiskSpace,
    /// The bytes of each kind of files, such as `images` or `volume shop-data`.
    pub contents: BTreeMap<String, u64>,
    /// The number of files of each kind.
    pub files: BTreeMap<String, u64>,
    /// The free inodes, if they run out before the bytes do. `space` then counts their share of the size as free.
    pub scarce_inodes: Option<u64>,
    /// Whether there were too many files to count in time, so that `contents` and `files` have lower bounds.
    pub is_partial: bool,
}

impl From<DiskSpace> for DiskUsage {
    fn from(space: DiskSpace) -> Self {
        Self {
            space,
            contents: BTreeMap::new(),
            files: BTreeMap::new(),
            scarce_inodes: None,
            is_partial: false,
        }
    }
}
