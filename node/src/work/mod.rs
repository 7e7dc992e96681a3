//! Runs jobs, instances and tasks as processes of this machine. The [actors](crate::actors) decide which.
//!
//! * [`jobs`]: the job types. [`executor`]: the processes of their tries. [`cache_store`]: their caches.
//! * [`cell`]: all instances and tasks. [`instance`]: one of them. [`exec`]: commands in it.
//! * [`launch`]: the secrets, files and outputs of a program. [`images`]: images and their networks.
//! * [`helper`]: how the node talks to processes of its own binary. `internal`: their entry point.
//! * [`usage_history`]: CPU and memory in the last hour. `http_check`: the GET of a health check.

pub mod cache_store;
pub mod cell;
pub mod disk;
pub mod exec;
pub mod executor;
pub mod helper;
mod http_check;
pub mod images;
pub mod instance;
mod internal;
pub mod jobs;
pub mod launch;
pub mod trends;
pub mod usage_history;
