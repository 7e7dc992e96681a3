//! Runs whole Capstan clusters on one thread, in virtual time, from one seed. `README.md` explains its use.
//!
//! [`run`] creates a [`world`]: real nodes on simulated disks ([`disk`]) and a simulated network ([`net`]).
//! It injects [`faults`] while clients work. These use variables ([`workload`]), [`requests`], [`lrps`],
//! their versions ([`rollout_load`]), [`events`], specs ([`specs_load`]), tokens ([`auth_load`]), finished
//! requests ([`retention`]) and pages of the web UI ([`pages_load`]). In some runs operators change the nodes
//! ([`members_load`]) or their programs ([`versions_load`]), restart them ([`restart_load`]), or save backups
//! ([`backup_load`]). Other runs have [`pipelines`], volumes and images ([`volume_load`]), or workers
//! ([`worker_load`]), or follow a file in `scenarios/`. Then it heals the cluster, which must make progress.
//!
//! The [`oracle`] checks all [`invariants`] meanwhile. It sees the committed log ([`ledger`]) and all
//! [`processes`]. At the end the run judges the [`history`] of the clients. [`mutants`] are planted bugs,
//! which the checks must catch.
//!
//! A [`trial`] runs a user's own file in place of these clients.
//!
//! [`counted`] is not a simulation: real nodes do a fixed amount of work, so that valgrind can count its
//! instructions.

pub mod auth_load;
pub mod backup_load;
pub mod blob_load;
pub mod budget_load;
mod calls;
mod certificate_load;
mod console;
pub mod corpus;
pub mod counted;
pub mod coverage;
pub mod data_load;
pub mod determinism;
pub mod disk;
mod endpoint_lists;
pub mod events;
pub mod faults;
mod guardian;
mod health;
pub mod history;
pub mod instances;
pub mod invariants;
pub mod ledger;
mod lock_load;
pub mod log_load;
pub mod lrps;
pub mod members_load;
pub mod mutants;
pub mod net;
pub mod oracle;
pub mod pages_load;
pub mod pipelines;
pub mod plan;
pub mod probes;
pub mod processes;
mod repeatable;
pub mod report;
pub mod requests;
pub mod restart_load;
pub mod retention;
pub mod rollout_load;
pub mod run;
mod scenario;
mod secret_load;
pub mod shrink;
pub mod specs_load;
pub mod stack_load;
mod steps_load;
pub mod sweep;
pub mod tally;
pub mod timeline;
pub mod trace;
pub mod trial;
mod trigger_load;
pub mod versions_load;
pub mod volume_load;
pub mod worker_load;
pub mod workload;
pub mod world;

/// The allocator of the system would take a tenth of the time of a run.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
