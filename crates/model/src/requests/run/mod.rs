//! The rules by which the jobs of a live request start, end and repeat.

pub mod approval;
pub mod children;
pub mod control;
pub(super) mod draft;
pub(crate) mod expiry;
pub(crate) mod handle;
mod kept_jobs;
mod pacing;
pub mod parallel;
pub(crate) mod pause;
pub(super) mod retry;
pub(crate) mod sequence;
mod step_ends;
pub(crate) mod stop;
