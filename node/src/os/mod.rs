//! What a node takes from its operating system.

pub mod clock;
pub mod entropy;
pub mod work_user;
