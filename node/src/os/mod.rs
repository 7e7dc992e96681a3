//! What a node takes from its operating system.

pub mod clock;
pub mod entropy;
pub(crate) mod files;
pub(crate) mod restic;
pub mod work_user;
