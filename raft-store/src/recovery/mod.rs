//! Backups, and the ways back from a damaged state, a lost majority or a lost cluster.

pub mod backup;
pub mod entry_log;
pub(crate) mod heal;
pub(crate) mod offline_state;
pub mod recover;
pub mod restore;
