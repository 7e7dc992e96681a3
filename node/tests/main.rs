//! The integration tests of the quick set. They run on every machine, and for every user. `system.rs` lists the others.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

#[expect(dead_code, reason = "other test binaries use the rest")]
mod dev_cluster;
#[expect(dead_code, reason = "other test binaries use the rest")]
#[expect(unused_imports, reason = "other test binaries use the rest")]
mod harness;
mod ports;

mod cases;
mod config;
mod layers;
mod limits;
mod peer_net;
mod schema;
mod smoke;

mod installed {
    mod keys;
    #[expect(dead_code, reason = "other test binaries use the rest")]
    mod table;
}

mod manual {
    #[expect(dead_code, reason = "other test binaries use the rest")]
    pub(crate) mod page;
    pub(crate) mod pattern;
    mod tests;
}
