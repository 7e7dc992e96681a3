//! Replication and durability: a Raft log, a state machine and snapshots over a storage engine.
//!
//! The layers above use [`handle::ClusterHandle`], which works the same on every node. A write goes `handle`
//! → `outbox` → `dispatcher` → the leader's `sequencer` → openraft → `log` → `machine` → `publish`, which
//! answers from the local apply. A read goes through `read_index` and then looks at the published
//! [`view::View`]. No type of openraft or RocksDB appears in a public signature.

pub mod backup;
pub mod changed_requests;
pub mod cluster;
pub mod data_files;
pub mod engine;
pub mod entry_log;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod handle;
pub mod identity;
pub mod peer;
pub mod ports;
pub mod recover;
pub mod restore;
pub mod runtime;
pub mod timing;
pub mod view;
#[cfg(feature = "simulation")]
pub mod witness;

mod admission;
mod ballots;
mod disk_space;
mod dispatcher;
mod founding;
mod gather;
mod generation;
mod heal;
mod heartbeat;
mod incoming_snapshot;
mod known_peers;
mod last_leader;
mod leadership;
mod log;
mod machine;
mod membership;
mod network;
mod new_leader;
mod offline_state;
mod outbox;
mod outgoing_snapshot;
mod publish;
mod quorum_loss;
mod raft_config;
mod read_index;
mod read_round;
mod replication;
mod rows;
mod self_check;
mod sequencer;
mod service;
mod snapshot;
mod snapshot_trigger;
mod stamp;
mod status;
mod storage;
mod tasks;
mod type_config;
mod upgrades;
mod utc;
mod wire;
