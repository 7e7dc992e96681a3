//! Tests with real processes.
//!
//! They are one binary, because each binary costs seconds to link. List a new file here.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

mod browser;
mod dev_cluster;
mod guardian_world;
mod harness;
mod ports;
mod providers;

mod browsers;
mod cases;
mod cluster;
mod config;
mod dev;
mod forked_launcher;
mod guardian;
mod guardian_fencing;
mod guardian_service;
mod installed;
mod instances;
mod issuer;
mod keepers;
mod layers;
mod limits;
mod manual;
mod peer_net;
mod plugins;
mod server;
mod ui;
mod work;
