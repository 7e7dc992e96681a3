//! The ids of users and groups in an archive, which mean the same on every cell.
//!
//! | id | is |
//! |---|---|
//! | below 65536 | that id in a container |
//! | 65536 | the work user |
//! | 65537 + N | the id N of a machine whose node runs as root |

use std::{fs::Metadata, io, os::unix::fs::MetadataExt};

use nix::unistd::geteuid;

use crate::userns::{IDS, enter_image_namespace, range_start};

/// The position of the user in a pair of ids.
pub(super) const USER: usize = 0;
/// The position of the group.
pub(super) const GROUP: usize = 1;

/// The user and group ids of work and of the root of containers, as this process sees them.
#[derive(Debug, Clone, Copy)]
pub struct Owners {
    pub work: [u32; 2],
    /// The root of containers; `None` if the cell runs no images.
    pub containers: Option<[u32; 2]>,
    pub is_root: bool,
}

impl Owners {
    /// Gives this process access to the files of all owners. `volumes` is a directory of the work user.
    pub(super) fn gain_access(volumes: &Metadata, has_images: bool) -> io::Result<Self> {
        let mut owners =
            Self { work: [volumes.uid(), volumes.gid()], containers: None, is_root: geteuid().is_root() };
        if has_images && owners.is_root {
            let user = volumes.uid().into();
            owners.containers = Some([range_start("uid", user)?, range_start("gid", user)?]);
        } else if has_images {
            enter_image_namespace()?;
            // In that namespace, this process has the id `IDS`, and the ids of containers begin at 0.
            owners.work = [IDS; 2];
            owners.containers = Some([0; 2]);
        }
        Ok(owners)
    }

    /// Converts a local id into its id in an archive: first come the ids of containers, then the work user as [`IDS`],
    /// then those of the machine. Without root, all other ids count as the work user. `kind` is [`USER`] or [`GROUP`].
    pub(super) fn export(self, kind: usize, id: u32) -> u64 {
        match self.containers.and_then(|first| id.checked_sub(first[kind])) {
            Some(id @ ..IDS) => id.into(),
            _ if id == self.work[kind] || !self.is_root => IDS.into(),
            _ => u64::from(IDS) + 1 + u64::from(id),
        }
    }

    /// Converts an id in an archive into a local id, as the inverse of [`Self::export`]. Without root, ids of the
    /// machine become the work user.
    pub(super) fn import(self, kind: usize, id: u64) -> io::Result<u32> {
        match (u32::try_from(id), self.containers) {
            (Ok(id @ ..IDS), Some(first)) => Ok(first[kind] + id),
            (Ok(..IDS), None) => {
                Err(io::Error::other("it belongs to a container, and this node runs no images"))
            }
            (Ok(id), _) if id > IDS && self.is_root => Ok(id - IDS - 1),
            _ => Ok(self.work[kind]),
        }
    }

    /// The user who copies `files` into a volume with this owner.
    pub(super) fn record_owner(self, user: u32) -> u32 {
        let is_host_user = self.export(USER, user) > u64::from(IDS);
        if is_host_user { user } else { self.work[USER] }
    }
}
