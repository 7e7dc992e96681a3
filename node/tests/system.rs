//! Tests with real processes, clusters, containers and browsers: `script/test system ui online`.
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
mod cluster;
mod dev;
mod forked_launcher;
mod guardian;
mod guardian_fencing;
mod guardian_service;
mod instances;
mod issuer;
mod keepers;
mod manual;
mod online;
mod plugins;
mod server;
mod ui;
mod work;
