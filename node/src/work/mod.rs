//! Runs jobs, instances and tasks as processes of this machine. The [actors](crate::actors) decide which.

pub mod cell;
pub mod exec;
pub mod executor;
pub mod images;
pub mod instance;
pub mod internal;
pub mod jobs;
pub mod launch;
pub mod usage_history;
