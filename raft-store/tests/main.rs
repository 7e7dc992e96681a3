//! Tests of whole stores, alone and in clusters.
//!
//! They are one binary, because each binary costs seconds to link. List a new file here.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

mod backup;
mod cluster;
mod entry_log;
mod heal;
mod members;
mod replication;
