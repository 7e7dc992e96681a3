//! File operations that the node, its store, the guardian, containers and the CLI share.

pub mod acl;
pub mod archive;
mod disk_space;
pub mod dockerfile;
mod draft;
mod proc;
pub mod socket_files;
pub mod volume_archive;

pub use self::{
    disk_space::{Space, bytes_per_scarce_inode, scarce_inodes},
    draft::{DraftFile, is_at},
    proc::{boot_id, path_of},
};
