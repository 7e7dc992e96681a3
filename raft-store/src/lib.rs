//! Replication and durability: a Raft log, a state machine and snapshots over a storage engine.
//!
//! The layers above use [`handle::ClusterHandle`], which works the same on every node. No type of openraft or
//! RocksDB appears in a public signature.
//!
//! * `write` and `read`: the paths of a command and of a linearizable read.
//! * `storage`: the data directory, with the Raft log, the rows of the state and the snapshots.
//! * `membership`: who belongs to the cluster, who leads, and who is alive.
//! * [`peer`]: the messages between nodes.
//! * `recovery`: backups, restores, and the repair of a damaged state.

pub mod cluster;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod handle;
pub mod peer;
pub mod ports;
pub mod runtime;
pub mod timing;
#[cfg(feature = "simulation")]
pub mod witness;

mod membership;
mod raft_config;
mod read;
mod recovery;
mod self_check;
mod status;
mod storage;
mod tasks;
mod type_config;
mod utc;
mod write;

pub use self::{
    read::view, recovery::backup, recovery::entry_log, recovery::recover, recovery::restore,
    storage::data_files, storage::engine, storage::identity, write::changed_requests,
};
