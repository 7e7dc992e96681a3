//! File operations that the node, the guardian, containers and the CLI share.

pub mod archive;
mod draft;
pub mod socket_files;

pub use self::draft::{Draft, is_at};
