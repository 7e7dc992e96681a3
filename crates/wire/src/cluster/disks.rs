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
    /// The bytes of each kind of files, such as `images` or `volumes`.
    pub contents: BTreeMap<String, u64>,
    /// Whether there were too many files to count in time, so that `contents` has lower bounds.
    pub is_partial: bool,
}

impl From<DiskSpace> for DiskUsage {
    fn from(space: DiskSpace) -> Self {
        Self { space, contents: BTreeMap::new(), is_partial: false }
    }
}
