//! Tests of the rules, through the public API of this crate.
//!
//! They are one binary, because each binary costs seconds to link. List a new file here.

#![expect(clippy::unwrap_used, reason = "clippy takes the helpers of a test file for production code")]

mod archive_world;
mod common;
mod golden_common;
mod images;
mod log_invariants;
mod lrp_runner;
mod rollout_world;
mod script_common;
mod steps_world;
mod workflow_chains;
mod workflow_common;
mod workflow_runner;
mod workflow_world;

mod archive;
mod assignment;
mod auction;
mod auth;
mod blobs;
mod certificates;
mod containers;
mod extras;
mod golden;
mod history;
mod lrp;
mod lrp_golden;
mod lrp_properties;
mod lrp_secrets;
mod members;
mod outline;
mod placement;
mod properties;
mod restarts;
mod rollout;
mod spec_lint;
mod spec_store;
mod steps;
mod transcripts;
mod volume_properties;
mod workflow;
mod workflow_golden;
mod workflow_properties;
