//! Tests of a data directory, on RocksDB and on a disk whose power can be cut.

mod backup;
mod corruption;
mod crash;
mod every_failure;
mod exhaustive;
mod failures;
mod found;
mod from_backup;
mod golden;
pub(crate) mod harness;
mod heal;
mod install;
mod killed_then_cut;
mod model;
mod obligations;
mod offered;
mod power;
mod recover;
mod restart;
mod restored;
mod suite;
mod versions;
mod writer;
