//! Stand-ins that the tests, the simulator, the fuzzer and the benchmarks share. No production crate depends
//! on this one.
//!
//! * [`VolatileDisk`]: a disk in memory that can lose power.
//! * [`alone`]: a cluster of one node.
//! * [`api`]: the parts of the HTTP API over such a cluster.
//! * [`three_nodes`]: a cluster of three nodes, whose links can be cut, and which more nodes can join.
//! * [`raise()`]: raises either to the newest cluster version.
//! * [`provider`]: an issuer of ID tokens.
//! * [`backups`]: repositories of backups in memory.
//! * [`imports`]: checks the layers of a crate.
//! * All of [`capstan_fixtures`]: what tests need from their machine.

pub mod alone;
pub mod api;
pub mod backups;
pub mod imports;
pub mod provider;
pub mod three_nodes;

mod raise;

pub use self::raise::raise;
pub use capstan_fixtures::*;
pub use capstan_raft_store::engine::volatile::VolatileDisk;
