//! The names of the store's files and directories in a data directory, for programs that look at a directory
//! without opening it.

use crate::{
    membership::{known_peers, upgrades},
    storage::{self, generation, identity, last_leader, snapshot},
};

/// Names the owner of the directory.
pub const IDENTITY: &str = identity::FILE;
pub const LOG: &str = storage::LOG;
/// The directory with the state.
pub const STATE: &str = generation::DIRECTORY;
/// The file in [`STATE`] that names the live database. It is missing until the first start, or a restore, is
/// complete.
pub const STATE_POINTER: &str = generation::POINTER;

/// Everything that the store writes.
pub const ALL: [&str; 7] =
    [IDENTITY, known_peers::FILE, upgrades::FILE, last_leader::FILE, LOG, STATE, snapshot::DIRECTORY];
