//! Expands a request into its chain of jobs, before anything is stored.

pub mod chain;
mod chain_checks;
pub mod graph;
pub(super) mod label;
mod nesting;
pub mod preview;
pub mod request_retry;
