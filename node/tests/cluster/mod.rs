//! Clusters of three real processes on loopback. They keep their promises while nodes are killed, stopped and
//! wiped, run out of disk space or get malformed calls.
//!
//! By default each test repeats its steps only a few times. `CAPSTAN_ROUNDS` sets another count, and `CAPSTAN_BIN`
//! names another binary to test. `script/test budgets` checks how long a failover takes.

mod alerts;
mod artifacts;
mod backups;
mod blobs;
mod blue_green;
mod callers;
mod compat;
mod compose;
mod containers;
mod damaged_disk;
mod directories;
mod disk_full;
mod doctor;
mod evacuation;
mod exec;
mod followed_events;
mod freeze;
mod image_tags;
mod job_logs;
mod jobs_and_nodes;
mod leader_paused;
mod login;
mod logs;
mod lost_majority;
mod lrp_cli;
mod lrp_logs;
mod lrp_metrics;
mod lrps;
mod machines;
mod malformed_calls;
mod malformed_peers;
mod members;
mod misbehaving_jobs;
mod networks;
mod neutral_changes;
mod operators_night;
mod owner_lost;
mod pipelines;
mod request_control;
mod restarts;
mod restored;
mod retention;
mod secret_backups;
mod secret_processes;
mod snapshot;
mod spec_pushes;
mod spreading;
mod sso;
mod stack;
mod starters;
mod stored_images;
mod strangers;
mod support_bundle;
mod surviving_steps;
mod traces;
mod upgrade;
mod volumes;
mod worker_secrets;
mod workers;
mod workers_behind_nat;
mod workspaces;
